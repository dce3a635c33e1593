//! Prints keys as a tree, with slashes between the levels.
//!
//! Keys are read in order and only the last key's path is kept, so memory use does not grow with the key count. A key
//! and a directory with the same name (`a` and `a/…`) are printed on separate lines.

use std::io::Write;

use kvorum_client::KeyValue;
use serde_json::json;

use super::record::ExportLine;
use crate::escape;
use crate::failure::Failure;

/// Prints the tree, one key after the other.
pub struct Tree {
    json: bool,
    is_terminal: bool,
    /// The parent directories of the last printed key: `a/` and `b/` for `a/b/c`.
    directories: Vec<Vec<u8>>,
    /// True if the next entry follows a sibling, and therefore needs a comma before it in JSON.
    follows: bool,
}

impl Tree {
    pub fn new(json: bool, is_terminal: bool) -> Self {
        Tree {
            json,
            is_terminal,
            directories: Vec::new(),
            follows: false,
        }
    }

    pub fn begin(&mut self, out: &mut dyn Write, revision: i64) -> Result<(), Failure> {
        if self.json {
            write!(out, "{{\"revision\":{revision},\"children\":[")?;
        }
        Ok(())
    }

    pub fn keys(&mut self, out: &mut dyn Write, kvs: &[KeyValue]) -> Result<(), Failure> {
        kvs.iter().try_for_each(|kv| self.key(out, &kv.key))
    }

    fn key(&mut self, out: &mut dyn Write, key: &[u8]) -> Result<(), Failure> {
        // The parts of `a/b/c` are `a/`, `b/` and `c`. The last one is the name, even if it ends with a slash.
        let (mut rest, mut shared) = (key, 0);
        while let Some(directory) = self.directories.get(shared)
            && let Some(below @ [_, ..]) = rest.strip_prefix(directory.as_slice())
        {
            (rest, shared) = (below, shared + 1);
        }
        self.leave(out, shared)?;
        let mut parts = rest.split_inclusive(|byte| *byte == b'/');
        let name = parts.next_back().expect("no key is empty");
        for directory in parts {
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
    fn entry(&mut self, out: &mut dyn Write, name: &[u8]) -> Result<(), Failure> {
        let depth = self.directories.len();
        if !self.json {
            (0..depth).try_for_each(|_| out.write_all(b"  "))?;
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
    fn leave(&mut self, out: &mut dyn Write, depth: usize) -> Result<(), Failure> {
        while self.directories.len() > depth {
            self.directories.pop();
            if self.json {
                out.write_all(b"]}")?;
            }
            self.follows = true;
        }
        Ok(())
    }

    pub fn end(&mut self, out: &mut dyn Write) -> Result<(), Failure> {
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
        let (mut out, mut tree) = (Vec::new(), Tree::new(json, false));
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
