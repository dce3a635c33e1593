//! The one parser of moments, for the commands and the console.
//!
//! It reads no clock and no database of zones: the user's may be those of a browser. A text with two meanings is refused.
//! Libraries for such dates guess instead, and a wrong guess would set keys back to a wrong time.

mod calendar;
#[cfg(test)]
mod tests;
mod token;
mod zone;

use kvorum_model::units::unit_micros;
use time::format_description::well_known::Rfc3339;
use time::{OffsetDateTime, PrimitiveDateTime};

use self::token::Token::{self, Number, Sign, Space, Word};

const UNKNOWN_FORM: &str = "not a revision or a time; write for example 41, '10 minutes ago', 14:05, 'yesterday 14:05', \
                            '2026-03-01 14:05:30' or 2026-03-01T14:05:30Z";

/// What a text says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// At least 1.
    Revision(i64),
    /// This many ms before the present.
    Ago(u64),
    /// A Unix time in ms; at least 1.
    Time(u64),
    /// What the user's clock showed. The caller knows the offset of that day.
    Local(PrimitiveDateTime),
}

/// Parses a moment. `now` has the present offset of the user's zone.
///
/// # Errors
/// The text has no known form, has two meanings, or names an unknown zone.
pub fn parse(text: &str, now: OffsetDateTime) -> Result<Written, String> {
    let text = unwrapped(text);
    if let Ok(instant) = OffsetDateTime::parse(text, &Rfc3339) {
        return unix_ms(instant).map(Written::Time);
    }
    let is_name = |part: &str| part.len() > 1 && part.starts_with(|first: char| first.is_ascii_alphabetic());
    let is_zone = |word: &&str| word.contains('/') && word.split('/').all(is_name);
    if let Some(zone) = text.split_whitespace().find(is_zone) {
        return Err(format!(
            "`{zone}` is not a known time zone within a time; write its offset, or set TZ={zone}"
        ));
    }
    let text = text.to_ascii_lowercase();
    let tokens = token::split(&text);
    if let Some(digits) = revision_digits(&tokens) {
        return revision(&digits);
    }
    match tokens[..] {
        [Sign('@'), Number(whole)] => unix_time(whole, ""),
        [Sign('@'), Number(whole), Sign('.'), Number(fraction)] => unix_time(whole, fraction),
        ref tokens => match ago(tokens) {
            Some(ms) => Ok(Written::Ago(ms)),
            None => calendar::parse(tokens, now),
        },
    }
}

/// The Unix time of an instant, in ms.
///
/// # Errors
/// It is not after the start of 1970.
pub fn unix_ms(instant: OffsetDateTime) -> Result<u64, String> {
    let ms = u64::try_from(instant.unix_timestamp_nanos() / 1_000_000).ok();
    ms.filter(|ms| *ms > 0)
        .ok_or_else(|| "the time is not after 1970".to_owned())
}

/// The text without the quotes or brackets that a log has around a time.
fn unwrapped(text: &str) -> &str {
    let text = text.trim();
    let pairs = [('"', '"'), ('\'', '\''), ('[', ']'), ('(', ')')];
    let mut inner = pairs
        .iter()
        .filter_map(|(open, close)| text.strip_prefix(*open)?.strip_suffix(*close));
    inner.next().map_or(text, str::trim)
}

/// The digits of a revision as commands and console print it: `1234`, `at revision 1,234` or `revision 1234 (TIME)`.
fn revision_digits(tokens: &[Token<'_>]) -> Option<String> {
    let (is_named, number) = match tokens {
        [Word("at"), Space, Word("revision"), Space, number @ ..]
        | [Word("revision"), Space, number @ ..] => (true, number),
        number => (false, number),
    };
    let (&Number(first), mut rest) = number.split_first()? else {
        return None;
    };

    let mut digits = first.to_owned();
    while let [Sign(','), Number(group), tail @ ..] = rest
        && first.len() <= 3
        && group.len() == 3
    {
        digits.push_str(group);
        rest = tail;
    }
    let is_time = is_named && matches!(rest, [Space, Sign('('), .., Sign(')')]);
    (rest.is_empty() || is_time).then_some(digits)
}

fn revision(digits: &str) -> Result<Written, String> {
    let revision = digits.parse().ok().filter(|revision| *revision > 0);
    revision
        .map(Written::Revision)
        .ok_or_else(|| format!("a revision is a number from 1 to {}", i64::MAX))
}

/// Seconds, ms, µs or ns since 1970. From 1973 to 5138, the number of digits tells which.
fn unix_time(whole: &str, fraction: &str) -> Result<Written, String> {
    let digits = match whole.len() {
        ..=11 => format!("{whole}{fraction:0<3.3}"),
        12..=14 => whole.to_owned(),
        length @ 15..=17 => whole[..length - 3].to_owned(),
        length => whole[..length - 6].to_owned(),
    };
    let ms: i64 = digits.parse().map_err(|_| UNKNOWN_FORM)?;
    let instant = OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000);
    unix_ms(instant.map_err(|_| UNKNOWN_FORM)?).map(Written::Time)
}

/// The ms of `now`, `10m`, `now-1h`, `an hour ago` or `1 hour and 30 minutes ago`.
fn ago(tokens: &[Token<'_>]) -> Option<u64> {
    let mut rest = match tokens {
        [Word("now")] => return Some(0),
        [Word("now"), Sign('-'), span @ ..] | [span @ .., Space, Word("ago")] | span => span,
    };
    let mut total_ms = 0.0;
    loop {
        let (amount, tail): (f64, _) = match rest {
            [Number(whole), Sign('.'), Number(fraction), tail @ ..] => {
                (format!("{whole}.{fraction}").parse().ok()?, tail)
            }
            [Number(whole), tail @ ..] => (whole.parse().ok()?, tail),
            [Word("a" | "an"), tail @ ..] => (1.0, tail),
            _ => return None,
        };
        let ([Space, Word(unit), tail @ ..] | [Word(unit), tail @ ..]) = tail else {
            return None;
        };
        total_ms += amount * (unit_micros(unit)? as f64 / 1000.0);
        rest = match tail {
            [] => return Some(total_ms.round() as u64),
            [Space, Word("and"), Space, next @ ..]
            | [Sign(','), Space, next @ ..]
            | [Space, next @ ..]
            | next => next,
        };
    }
}
