//! A YAML reader that behaves like etcd's: if a mapping has a key twice, the last value wins.

use std::collections::BTreeMap;

use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::TScalarStyle;
use yaml_rust2::yaml::Hash;
use yaml_rust2::{ScanError, Yaml};

/// Maximum depth of nesting. etcd's configuration file has two levels.
const DEPTH_MAX: usize = 64;
/// Maximum total number of values that a document's aliases may expand to. Nested aliases can expand exponentially.
const ALIASED_MAX: usize = 10_000;

/// Parses the first document of a text. An empty document is `Yaml::Null`.
///
/// # Errors
/// The text is not valid YAML, is nested deeper than `DEPTH_MAX`, or its aliases expand beyond `ALIASED_MAX` values.
pub fn first_document(text: &str) -> Result<Yaml, String> {
    let mut parser = Parser::new(text.chars());
    let mut tree = Tree::default();
    loop {
        let (event, _) = parser
            .next_token()
            .map_err(|error: ScanError| error.to_string())?;
        match event {
            Event::DocumentEnd | Event::StreamEnd => return Ok(tree.root.unwrap_or(Yaml::Null)),
            event => tree.take(event)?,
        }
    }
}

/// A sequence or mapping whose end has not been parsed yet.
struct Open {
    node: Yaml,
    anchor: usize,
    /// The mapping key whose value comes next.
    key: Option<Yaml>,
}

#[derive(Default)]
struct Tree {
    open: Vec<Open>,
    root: Option<Yaml>,
    anchors: BTreeMap<usize, Yaml>,
    aliased: usize,
}

impl Tree {
    fn take(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                let is_text = style != TScalarStyle::Plain || tag.is_some_and(|tag| tag.suffix == "str");
                let node = if is_text {
                    Yaml::String(text)
                } else {
                    Yaml::from_str(&text)
                };
                self.add(node, anchor);
            }
            Event::SequenceStart(anchor, _) => self.begin(Yaml::Array(Vec::new()), anchor)?,
            Event::MappingStart(anchor, _) => self.begin(Yaml::Hash(Hash::new()), anchor)?,
            Event::SequenceEnd | Event::MappingEnd => {
                let Open { node, anchor, .. } =
                    self.open.pop().expect("the parser pairs beginnings and ends");
                self.add(node, anchor);
            }
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).cloned().unwrap_or(Yaml::Null);
                self.aliased += size(&node);
                if self.aliased > ALIASED_MAX {
                    return Err(format!("aliases expand to more than {ALIASED_MAX} values"));
                }
                self.add(node, 0);
            }
            _ => {}
        }
        Ok(())
    }

    fn begin(&mut self, node: Yaml, anchor: usize) -> Result<(), String> {
        if self.open.len() == DEPTH_MAX {
            return Err(format!("values are nested deeper than {DEPTH_MAX} levels"));
        }
        self.open.push(Open {
            node,
            anchor,
            key: None,
        });
        Ok(())
    }

    fn add(&mut self, node: Yaml, anchor: usize) {
        // The parser numbers anchors from 1; 0 means none.
        if anchor > 0 {
            self.anchors.insert(anchor, node.clone());
        }
        match self.open.last_mut() {
            None => self.root = Some(node),
            Some(Open {
                node: Yaml::Hash(fields),
                key,
                ..
            }) => match key.take() {
                None => *key = Some(node),
                Some(key) => {
                    fields.insert(key, node);
                }
            },
            Some(Open {
                node: Yaml::Array(items),
                ..
            }) => items.push(node),
            Some(_) => unreachable!("only sequences and mappings are opened"),
        }
    }
}

/// The number of values in a tree.
fn size(node: &Yaml) -> usize {
    1 + match node {
        Yaml::Array(items) => items.iter().map(size).sum(),
        Yaml::Hash(fields) => fields.iter().map(|(key, value)| size(key) + size(value)).sum(),
        _ => 0,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn last_of_equal_keys_counts() {
        let read = first_document("a: 1\nb: {c: 2, c: 3}\na: two # [{[{\n---\na: 4\n").unwrap();
        assert_eq!(read["a"], Yaml::String("two".into()));
        assert_eq!(read["b"]["c"], Yaml::Integer(3));
        let read = first_document("a: &x [1, '2']\nb: *x\nc: !!str 5\nd:\n").unwrap();
        assert_eq!(read["b"], read["a"]);
        assert_eq!(read["b"][1], Yaml::String("2".into()));
        assert_eq!((&read["c"], &read["d"]), (&Yaml::String("5".into()), &Yaml::Null));
        assert_eq!(first_document("# nothing\n").unwrap(), Yaml::Null);
    }

    #[test]
    fn deep_nesting_and_multiplying_aliases_are_refused() {
        for deep in ["[".repeat(1000), "- ".repeat(100_000), "{a: ".repeat(1000)] {
            let why = first_document(&deep).unwrap_err();
            assert!(
                why.contains("nested deeper") || why.contains("recursion"),
                "{why}"
            );
        }
        let mut text = "a0: &a0 [1, 1, 1, 1, 1, 1, 1, 1, 1, 1]\n".to_owned();
        for level in 1..10 {
            let items = vec![format!("*a{}", level - 1); 10].join(", ");
            text.push_str(&format!("a{level}: &a{level} [{items}]\n"));
        }
        assert!(first_document(&text).unwrap_err().contains("aliases"));
    }
}
