//! Finds the fields in which two versions of an object differ.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::kubernetes::Object;
use crate::kubernetes::secret::is_public;

/// This annotation holds the whole manifest, so it would repeat every other change on one long line.
const LAST_APPLIED: &str = r#"metadata.annotations["kubectl.kubernetes.io/last-applied-configuration"]"#;

/// The fields that identify an item of a list, such as a container or a condition.
const ITEM_KEYS: [&str; 2] = ["name", "type"];

/// A field that was added, removed or changed.
#[derive(Debug)]
pub struct Change<'a> {
    /// The path of the field, such as `spec.containers[name=web].image`.
    pub path: &'a str,
    /// The old value, unless the field was added.
    pub before: Option<&'a Value>,
    /// The new value, unless the field was removed.
    pub after: Option<&'a Value>,
    /// The values must not be shown: they are a Secret's data, or a copy of the manifest.
    pub is_hidden: bool,
}

impl Object {
    /// Reports each field that differs in `after`. A list of plain values counts as one field.
    ///
    /// # Errors
    /// The first error of `report` ends the comparison.
    pub fn compare<E>(
        &self,
        after: &Object,
        report: &mut dyn FnMut(Change) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut comparison = Comparison {
            has_secret: self.is_secret() || after.is_secret(),
            report,
        };
        comparison.visit("", [Some(&self.fields), Some(&after.fields)])
    }
}

/// A field's value in the old and in the new version.
type Sides<'a> = [Option<&'a Value>; 2];

struct Comparison<'a, E> {
    has_secret: bool,
    report: &'a mut dyn FnMut(Change) -> Result<(), E>,
}

impl<E> Comparison<'_, E> {
    fn visit(&mut self, path: &str, sides: Sides) -> Result<(), E> {
        let [before, after] = sides;
        if before == after {
            return Ok(());
        }
        let is_hidden = path == LAST_APPLIED || (self.has_secret && !is_public(path));
        if let Some(names) = field_names(sides) {
            for name in names {
                self.visit(&field_path(path, name), sides.map(|side| side?.get(name)))?;
            }
        } else if !is_hidden && let Some(items) = items(sides) {
            for (label, item) in items {
                self.visit(&format!("{path}[{label}]"), item)?;
            }
        } else {
            (self.report)(Change {
                path,
                before,
                after,
                is_hidden,
            })?;
        }
        Ok(())
    }
}

/// Appends a name to a path, in quotes if it could be mistaken for several names.
pub(crate) fn field_path(path: &str, name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_ ".contains(c);
    if name.is_empty() || !name.chars().all(is_plain) {
        format!("{path}[{}]", Value::from(name))
    } else if path.is_empty() {
        name.to_owned()
    } else {
        format!("{path}.{name}")
    }
}

/// The names of the fields on both sides. Returns `None` if a side is not an object, or if there are no fields.
fn field_names(sides: Sides<'_>) -> Option<BTreeSet<&String>> {
    let mut names = BTreeSet::new();
    for side in sides.into_iter().flatten() {
        names.extend(side.as_object()?.keys());
    }
    (!names.is_empty()).then_some(names)
}

/// Pairs the items of two lists of objects, and labels each pair. Returns `None` for other values.
fn items(sides: Sides<'_>) -> Option<Vec<(String, Sides<'_>)>> {
    let [before, after] = sides.map(|side| match side {
        Some(value) => value.as_array().map(Vec::as_slice),
        None => Some([].as_slice()),
    });
    let (before, after) = (before?, after?);
    if !before.iter().chain(after).any(Value::is_object) {
        return None;
    }
    let keyed = ITEM_KEYS.iter().find_map(|key| items_by_key(key, before, after));
    Some(keyed.unwrap_or_else(|| {
        (0..before.len().max(after.len()))
            .map(|at| (at.to_string(), [before.get(at), after.get(at)]))
            .collect()
    }))
}

/// Pairs items by one of their fields, so that an inserted item does not make all later ones differ. Returns `None`
/// if the field is not unique, or if the pairs would conceal that the order has changed.
fn items_by_key<'a>(key: &str, before: &'a [Value], after: &'a [Value]) -> Option<Vec<(String, Sides<'a>)>> {
    let mut pairs: BTreeMap<&str, Sides> = BTreeMap::new();
    for (side, list) in [before, after].into_iter().enumerate() {
        for item in list {
            let pair = pairs.entry(item[key].as_str()?).or_default();
            if pair[side].replace(item).is_some() {
                return None;
            }
        }
    }
    let [old_order, new_order] = [before, after].map(|list| {
        let names = list.iter().filter_map(|item| item[key].as_str());
        names.filter(|name| pairs[name].iter().all(Option::is_some))
    });
    let labelled = pairs.iter().map(|(name, pair)| (format!("{key}={name}"), *pair));
    old_order.eq(new_order).then(|| labelled.collect())
}
