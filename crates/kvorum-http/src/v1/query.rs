//! The parameters of a URL. As in an HTML form, `+` stands for a space.

use std::time::Duration;

use bytes::Bytes;
use kvorum_api::excerpt::excerpt;
use kvorum_model::limits::LEASE_TTL_S_MAX;
use kvorum_model::units::{parse_duration, parse_seconds};

use super::{Failure, consul};
use crate::bodies::percent_decoded;

#[derive(Clone)]
pub(super) struct Query(Vec<(String, Bytes)>);

impl Query {
    pub(super) fn parse(query: &str) -> Result<Query, Failure> {
        let decode = |pair: &str| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = percent_decoded(&value.replace('+', " ")).ok_or_else(|| {
                Failure::invalid(format!(
                    "`{name}` has a % without two hexadecimal digits; write a percent sign as %25"
                ))
            })?;
            Ok((name.to_owned(), value.into()))
        };
        let pairs = query.split('&').filter(|pair| !pair.is_empty());
        pairs.map(decode).collect::<Result<_, _>>().map(Query)
    }

    /// Refuses other parameters than these, and a parameter that is given twice.
    pub(super) fn allow_only(&self, known: &[&str]) -> Result<(), Failure> {
        for (at, (name, _)) in self.0.iter().enumerate() {
            if !known.contains(&name.as_str()) {
                let known = match known {
                    [] => "none".to_owned(),
                    known => known.join(", "),
                };
                let advice = consul::for_parameter(name).unwrap_or("in a key, write ? as %3F and & as %26");
                return Err(Failure::invalid(format!(
                    "unknown parameter `{name}` (this request takes: {known}); {advice}"
                )));
            }
            if self.0[..at].iter().any(|(earlier, _)| earlier == name) {
                return Err(Failure::invalid(format!("`{name}` is given twice; remove one")));
            }
        }
        Ok(())
    }

    /// All parameters, in the order of their names.
    pub(super) fn sorted(&self) -> Vec<&(String, Bytes)> {
        let mut pairs = Vec::from_iter(&self.0);
        pairs.sort_unstable();
        pairs
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.bytes(name).is_some()
    }

    pub(super) fn bytes(&self, name: &str) -> Option<Bytes> {
        let (_, value) = self.0.iter().find(|(known, _)| known == name)?;
        Some(value.clone())
    }

    /// Parses a parameter if it is given. `expected` describes its form for the error.
    pub(super) fn parsed<T>(
        &self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, Failure> {
        let Some(value) = self.bytes(name) else {
            return Ok(None);
        };
        let text = String::from_utf8_lossy(&value);
        match parse(&text) {
            Some(parsed) => Ok(Some(parsed)),
            None => Err(Failure::invalid(format!(
                "`{name}` is `{}`, but must be {expected}",
                excerpt(&text)
            ))),
        }
    }

    pub(super) fn positive(&self, name: &str) -> Result<Option<i64>, Failure> {
        let parse = |text: &str| text.parse().ok().filter(|number| *number > 0);
        self.parsed(name, "a whole number greater than 0", parse)
    }

    /// Whether a parameter is given as `true`, or without a value.
    pub(super) fn is_set(&self, name: &str) -> Result<bool, Failure> {
        let parse = |text: &str| {
            if text.is_empty() {
                Some(true)
            } else {
                text.parse().ok()
            }
        };
        Ok(self.parsed(name, "true or false", parse)?.unwrap_or(false))
    }

    pub(super) fn duration(&self, name: &str) -> Result<Option<Duration>, Failure> {
        let parse = |text: &str| parse_duration(text).ok();
        self.parsed(
            name,
            "a duration such as 500ms, 30s or 5m, in the units us, ms, s, m, h, d or w",
            parse,
        )
    }

    /// The parameter `ttl`, in seconds.
    pub(super) fn ttl_s(&self) -> Result<Option<i64>, Failure> {
        let parse = |text: &str| parse_seconds(text, 1..=LEASE_TTL_S_MAX).ok();
        let expected = format!(
            "a whole number of seconds from 1 to {LEASE_TTL_S_MAX}, such as 30s or 5m, in the units s, m, h, d or w"
        );
        self.parsed("ttl", &expected, parse)
    }
}
