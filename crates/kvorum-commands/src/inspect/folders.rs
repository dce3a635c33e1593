//! `ls --children` and `tree --depth`: folders with their counts, at one revision, without reading the keys below them.

use std::io::Write;

use bytes::Bytes;
use kvorum_cli::failure::{Failure, revision_failure};
use kvorum_client::proto::v1::{Child, ListRequest};
use kvorum_client::{Client, Inspect};
use serde_json::{Value, json};

use super::json::{Lists, with_bytes};
use super::words::{RESTRICTED, count, number, size};
use crate::{Format, Output};

/// Reads folders, and remembers what the responses say about their counts.
pub struct Reader {
    client: Client,
    inspect: Inspect,
    /// 0 until the first response, unless a revision was given.
    revision: i64,
    is_partial: bool,
    is_restricted: bool,
}

/// A folder that is being read.
struct Folder {
    prefix: Bytes,
    keys: u64,
    page: std::vec::IntoIter<Child>,
    /// The start of the next page; empty after the last one.
    next: Bytes,
    /// The counts of this page are lower bounds.
    is_partial: bool,
}

impl Reader {
    pub fn new(client: Client, inspect: Inspect, revision: i64) -> Self {
        Reader {
            client,
            inspect,
            revision,
            is_partial: false,
            is_restricted: false,
        }
    }

    async fn open(&mut self, prefix: Bytes, start: Bytes) -> Result<Folder, Failure> {
        let request = ListRequest {
            prefix: prefix.clone(),
            revision: self.revision,
            start,
            limit: 0,
        };
        let page = match self.inspect.list(request).await {
            Ok(page) => page,
            Err(error) => return Err(revision_failure(&self.client, self.revision, error).await),
        };
        if self.revision == 0 {
            self.revision = page.revision;
        }
        self.is_partial |= page.is_partial;
        self.is_restricted |= page.is_restricted;
        Ok(Folder {
            prefix,
            keys: page.keys,
            page: page.children.into_iter(),
            next: page.next,
            is_partial: page.is_partial,
        })
    }

    async fn next(&mut self, folder: &mut Folder) -> Result<Option<Child>, Failure> {
        while folder.page.len() == 0 && !folder.next.is_empty() {
            *folder = self.open(folder.prefix.clone(), folder.next.clone()).await?;
        }
        Ok(folder.page.next())
    }

    fn end(self, mut out: Output, lists: Option<Lists>) -> Result<(), Failure> {
        if let Some(lists) = lists {
            let tail = json!({"is_partial": self.is_partial, "is_restricted": self.is_restricted});
            lists.close(&mut out, &tail)?;
            return out.end();
        }
        out.end()?;
        if self.is_partial {
            eprintln!("> at least: the member has no index of keys for this revision, and stopped counting");
        }
        if self.is_restricted {
            eprintln!("{RESTRICTED}");
        }
        Ok(())
    }

    /// Begins the JSON object, if that is the format.
    fn begin(&self, out: &mut Output, folder: &Folder, is_json: bool) -> Result<Option<Lists>, Failure> {
        let mut lists = is_json.then(Lists::default);
        if let Some(lists) = &mut lists {
            lists.open(
                out,
                &json!({"revision": self.revision, "keys": folder.keys}),
                "children",
            )?;
        }
        Ok(lists)
    }

    /// Prints the children of a prefix.
    pub async fn children(
        mut self,
        prefix: Bytes,
        limit: Option<i64>,
        format: Format,
    ) -> Result<(), Failure> {
        let mut out = Output::start();
        let mut folder = self.open(prefix, Bytes::new()).await?;
        let mut lists = self.begin(&mut out, &folder, format == Format::Json)?;
        for position in 0..limit.unwrap_or(i64::MAX) {
            let Some(child) = self.next(&mut folder).await? else {
                break;
            };
            match &mut lists {
                Some(lists) => lists.item(&mut out, &with_bytes(to_json(&child), "path", &child.path))?,
                None if format == Format::Raw => out.ended(&child.path)?,
                None => {
                    if position == 0 {
                        writeln!(out, "{:>11}  {:>8}  NAME", "KEYS", "VALUE")?;
                    }
                    let (keys, value) = match child.is_folder {
                        true => (format!("{}{}", folder.mark(), number(child.keys)), "-".to_owned()),
                        false => ("-".to_owned(), size(child.value_bytes)),
                    };
                    let path = out.escaped_key(&child.path);
                    writeln!(out, "{keys:>11}  {value:>8}  {path}")?;
                }
            }
        }
        self.end(out, lists)
    }

    /// Prints `depth` levels below a prefix. Memory holds one page for each level.
    pub async fn tree(mut self, prefix: Bytes, depth: usize, is_json: bool) -> Result<(), Failure> {
        let mut out = Output::start();
        let top = self.open(prefix, Bytes::new()).await?;
        let mut lists = self.begin(&mut out, &top, is_json)?;
        if !is_json {
            let name = match top.prefix.is_empty() {
                true => "(all)".to_owned(),
                false => out.escaped_key(&top.prefix),
            };
            writeln!(out, "{name}  {}{}", top.mark(), count(top.keys, "key"))?;
        }
        let mut path = vec![top];
        while let (level, Some(folder)) = (path.len(), path.last_mut()) {
            let Some(child) = self.next(folder).await? else {
                path.pop();
                if let Some(lists) = lists.as_mut().filter(|_| level > 1) {
                    lists.close_item(&mut out)?;
                }
                continue;
            };
            let (name, descends) = (folder.name_of(&child), child.is_folder && level < depth);
            let entry = || with_bytes(to_json(&child), "name", name);
            match &mut lists {
                Some(lists) if descends => lists.open_item(&mut out, &entry(), "children")?,
                Some(lists) => lists.item(&mut out, &entry())?,
                None => {
                    let name = match name {
                        [] => format!("(the key {})", out.escaped_key(&child.path)),
                        name => out.escaped_key(name),
                    };
                    write!(out, "{}{name}", "  ".repeat(level))?;
                    match child.is_folder {
                        true => writeln!(out, "  {}{}", folder.mark(), count(child.keys, "key"))?,
                        false => writeln!(out)?,
                    }
                }
            }
            if descends {
                path.push(self.open(child.path, Bytes::new()).await?);
            }
        }
        self.end(out, lists)
    }
}

impl Folder {
    fn mark(&self) -> &'static str {
        if self.is_partial { ">" } else { "" }
    }

    /// The path of a child behind the last `/` of the prefix.
    fn name_of<'a>(&self, child: &'a Child) -> &'a [u8] {
        let parent = self.prefix.iter().rposition(|byte| *byte == b'/');
        let name = child.path.get(parent.map_or(0, |at| at + 1)..);
        name.unwrap_or(&child.path)
    }
}

fn to_json(child: &Child) -> Value {
    let mut object = json!({"is_folder": child.is_folder, "keys": child.keys});
    if !child.is_folder {
        object["value_bytes"] = child.value_bytes.into();
        object["mod_revision"] = child.mod_revision.into();
    }
    if child.lease != 0 {
        object["lease"] = child.lease.into();
    }
    object
}
