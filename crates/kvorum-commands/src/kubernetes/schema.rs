//! Reads the table of fields, `console/lib/kubernetes-fields.js`, which also explains its notation.

use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The file is read through a link in this crate, so that `cargo package` packs it.
const SOURCE: &str = include_str!("../../kubernetes-fields.js");

static TABLE: LazyLock<Table> = LazyLock::new(|| parse(SOURCE).expect("the embedded table is well-formed"));

/// The declarations by the name of their message, and then by their number.
type Table = BTreeMap<&'static str, BTreeMap<u32, Declaration>>;

#[derive(Clone, Copy)]
pub struct Declaration {
    pub name: &'static str,
    pub form: Form,
    pub content: Content,
}

/// How the values of a field appear in their message.
#[derive(Clone, Copy, PartialEq)]
pub enum Form {
    Single,
    OmittedIfZero,
    List,
    Map,
    Inlined,
}

/// The type of a field's values.
#[derive(Clone, Copy, PartialEq)]
pub enum Content {
    Text,
    Integer,
    Boolean,
    Time,
    Quantity,
    IntegerOrText,
    Json,
    Message(&'static str),
    /// The table does not have the field.
    Unknown,
}

pub fn declaration(message: &str, number: u32) -> Option<Declaration> {
    TABLE.get(message)?.get(&number).copied()
}

fn parse(source: &'static str) -> Option<Table> {
    let mut table = Table::new();
    for part in source.split("table(`").skip(1) {
        let (text, _) = part.split_once('`')?;
        let mut message = "";
        for mut line in text
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
            if !line.starts_with(' ') {
                (message, line) = line.split_once(':')?;
            }
            for word in line.split_whitespace() {
                let (number, rest) = word.split_once('=')?;
                let fields = table.entry(message).or_default();
                fields.insert(number.parse().ok()?, parse_declaration(rest)?);
            }
        }
    }
    Some(table)
}

/// Reads a word such as `ports[]:ServicePort`.
fn parse_declaration(word: &'static str) -> Option<Declaration> {
    let (marked, content) = word.split_once(':').unwrap_or((word, "text"));
    let name = marked.trim_end_matches(|c: char| c.is_ascii_punctuation());
    let form = match &marked[name.len()..] {
        "" => Form::Single,
        "?" => Form::OmittedIfZero,
        "[]" => Form::List,
        "{}" => Form::Map,
        "*" => Form::Inlined,
        _ => return None,
    };
    let content = match content {
        "text" => Content::Text,
        "int" => Content::Integer,
        "bool" => Content::Boolean,
        "time" => Content::Time,
        "quantity" => Content::Quantity,
        "intOrText" => Content::IntegerOrText,
        "json" => Content::Json,
        message => Content::Message(message),
    };
    Some(Declaration { name, form, content })
}
