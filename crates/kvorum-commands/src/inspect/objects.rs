//! Kubernetes' objects as text that cannot control a terminal. Only [`for_get`] shows the data of a Secret.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::io::{self, Write};

use kvorum_cli::escape;
use serde_json::Value;

use super::hunks::{self, INDENT};
use super::words::size;
use crate::kubernetes::secret::{self, HIDDEN};
use crate::kubernetes::{Change, Object, Opaque};

/// A value that Kubernetes has written.
pub enum Stored {
    Object(Object),
    Opaque(Opaque),
    /// A Secret that is cut or damaged. Its bytes must stay hidden all the same.
    UnreadableSecret,
}

impl Stored {
    /// Returns `None` for the values of other applications.
    pub fn of(value: &[u8]) -> Option<Stored> {
        if let Some(opaque) = Opaque::of(value) {
            return Some(Stored::Opaque(opaque));
        }
        match Object::decode(value) {
            Some(object) => Some(Stored::Object(object)),
            None => secret::is_start(value).then_some(Stored::UnreadableSecret),
        }
    }

    /// Whether the stored bytes are fit to be shown, because they are JSON and hold no Secret.
    pub fn is_plain(&self) -> bool {
        matches!(self, Stored::Object(object) if !object.is_protobuf() && !object.is_secret())
    }

    /// One line, such as `Deployment shop/web (1.8KiB)`.
    pub fn summary(&self, value_bytes: u64) -> String {
        let name = match self {
            Stored::Object(object) => escape::line(object.to_string().as_bytes()),
            Stored::Opaque(opaque) => opaque.to_string(),
            Stored::UnreadableSecret => "Secret".to_owned(),
        };
        format!("{name} ({})", size(value_bytes))
    }
}

/// What `get` shows on a terminal in place of a value. In a list, an object is indented below the line of its key.
pub fn for_get(value: &[u8], is_listed: bool) -> Cow<'_, [u8]> {
    let Some(stored) = Stored::of(value) else {
        return value.into();
    };
    let summary = stored.summary(value.len() as u64);
    let text = match stored {
        Stored::Object(object) if object.is_protobuf() => match is_listed {
            true => format!("{summary}\n{}", indented_yaml(&object)),
            false => escape::value(object.to_yaml().as_bytes()),
        },
        Stored::Opaque(_) => summary,
        _ => return value.into(),
    };
    text.into_bytes().into()
}

/// Prints all fields, below the line of their key.
pub fn print_fields(out: &mut impl Write, object: &Object) -> io::Result<()> {
    writeln!(out, "{}", indented_yaml(&object.without_secrets()))
}

fn indented_yaml(object: &Object) -> String {
    let yaml = escape::value(object.to_yaml().as_bytes());
    format!("{INDENT}{}", yaml.replace('\n', &format!("\n{INDENT}")))
}

/// Prints the fields that differ, below the line of their key.
pub fn print_changes(out: &mut impl Write, from: &Object, to: &Object) -> io::Result<()> {
    if from.fields() == to.fields() {
        return writeln!(
            out,
            "{INDENT}(no visible field differs; -o json has the stored bytes)"
        );
    }
    from.compare(to, &mut |change| print_change(out, &change))
}

fn print_change(out: &mut impl Write, change: &Change) -> io::Result<()> {
    let path = escape::line(change.path.as_bytes());
    let shown = |value: &Value| match change.is_hidden {
        true => HIDDEN.to_owned(),
        false => escape::json(&value.to_string()),
    };
    match (change.before, change.after) {
        (None, None) => Ok(()),
        (None, Some(added)) => writeln!(out, "{INDENT}+ {path}: {}", shown(added)),
        (Some(removed), None) => writeln!(out, "{INDENT}- {path}: {}", shown(removed)),
        _ if change.is_hidden => writeln!(out, "{INDENT}~ {path}: {HIDDEN}"),
        // Such a text is usually a file in a ConfigMap.
        (Some(Value::String(from)), Some(Value::String(to))) if from.trim_end().contains('\n') => {
            writeln!(out, "{INDENT}~ {path}:")?;
            hunks::print_text(out, from.as_bytes(), to.as_bytes())
        }
        (Some(from), Some(to)) => writeln!(out, "{INDENT}~ {path}: {} -> {}", shown(from), shown(to)),
    }
}
