//! The members of an etcd cluster as of the end of a log.
//!
//! From 3.6 on, the database has them. Before, that list may be stale, and the old v2 store in the `.snap` file counts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;

use super::Position;
use crate::database::Database;
use crate::schema::{self, decode};
use crate::{Error, damaged};

const ADD: i32 = 0;
const REMOVE: i32 = 1;
const UPDATE: i32 = 2;
const ADD_LEARNER: i32 = 3;

/// A member of an etcd cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Member {
    /// Its name; empty if it has not published one.
    pub name: String,
    /// Its peer URLs.
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    /// Whether it is a learner.
    #[serde(rename = "isLearner")]
    pub is_learner: bool,
    /// Only in a change: whether it promotes a learner.
    #[serde(rename = "isPromote")]
    is_promotion: bool,
}

#[derive(Clone, Message)]
struct Change {
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    member: u64,
    #[prost(bytes = "bytes", tag = "4")]
    context: Bytes,
}

#[derive(Clone, Message)]
struct SnapFile {
    #[prost(uint32, tag = "1")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "2")]
    snapshot: Bytes,
}

#[derive(Clone, Message)]
struct Snapshot {
    #[prost(bytes = "bytes", tag = "1")]
    store: Bytes,
}

/// A directory or key of the v2 store.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Node {
    root: Option<Box<Node>>,
    value: String,
    children: Option<BTreeMap<String, Node>>,
}

impl Node {
    fn below(&self, path: &[&str]) -> impl Iterator<Item = (&String, &Node)> {
        let node = path
            .iter()
            .try_fold(self, |node, name| node.children.as_ref()?.get(*name));
        node.and_then(|node| node.children.as_ref()).into_iter().flatten()
    }
}

#[derive(Debug, Default)]
pub(super) struct Members {
    pub present: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
    /// Whether clients have written keys with the v2 API.
    pub has_v2_keys: bool,
}

impl Members {
    pub(super) fn of_database(database: &Database) -> Result<Members, Error> {
        let mut members = Members::default();
        for (key, value) in database.records(schema::MEMBERS)? {
            members.present.insert(id(&key)?, member(&value)?);
        }
        for (key, _) in database.records(schema::MEMBERS_REMOVED)? {
            members.removed.insert(id(&key)?);
        }
        Ok(members)
    }

    /// The members in the file of a snapshot; `None` if it has no v2 store.
    pub(super) fn of_snapshot(dir: &Path, at: Position) -> Result<Option<Members>, Error> {
        let path = dir.join(format!("{:016x}-{:016x}.snap", at.term, at.index));
        let invalid = |why: &dyn std::fmt::Display| damaged(format!("cannot read {}: {why}", path.display()));
        let file = std::fs::read(&path).map_err(|error| invalid(&error))?;
        let file: SnapFile = decode(file.into(), "a .snap file")?;
        if crc32c::crc32c(&file.snapshot) != file.crc {
            return Err(invalid(&"its checksum does not match"));
        }
        let store = decode::<Snapshot>(file.snapshot, "a .snap file")?.store;
        if store.is_empty() {
            return Ok(None);
        }
        let store: Node = serde_json::from_slice(&store).map_err(|_| invalid(&"its store is malformed"))?;
        let root = store.root.unwrap_or_default();
        let mut members = Members {
            has_v2_keys: root.below(&["1"]).next().is_some(),
            ..Members::default()
        };
        for (key, node) in root.below(&["0", "members"]) {
            let part = |name: &str| {
                let found = node.below(&[]).find(|(known, _)| *known == name);
                found.map_or(Ok(Member::default()), |(_, part)| member(part.value.as_bytes()))
            };
            let found = Member {
                name: part("attributes")?.name,
                ..part("raftAttributes")?
            };
            members.present.insert(id(key.as_bytes())?, found);
        }
        for (key, _) in root.below(&["0", "removed_members"]) {
            members.removed.insert(id(key.as_bytes())?);
        }
        Ok(Some(members))
    }

    /// Applies a configuration entry. As in etcd, an invalid change has no effect.
    pub(super) fn apply(&mut self, entry: Bytes) -> Result<(), Error> {
        let Change {
            kind,
            member: id,
            context,
        } = decode(entry, "a change of the members")?;
        if kind == REMOVE {
            self.removed.extend(self.present.remove(&id).map(|_| id));
            return Ok(());
        }
        let new = member(&context)?;
        let mut urls = self.present.values().flat_map(|known| &known.peer_urls);
        let has_free_urls = !urls.any(|url| new.peer_urls.contains(url));
        match (kind, self.present.get_mut(&id)) {
            (ADD, Some(known)) if new.is_promotion => known.is_learner = false,
            (UPDATE, Some(known)) if has_free_urls => known.peer_urls = new.peer_urls,
            (ADD | ADD_LEARNER, None)
                if has_free_urls && !new.is_promotion && !self.removed.contains(&id) =>
            {
                self.present.insert(id, new);
            }
            _ => {}
        }
        Ok(())
    }
}

fn id(hex: &[u8]) -> Result<u64, Error> {
    let id = str::from_utf8(hex)
        .ok()
        .and_then(|hex| u64::from_str_radix(hex, 16).ok());
    id.ok_or_else(|| damaged("the ID of a member is malformed"))
}

fn member(json: &[u8]) -> Result<Member, Error> {
    // Go writes an empty list as `null`.
    let json = String::from_utf8_lossy(json).replace(r#""peerURLs":null"#, r#""peerURLs":[]"#);
    serde_json::from_str(&json).map_err(|_| damaged("the record of a member is malformed"))
}
