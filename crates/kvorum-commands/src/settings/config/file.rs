//! The TOML file with settings. It has no sections, and its keys are the names of the flags. Parse errors name the
//! line.

use std::path::Path;

use kvorum_cli::failure::Failure;
use kvorum_cli::text;
use toml::de::{DeTable, DeValue};

use super::settings::{self, Kind};
use super::{Assignment, Origin};

/// Reads a file and checks its keys. The values are parsed later, by the parser of each setting.
pub(super) fn read(path: &Path) -> Result<Vec<Assignment>, Failure> {
    parse(path, &text::read(path, "--config").map_err(Failure::usage)?)
}

fn parse(path: &Path, text: &str) -> Result<Vec<Assignment>, Failure> {
    let line = |offset: usize| 1 + text.bytes().take(offset).filter(|b| *b == b'\n').count();
    let error_at = |offset: usize, what: String| {
        Failure::usage(format!("{}, line {}: {what}", path.display(), line(offset)))
    };
    let table = DeTable::parse(text).map_err(|error| {
        let message = error.message().lines().collect::<Vec<_>>().join(", ");
        let at = error.span().map_or(0, |span| span.start);
        error_at(at, message + &text::invisible_character_hint(text))
    })?;
    let mut entries: Vec<_> = table.get_ref().iter().collect();
    entries.sort_by_key(|(key, _)| key.span().start);
    let mut assignments = Vec::with_capacity(entries.len());
    for (key, value) in entries {
        let offset = key.span().start;
        let name: &str = key.get_ref();
        let setting = settings::find(name).ok_or_else(|| {
            error_at(
                offset,
                format!("unknown key `{name}`; `kvorum config` lists all settings"),
            )
        })?;
        let value = scalar(value.get_ref()).or_else(|| match (setting.kind, value.get_ref()) {
            (Kind::List, DeValue::Array(items)) => items
                .iter()
                .map(|item| scalar(item.get_ref()))
                .collect::<Option<Vec<_>>>()
                .map(|all| all.join(",")),
            _ => None,
        });
        let value = value.ok_or_else(|| {
            let takes = if setting.kind == Kind::List {
                "a list of strings"
            } else {
                "one value"
            };
            error_at(offset, format!("{name} takes {takes}"))
        })?;
        assignments.push(Assignment {
            key: setting.key,
            value,
            origin: Origin::File {
                path: path.to_owned(),
                line: line(offset),
            },
        });
    }
    Ok(assignments)
}

/// Formats a string, a boolean or an integer for the parser of a setting; `None` for other types.
fn scalar(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Boolean(value) => Some(value.to_string()),
        DeValue::Integer(value) => i64::from_str_radix(value.as_str(), value.radix())
            .ok()
            .map(|n| n.to_string()),
        _ => None,
    }
}
