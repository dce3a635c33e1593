//! The members of an etcd cluster as of the end of a log.
//!
//! From 3.6 on, the database has them. Before, that list may be stale, and the old v2 store in the `.snap` file counts.
//!
//! That list does not decide who votes: after `member update`, etcd lists a learner as a voter, while its Raft does not count it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;

use super::Position;
use super::log::{Log, Roles};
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
    #[prost(message, optional, tag = "2")]
    metadata: Option<SnapshotMetadata>,
}

#[derive(Clone, Message)]
struct SnapshotMetadata {
    #[prost(message, optional, tag = "1")]
    roles: Option<Roles>,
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

#[derive(Clone, Debug, Default)]
pub(super) struct Members {
    pub present: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
    /// The members that etcd lists as learners. It checks changes against these.
    listed_learners: BTreeSet<u64>,
    /// The last entry that was included when the list was stored.
    pub stored_at: u64,
    /// Whether clients have written keys with the v2 API.
    pub has_v2_keys: bool,
}

impl Members {
    /// The stored list from which etcd would start.
    pub(super) fn stored(snap: &Path, database: &Database, log: &Log) -> Result<Members, Error> {
        if database.storage_version().is_empty()
            && let Some(members) = Members::of_newest_snapshot(snap, log)?
        {
            return Ok(members);
        }
        let mut members = Members::of_database(database)?;
        members.stored_at = database.consistent_index()?;
        let mut roles = log.roles.clone();
        let mut added_as_voters = Vec::new();
        let entries = log.after(log.snapshot.index).unwrap_or_default().iter();
        for entry in
            entries.filter(|entry| entry.is_configuration && entry.position.index <= members.stored_at)
        {
            let change: Change = decode(log.data(entry)?, "a change of the members")?;
            match change.kind {
                ADD_LEARNER => roles.learners.push(change.member),
                ADD => added_as_voters.push(change.member),
                _ => {}
            }
        }
        // These were promoted, or one of their two additions was refused. The list says which.
        roles.learners.retain(|id| !added_as_voters.contains(id));
        members.assign(&roles);
        Ok(members)
    }

    /// As in etcd, an older snapshot stands in for one whose file is missing or damaged.
    fn of_newest_snapshot(dir: &Path, log: &Log) -> Result<Option<Members>, Error> {
        Members::of_snapshot(dir, log.snapshot).or_else(|error| {
            let mut usable = log
                .snapshots
                .iter()
                .rev()
                .filter(|at| log.after(at.index).is_some());
            usable
                .find_map(|at| Members::of_snapshot(dir, *at).ok())
                .ok_or(error)
        })
    }

    /// Corrects a stored list by the roles in Raft.
    fn assign(&mut self, roles: &Roles) {
        for (id, member) in &mut self.present {
            if member.is_learner {
                self.listed_learners.insert(*id);
            }
            member.is_learner =
                (member.is_learner || roles.learners.contains(id)) && !roles.voters.contains(id);
        }
    }

    fn of_database(database: &Database) -> Result<Members, Error> {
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
    fn of_snapshot(dir: &Path, at: Position) -> Result<Option<Members>, Error> {
        if at.index == 0 {
            return Ok(Some(Members::default()));
        }
        let path = dir.join(format!("{:016x}-{:016x}.snap", at.term, at.index));
        let invalid = |why: &dyn std::fmt::Display| damaged(format!("cannot read {}: {why}", path.display()));
        let file = std::fs::read(&path).map_err(|error| invalid(&error))?;
        let file: SnapFile = decode(file.into(), "a .snap file")?;
        if crc32c::crc32c(&file.snapshot) != file.crc {
            return Err(invalid(&"its checksum does not match"));
        }
        let Snapshot { store, metadata } = decode(file.snapshot, "a .snap file")?;
        if store.is_empty() {
            return Ok(None);
        }
        let store: Node = serde_json::from_slice(&store).map_err(|_| invalid(&"its store is malformed"))?;
        let root = store.root.unwrap_or_default();
        let mut members = Members {
            has_v2_keys: root.below(&["1"]).next().is_some(),
            stored_at: at.index,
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
        members.assign(&metadata.and_then(|metadata| metadata.roles).unwrap_or_default());
        Ok(Some(members))
    }

    /// Applies a configuration entry. As in etcd, an invalid change has no effect.
    pub(super) fn apply(&mut self, entry: Bytes, learners_max: usize) -> Result<(), Error> {
        let Change {
            kind,
            member: id,
            context,
        } = decode(entry, "a change of the members")?;
        if kind == REMOVE {
            self.removed.extend(self.present.remove(&id).map(|_| id));
            self.listed_learners.remove(&id);
            return Ok(());
        }
        let new = member(&context)?;
        let others = self.present.iter().filter(|(other, _)| **other != id);
        let mut urls = others.flat_map(|(_, known)| &known.peer_urls);
        let has_free_urls = !urls.any(|url| new.peer_urls.contains(url));
        let has_room = !new.is_learner || self.listed_learners.len() < learners_max;
        let is_listed_as_learner = new.is_learner && !new.is_promotion;
        match (kind, self.present.get_mut(&id)) {
            (ADD, Some(known)) if new.is_promotion && self.listed_learners.contains(&id) => {
                known.is_learner = false
            }
            (UPDATE, Some(known)) if has_free_urls => known.peer_urls = new.peer_urls,
            (ADD | ADD_LEARNER, None)
                if has_free_urls && has_room && !new.is_promotion && !self.removed.contains(&id) =>
            {
                self.present.insert(id, new);
            }
            _ => return Ok(()),
        }
        match is_listed_as_learner {
            true => self.listed_learners.insert(id),
            false => self.listed_learners.remove(&id),
        };
        Ok(())
    }
}

/// The limit on learners that etcd applied, given its `--max-learners`. Versions without that flag allow one.
pub(super) fn learners_max(database: &Database, flag: usize) -> Result<usize, Error> {
    let version = database.cluster_version()?;
    let lacks_flag = version.starts_with(b"3.4.") || version.starts_with(b"3.5.");
    Ok(if lacks_flag { 1 } else { flag })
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
