//! Writes an object as YAML, for people to read.

use serde_json::Value;
use yaml_rust2::{Yaml, YamlEmitter};

use crate::kubernetes::Object;

impl Object {
    /// All fields in alphabetical order, as `kubectl` prints them. This includes the data of a Secret.
    pub fn to_yaml(&self) -> String {
        let mut text = String::new();
        let mut emitter = YamlEmitter::new(&mut text);
        emitter.multiline_strings(true);
        emitter
            .dump(&node(&self.fields))
            .expect("writing to a string cannot fail");
        text.trim_start_matches("---\n").to_owned()
    }
}

fn node(value: &Value) -> Yaml {
    match value {
        Value::Null => Yaml::Null,
        Value::Bool(boolean) => Yaml::Boolean(*boolean),
        // The emitter writes this variant verbatim, which suits integers as well.
        Value::Number(number) => Yaml::Real(number.to_string()),
        Value::String(text) => Yaml::String(text.clone()),
        Value::Array(items) => Yaml::Array(items.iter().map(node).collect()),
        Value::Object(fields) => {
            let pairs = fields
                .iter()
                .map(|(name, value)| (Yaml::String(name.clone()), node(value)));
            Yaml::Hash(pairs.collect())
        }
    }
}
