//! The objects of one cluster in a location.
//!
//! The object `kvorum-backup.json` names the cluster and the key. All others lie in a folder of that cluster, so two clusters
//! that claim a location in the same moment cannot harm each other's objects.

use std::io::{self, Read};
use std::sync::mpsc::{self, Receiver};

use bytes::{Buf, Bytes};
use encoding_rs::UTF_8;
use kvorum_raft::{Entry, EntryKind};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ledger::Ledger;
use crate::names::{Changes, Piece, Point};
use crate::prefetch::{Listed, Prefetch};
use crate::salvage::{PART_BYTES, clusters};
use crate::succession::{self, Predecessor};
use crate::{Catalog, Error, Key, Location, Plan, now_ms, seal};

pub(crate) const OWNER: &str = "kvorum-backup.json";
const FORMAT: u32 = 1;
const HEAD: &str = "head";
const VERIFIED: &str = "verified";
const KINDS: [EntryKind; 3] = [EntryKind::Command, EntryKind::Config, EntryKind::Noop];

#[derive(Serialize, Deserialize)]
pub(crate) struct Owner {
    format: u32,
    pub cluster: String,
    /// The ID of the key; `None` if the objects are not encrypted.
    key: Option<String>,
    /// The clusters that recoveries have replaced, newest first. Versions before 0.6.0 ignore them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub predecessors: Vec<Predecessor>,
}

impl Owner {
    pub fn new(cluster: u128, key: Option<&Key>) -> Owner {
        Owner {
            format: FORMAT,
            cluster: format!("{cluster:032x}"),
            key: key.map(|key| key.id.clone()),
            predecessors: Vec::new(),
        }
    }
}

/// How far the backup has come. Its writer renews it every few seconds, but stores it in S3 more rarely.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub writer: u64,
    pub writer_name: String,
    /// Random, so that each head differs from the one before.
    pub stamp: u64,
    pub point: Point,
    /// The newest object of changes.
    pub last: Option<Changes>,
    /// All entries above this index are stored.
    pub since: u64,
    /// The index of the newest base.
    pub base: Option<u64>,
    /// The cluster time at which the point was the newest state.
    pub cluster_ms: u64,
    /// All writes that were acknowledged before this time can be restored; in Unix ms, by the writer's clock.
    pub complete_ms: Option<u64>,
    #[serde(default)]
    pub ledger: Ledger,
}

impl Head {
    /// Whether a base and the changes behind it lead to the point.
    pub fn is_whole(&self) -> bool {
        self.base >= Some(self.since)
    }
}

/// The backup in a location.
#[derive(Clone)]
pub struct Archive {
    pub(crate) location: Location,
    pub(crate) key: Option<Key>,
    pub(crate) folder: String,
    pub(crate) predecessors: Vec<Predecessor>,
    /// It was recognized by its objects, without `kvorum-backup.json`.
    pub(crate) lacks_owner: bool,
    /// Whether a takeover notice is only a warning.
    pub(crate) accepts_stored_history: bool,
}

impl Archive {
    /// Opens the backup that is there.
    ///
    /// # Errors
    /// There is none, or the key is not its key.
    pub fn open(location: Location, key: Option<Key>) -> Result<Archive, Error> {
        let content = location.objects.get(OWNER)?.unwrap_or_default();
        match parse_owner(&content)? {
            Some(owner) => Archive::of(location, key, owner),
            None => Archive::find(&location, key),
        }
    }

    /// Opens the backup of `cluster`, or begins it.
    pub(crate) fn claim(location: &Location, key: Option<Key>, cluster: u128) -> Result<Archive, Error> {
        let mut own = Owner::new(cluster, key.as_ref());
        let mut found = owner(location)?;
        if found.is_none() {
            own.predecessors = succession::recorded(location, &own.cluster)?;
            location.objects.create(OWNER, json(&own).into())?;
            found = owner(location)?;
        }
        let found =
            found.ok_or_else(|| Error::Unavailable(format!("{OWNER} was written, but is not there")))?;
        if found.cluster != own.cluster {
            return Err(of_another_cluster());
        }
        Archive::of(location.clone(), key, found)
    }

    /// Like [`Archive::open_own`], and replaces a lost owner.
    pub(crate) fn reclaim(
        location: &Location,
        key: Option<Key>,
        cluster: u128,
    ) -> Result<Option<Archive>, Error> {
        let found = Archive::open_own(location, key.clone(), cluster)?;
        if found.as_ref().is_none_or(|archive| !archive.lacks_owner) {
            return Ok(found);
        }
        let archive = Archive::claim(location, key, cluster)?;
        tracing::warn!("replaced the missing {OWNER} of the backup");
        Ok(Some(archive))
    }

    /// Opens the backup of `cluster`, and writes nothing; `None` if the location has neither an owner nor a base.
    pub(crate) fn open_own(
        location: &Location,
        key: Option<Key>,
        cluster: u128,
    ) -> Result<Option<Archive>, Error> {
        let folder = format!("{cluster:032x}");
        match owner(location)? {
            Some(found) if found.cluster == folder => {
                return Archive::of(location.clone(), key, found).map(Some);
            }
            Some(found) if found.predecessors.iter().any(|earlier| earlier.cluster == folder) => {
                return Err(Error::Refused(format!(
                    "a recovery has replaced this cluster with cluster {}, which has taken over the location; if that was a rehearsal, give this \
                     cluster a new backup-to; otherwise stop this member, and start it when it can reach that cluster; if that \
                     cluster is gone, run `kvorum recover --from LOCATION` with this backup",
                    found.cluster
                )));
            }
            Some(_) => return Err(of_another_cluster()),
            None => {}
        }
        match &clusters(location)?[..] {
            [] => return Ok(None),
            [only] if *only == folder => {}
            _ => return Err(of_another_cluster()),
        }
        // Changes alone may have been stored after the backup had vanished.
        let archive = Archive::recognize(location, key, &folder)?;
        let catalog = archive.catalog()?;
        let named = catalog.head.as_ref().and_then(|head| head.ledger.base);
        if catalog.spans().is_empty() && !named.is_some_and(|named| catalog.bases.contains_key(&named.base)) {
            return Ok(None);
        }
        Ok(Some(archive))
    }

    fn of(location: Location, key: Option<Key>, owner: Owner) -> Result<Archive, Error> {
        let why = match (&owner.key, &key) {
            (Some(_), None) => "the backup is encrypted; give its key file",
            (None, Some(_)) => {
                "the backup is not encrypted; give no key file, or choose an empty location for an encrypted one"
            }
            (Some(id), Some(key)) if *id != key.id => {
                "the backup is encrypted with another key; give its key file"
            }
            _ => {
                let folder = owner.cluster;
                return Ok(Archive {
                    location,
                    key,
                    folder,
                    predecessors: owner.predecessors,
                    lacks_owner: false,
                    accepts_stored_history: false,
                });
            }
        };
        Err(Error::Refused(why.to_owned()))
    }

    /// The UUID of its cluster, in hexadecimal.
    pub fn cluster(&self) -> &str {
        &self.folder
    }

    /// Where it is.
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// Lists the objects.
    ///
    /// # Errors
    /// The location does not answer.
    pub fn catalog(&self) -> Result<Catalog, Error> {
        // The head comes first: the listing then has all objects that it promises.
        Ok(Catalog::new(
            self.head()?,
            self.location.objects.list(&self.folder)?,
        ))
    }

    /// When the backup was last verified, in Unix ms.
    ///
    /// # Errors
    /// The location does not answer.
    pub fn verified_ms(&self) -> Result<Option<u64>, Error> {
        self.note(VERIFIED)
    }

    /// Records that the backup has just been verified.
    ///
    /// # Errors
    /// The location does not answer, or may not be written.
    pub fn note_verified(&self) -> Result<(), Error> {
        self.put(VERIFIED, &json(&now_ms()))
    }

    /// The snapshot with which a plan begins.
    pub fn base(&self, plan: &Plan) -> BaseReader {
        let names = (0..plan.parts).map(|number| plan.base.name(Piece::Part(number)));
        BaseReader {
            parts: in_background(self.get_all(names.map(|name| (name, PART_BYTES as u64)).collect())),
            part: Bytes::new(),
            is_damaged: false,
        }
    }

    /// The entries behind that snapshot, as far as they are kept.
    pub fn changes(&self, plan: &Plan) -> ChangesReader {
        let first = plan
            .changes
            .partition_point(|changes| changes.last <= plan.base.point.index);
        let behind = plan.changes[first..].to_vec();
        let sizes = plan.changes_bytes[first..].iter().copied();
        let contents = self.get_all(behind.iter().map(Changes::name).zip(sizes).collect());
        let archive = self.clone();
        ChangesReader(in_background(contents.zip(behind).map(
            move |(content, changes)| Ok((archive.entries_in(&changes, content?)?, changes.end)),
        )))
    }

    /// The contents of a part of a listing, in its order. Objects wait in their compressed form, whose size is known.
    fn get_all(&self, listing: Vec<(String, u64)>) -> impl Iterator<Item = Result<Bytes, Error>> + use<> {
        let wanted = listing.iter().map(|(name, bytes)| Listed {
            path: self.path(name),
            bytes: *bytes,
        });
        let fetched = Prefetch::new(self.location.objects.clone(), wanted.collect());
        let archive = self.clone();
        fetched
            .zip(listing)
            .map(move |(sealed, (name, _))| archive.unseal(&name, sealed?))
    }

    /// A damaged head counts as none: the other objects do not need it.
    pub(crate) fn head(&self) -> Result<Option<Head>, Error> {
        self.note(HEAD)
    }

    pub(crate) fn put_head(&self, head: &Head) -> Result<(), Error> {
        self.put(HEAD, &json(head))
    }

    pub(crate) fn note<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Error> {
        match self.get(name) {
            Ok(content) => Ok(serde_json::from_slice(&content).ok()),
            Err(Error::Damaged { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.folder)
    }

    pub(crate) fn get(&self, name: &str) -> Result<Bytes, Error> {
        self.unseal(name, self.location.objects.get(&self.path(name))?)
    }

    fn unseal(&self, name: &str, sealed: Option<Bytes>) -> Result<Bytes, Error> {
        let name = self.path(name);
        let why = match sealed {
            Some(sealed) => match seal::open(self.key.as_ref(), &name, sealed) {
                Some(content) => return Ok(content),
                None => "is truncated or altered",
            },
            None => "is missing",
        };
        Err(Error::Damaged { name, why })
    }

    pub(crate) fn put(&self, name: &str, content: &[u8]) -> Result<(), Error> {
        let name = self.path(name);
        self.location
            .objects
            .put(&name, seal::seal(self.key.as_ref(), &name, content))
    }

    pub(crate) fn delete(&self, names: &[String]) -> Result<(), Error> {
        match names {
            [] => Ok(()),
            _ => self
                .location
                .objects
                .delete(names.iter().map(|name| self.path(name)).collect()),
        }
    }

    /// Each entry is `term u64 | kind u8 | length u32 | data`.
    pub(crate) fn put_entries(&self, changes: &Changes, entries: Vec<Entry>) -> Result<(), Error> {
        let mut content = Vec::with_capacity(entries.iter().map(|entry| 13 + entry.data.len()).sum());
        for entry in entries {
            let kind = KINDS.iter().position(|kind| *kind == entry.kind);
            let length = u32::try_from(entry.data.len()).expect("an entry is limited far below 4 GiB");
            content.extend_from_slice(&entry.term.to_le_bytes());
            content.push(kind.expect("all kinds are listed") as u8);
            content.extend_from_slice(&length.to_le_bytes());
            content.extend_from_slice(&entry.data);
        }
        self.put(&changes.name(), &content)
    }

    pub(crate) fn entries(&self, changes: &Changes) -> Result<Vec<Entry>, Error> {
        self.entries_in(changes, self.get(&changes.name())?)
    }

    fn entries_in(&self, changes: &Changes, content: Bytes) -> Result<Vec<Entry>, Error> {
        read_entries(changes, content).ok_or_else(|| Error::Damaged {
            name: self.path(&changes.name()),
            why: "does not hold the entries that its name says",
        })
    }
}

/// Makes the items on another thread, one ahead of the caller.
fn in_background<T: Send + 'static>(mut items: impl Iterator<Item = T> + Send + 'static) -> Receiver<T> {
    let (sender, receiver) = mpsc::sync_channel(1);
    std::thread::spawn(move || items.all(|item| sender.send(item).is_ok()));
    receiver
}

pub(crate) fn read_entries(changes: &Changes, mut content: Bytes) -> Option<Vec<Entry>> {
    let mut entry = |index| {
        let (term, kind) = (
            content.try_get_u64_le().ok()?,
            *KINDS.get(usize::from(content.try_get_u8().ok()?))?,
        );
        let length = content.try_get_u32_le().ok()? as usize;
        let data = (length <= content.len()).then(|| content.split_to(length))?;
        Some(Entry {
            term,
            index,
            kind,
            data,
        })
    };
    let entries: Option<Vec<Entry>> = (changes.first..=changes.last).map(&mut entry).collect();
    entries.filter(|_| content.is_empty())
}

pub(crate) fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("these types have no map")
}

fn of_another_cluster() -> Error {
    let why =
        "it holds the backup of another cluster, or of this one before a restore; choose an empty location";
    Error::Refused(why.to_owned())
}

fn owner(location: &Location) -> Result<Option<Owner>, Error> {
    let Some(content) = location.objects.get(OWNER)? else {
        return Ok(None);
    };
    let damaged = || {
        Error::Refused(format!(
            "{OWNER} is damaged; delete it, and a running member writes it again"
        ))
    };
    parse_owner(&content)?.ok_or_else(damaged).map(Some)
}

pub(crate) fn is_uuid(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// `None` if it is damaged.
pub(crate) fn parse_owner(content: &[u8]) -> Result<Option<Owner>, Error> {
    let (text, _, false) = UTF_8.decode(content) else {
        return Ok(None);
    };
    match serde_json::from_str::<Owner>(&text) {
        Ok(Owner { format, .. }) if format != FORMAT => Err(Error::Refused(format!(
            "the backup has format {format}, and this version reads format {FORMAT}; upgrade kvorum"
        ))),
        Ok(owner) if is_uuid(&owner.cluster) => Ok(Some(owner)),
        _ => Ok(None),
    }
}

/// The bytes of a snapshot. A failed read has an [`Error`] inside.
#[derive(Debug)]
pub struct BaseReader {
    parts: Receiver<Result<Bytes, Error>>,
    part: Bytes,
    is_damaged: bool,
}

impl BaseReader {
    /// Whether a read has failed because a part is missing or altered.
    pub fn is_damaged(&self) -> bool {
        self.is_damaged
    }
}

impl Read for BaseReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.part.is_empty() {
            let Ok(part) = self.parts.recv() else { return Ok(0) };
            self.is_damaged = matches!(part, Err(Error::Damaged { .. }));
            self.part = part.map_err(io::Error::other)?;
        }
        let count = self.part.len().min(into.len());
        self.part.copy_to_slice(&mut into[..count]);
        Ok(count)
    }
}

/// The entries of one object, and the state after them if that is known.
type Object = Result<(Vec<Entry>, Option<Point>), Error>;

/// The entries of one object after the other, each time with the state after them if that is known. They may overlap.
#[derive(Debug)]
pub struct ChangesReader(Receiver<Object>);

impl Iterator for ChangesReader {
    type Item = Object;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.recv().ok()
    }
}
