//! `tree`: shows keys as a tree, with slashes between the levels.
//!
//! Keys are read in order and only the last key's path is kept, so memory use does not grow with the key count. A key
//! and a directory with the same name (`a` and `a/…`) are printed on separate lines.

use std::ffi::OsString;
use std::io::Write;

use clap::Args;
use kvorum_cli::escape::{self, KeySyntax};
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::moment::{self, Moment, revision_at};
use kvorum_cli::records::record::ExportLine;
use kvorum_client::prefix_range;
use kvorum_client::proto::etcd::RangeRequest;
use serde_json::json;

use crate::inspect::folders;
use crate::range::{ImpliedPrefix, pages};
use crate::{ClientArgs, Output, TIMEOUT, bytes, run_client};

/// Show keys as a tree of paths
#[derive(Args)]
#[command(before_help = example(&["kvorum tree app/ --depth 2"]))]
#[command(after_help = moment::HELP)]
pub struct TreeArgs {
    /// Prefix of the keys
    #[arg(default_value = "")]
    prefix: OsString,
    #[command(flatten)]
    _implied: ImpliedPrefix,
    /// Show only N levels below the prefix, with the number of keys in each folder
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    depth: Option<u16>,
    /// Time or revision to read at
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    at: Option<Moment>,
    #[command(flatten)]
    syntax: KeySyntax,
    /// Read from the connected member without asking the others; may return old data
    #[arg(long)]
    serializable: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Prints keys as a tree.
pub fn run(args: TreeArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

pub(crate) async fn execute(args: TreeArgs) -> Result<(), Failure> {
    let client = args.client.client(TIMEOUT)?;
    let prefix = bytes(args.syntax.read(args.prefix)?);
    let inspect = client.inspect().serializable(args.serializable);
    let revision = revision_at(inspect.clone(), args.at).await?.unwrap_or(0);
    if let Some(depth) = args.depth {
        let folders = folders::Reader::new(client, inspect, revision);
        return folders.tree(prefix, depth.into(), args.client.json()).await;
    }
    let (key, range_end) = prefix_range(&prefix);
    let request = RangeRequest {
        key,
        range_end,
        revision,
        keys_only: true,
        serializable: args.serializable,
        ..Default::default()
    };
    let mut out = Output::start();
    let mut tree = Tree::new(args.client.json());
    tree.is_terminal = out.is_terminal();
    pages(&client, request, None, |page| match page.first_of {
        Some((revision, _)) => tree
            .begin(&mut out, revision)
            .and_then(|()| tree.keys(&mut out, page.kvs)),
        None => tree.keys(&mut out, page.kvs),
    })
    .await?;
    tree.end(&mut out)?;
    out.end()
}

/// Splits `a/b/c` into `a/`, `b/` and `c`.
fn parts(key: &[u8]) -> Vec<&[u8]> {
    key.split_inclusive(|byte| *byte == b'/').collect()
}

/// Prints the tree, one key after the other.
struct Tree {
    json: bool,
    is_terminal: bool,
    /// The parent directories of the last printed key: `a/` and `b/` for `a/b/c`.
    directories: Vec<Vec<u8>>,
    /// True if the next entry follows a sibling, and therefore needs a comma before it in JSON.
    follows: bool,
}

impl Tree {
    fn new(json: bool) -> Self {
        Tree {
            json,
            is_terminal: false,
            directories: Vec::new(),
            follows: false,
        }
    }

    fn begin(&mut self, out: &mut impl Write, revision: i64) -> Result<(), Failure> {
        if self.json {
            write!(out, "{{\"revision\":{revision},\"children\":[")?;
        }
        Ok(())
    }

    fn keys(
        &mut self,
        out: &mut impl Write,
        kvs: &[kvorum_client::proto::mvcc::KeyValue],
    ) -> Result<(), Failure> {
        kvs.iter().try_for_each(|kv| self.key(out, &kv.key))
    }

    fn key(&mut self, out: &mut impl Write, key: &[u8]) -> Result<(), Failure> {
        let parts = parts(key);
        let (name, above) = parts.split_last().expect("no key is empty");
        let shared = above
            .iter()
            .zip(&self.directories)
            .take_while(|(a, b)| *a == b)
            .count();
        self.leave(out, shared)?;
        for directory in &above[shared..] {
            self.entry(out, directory)?;
            if self.json {
                out.write_all(b",\"children\":[")?;
            }
            self.directories.push(directory.to_vec());
            self.follows = false;
        }
        self.entry(out, name)?;
        if self.json {
            out.write_all(b"}")?;
        }
        self.follows = true;
        Ok(())
    }

    /// Prints the name of a key or directory. In JSON mode, opens an object that the caller must close.
    fn entry(&mut self, out: &mut impl Write, name: &[u8]) -> Result<(), Failure> {
        let depth = self.directories.len();
        if !self.json {
            write!(out, "{:width$}", "", width = 2 * depth)?;
            match self.is_terminal {
                true => out.write_all(escape::key(name).as_bytes())?,
                false => out.write_all(name)?,
            }
            return Ok(out.write_all(b"\n")?);
        }
        let ExportLine { key, key_b64, .. } = ExportLine::new(name, b"");
        let name = match key {
            Some(name) => format!("\"name\":{}", json!(name)),
            None => format!("\"name_b64\":{}", json!(key_b64)),
        };
        let name = if self.is_terminal {
            escape::json(&name)
        } else {
            name
        };
        let comma = if self.follows { "," } else { "" };
        Ok(write!(out, "{comma}\n{:width$}{{{name}", "", width = 2 * depth)?)
    }

    /// Shortens the current path to `depth` directories. In JSON mode, closes the object of each removed directory.
    fn leave(&mut self, out: &mut impl Write, depth: usize) -> Result<(), Failure> {
        while self.directories.len() > depth {
            self.directories.pop();
            if self.json {
                out.write_all(b"]}")?;
            }
            self.follows = true;
        }
        Ok(())
    }

    fn end(&mut self, out: &mut impl Write) -> Result<(), Failure> {
        self.leave(out, 0)?;
        if self.json {
            out.write_all(b"]}\n")?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn drawn(keys: &[&[u8]], json: bool) -> String {
        let (mut out, mut tree) = (Vec::new(), Tree::new(json));
        tree.begin(&mut out, 7).unwrap();
        keys.iter().try_for_each(|key| tree.key(&mut out, key)).unwrap();
        tree.end(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn trees() {
        let check = |keys: &[&[u8]], expected: &str| assert_eq!(drawn(keys, false), expected);
        check(&[], "");
        check(&[b"a"], "a\n");
        check(
            &[b"a", b"a/b", b"a/b/c", b"a/b/d", b"a/e", b"f/g/h", b"i"],
            "a\na/\n  b\n  b/\n    c\n    d\n  e\nf/\n  g/\n    h\ni\n",
        );
        check(&[b"/r/p", b"/r/q/"], "/\n  r/\n    p\n    q/\n");
        check(&[b"//"], "/\n  /\n");
    }

    #[test]
    fn trees_in_json() {
        let keys: [&[u8]; 5] = [b"a", b"a/b", b"a/c/\"", b"d/\xff", b"e"];
        let text = drawn(&keys, true);
        let tree: serde_json::Value = serde_json::from_str(&text).unwrap();
        let expected = serde_json::json!({"revision": 7, "children": [
            {"name": "a"},
            {"name": "a/", "children": [{"name": "b"}, {"name": "c/", "children": [{"name": "\""}]}]},
            {"name": "d/", "children": [{"name_b64": "/w=="}]},
            {"name": "e"},
        ]});
        assert_eq!(tree, expected, "{text}");
        let empty: serde_json::Value = serde_json::from_str(&drawn(&[], true)).unwrap();
        assert_eq!(empty, serde_json::json!({"revision": 7, "children": []}));
    }
}
