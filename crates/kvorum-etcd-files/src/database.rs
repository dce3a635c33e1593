//! Reads etcd's database: `member/snap/db`, or a snapshot, which is the same with a SHA-256 at its end.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use kvorum_model::{Revision, Secret};
use kvorum_mvcc::exchange::{Account, Accounts, Extras, Loader, Version};
use kvorum_mvcc::{LeaseRecord, Options, StateMachine, Store};
use kvorum_proto::etcdserverpb::AlarmMember;
use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::xxh3_128;

use crate::bolt::{Bucket, Reader};
use crate::schema::{self, Place, decode};
use crate::{Error, Progress, damaged};

const HASH_BYTES: u64 = 32;
/// A file has a hash if it is that much longer than a multiple of this.
const SECTOR_BYTES: u64 = 512;
const READ_BYTES: u64 = 1 << 20;
const REPORTED_BYTES: u64 = 64 << 10;
/// The storage versions that may have the buckets and log entries that this crate knows. Older ones store no version.
const STORAGE_VERSIONS: [&str; 3] = ["3.5.", "3.6.", "3.7."];

/// An open database.
#[derive(Debug)]
pub struct Database {
    reader: Reader,
    buckets: Vec<(Bytes, Bucket)>,
    meta: BTreeMap<Bytes, Bytes>,
}

/// What `etcdutl snapshot status` shows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The CRC-32C of all bucket names, keys and values.
    pub hash: u32,
    /// The newest revision.
    pub revision: Revision,
    /// The number of live keys.
    pub keys: u64,
    /// The size without the SHA-256.
    pub bytes: u64,
    /// The storage version; empty if the file has none.
    pub version: String,
}

/// etcd's state in a store of kvorum. It has no members yet.
#[derive(Debug)]
pub struct Converted<S: Store> {
    /// The state.
    pub machine: StateMachine<S>,
    /// The length of the longest key, in bytes.
    pub key_bytes: usize,
    /// The revision of the last record without a key, which `--bump-revision` leaves; 0 for none.
    pub bump: Revision,
    /// What the operator should know, one line each.
    pub notes: Vec<String>,
}

impl Database {
    /// Whether a file provably has no keys, because etcd has stopped before it created their bucket.
    pub fn is_blank(file: File) -> bool {
        if file.metadata().is_ok_and(|metadata| metadata.len() == 0) {
            return true;
        }
        let buckets = Reader::open(file).and_then(|reader| reader.buckets());
        buckets.is_ok_and(|buckets| buckets.iter().all(|(name, _)| name != schema::KEY))
    }

    /// Checks the size and the list of buckets.
    pub fn open(file: File) -> Result<Database, Error> {
        let reader = Reader::open(file)?;
        let mut database = Database {
            buckets: reader.buckets()?,
            reader,
            meta: BTreeMap::new(),
        };
        if database.bucket(schema::KEY).is_none() || database.bucket(schema::META).is_none() {
            return Err(damaged("it is a bbolt database, but not one of etcd"));
        }
        database.meta = database.records(schema::META)?.into_iter().collect();
        let version = database.storage_version();
        if !version.is_empty() && !STORAGE_VERSIONS.iter().any(|known| version.starts_with(known)) {
            return Err(Error::Unsupported(format!(
                "it has the storage version {}, and this kvorum reads those of etcd 3.4 to 3.7; upgrade kvorum",
                version.escape_debug()
            )));
        }
        Ok(database)
    }

    /// Whether the file ends with a SHA-256.
    pub fn has_hash(&self) -> Result<bool, Error> {
        Ok(self.reader.file().metadata()?.len() % SECTOR_BYTES == HASH_BYTES)
    }

    /// Computes the SHA-256 of the database, and compares it with the one at the end of the file, if that has one.
    pub fn check_hash(file: &File, progress: Progress<'_>) -> Result<[u8; HASH_BYTES as usize], Error> {
        let length = file.metadata()?.len();
        let has_hash = length % SECTOR_BYTES == HASH_BYTES;
        let end = length - if has_hash { HASH_BYTES } else { 0 };
        let (mut hash, mut buffer) = (Sha256::new(), vec![0; READ_BYTES.min(end) as usize]);
        for offset in (0..end).step_by(READ_BYTES as usize) {
            let piece = &mut buffer[..READ_BYTES.min(end - offset) as usize];
            file.read_exact_at(piece, offset)?;
            hash.update(piece);
            if !progress(offset, end) {
                return Err(Error::Cancelled);
            }
        }
        let computed = hash.finalize().into();
        let mut stored: [u8; HASH_BYTES as usize] = computed;
        if has_hash {
            file.read_exact_at(&mut stored, end)?;
        }
        match stored == computed {
            true => Ok(computed),
            false => Err(damaged("its checksum does not match")),
        }
    }

    /// Reads and checks all records.
    pub fn status(&self, progress: Progress<'_>) -> Result<Status, Error> {
        let mut status = Status {
            revision: self.extras()?.compacted.max(1),
            bytes: self.reader.bytes(),
            version: self.storage_version(),
            ..Status::default()
        };
        let finished = self.mark(schema::FINISHED_COMPACTION)?;
        // After a compaction, a key begins with its only old record or with version 1. During one, keys must be told apart.
        let mut live = (self.mark(schema::SCHEDULED_COMPACTION)? > finished).then(BTreeSet::new);
        let (mut created, mut deleted, mut read) = (0u64, 0, 0);
        for (name, bucket) in &self.buckets {
            status.hash = crc32c::crc32c_append(status.hash, name);
            self.reader.each(bucket, &mut |key, value| {
                status.hash = crc32c::crc32c_append(crc32c::crc32c_append(status.hash, &key), &value);
                self.note_read(&mut read, key.len() + value.len(), progress)?;
                if name != schema::KEY {
                    return Ok(());
                }
                let place = Place::decode(&key)?;
                status.revision = status.revision.max(place.revision);
                let Some(Version { kv, .. }) = schema::version(place, value)? else {
                    return Ok(());
                };
                let is_old = place.revision <= finished;
                match (&mut live, place.is_deletion) {
                    (Some(live), false) => drop(live.insert(xxh3_128(&kv.key))),
                    (Some(live), true) => drop(live.remove(&xxh3_128(&kv.key))),
                    (None, false) => created += u64::from(is_old || kv.version == 1),
                    (None, true) => deleted += u64::from(!is_old),
                }
                Ok(())
            })?;
        }
        status.keys = live.map_or(created.saturating_sub(deleted), |live| live.len() as u64);
        Ok(status)
    }

    /// Loads keys, history, leases, users and alarms into a store that was never written to.
    pub fn convert<S: Store>(&self, store: S, progress: Progress<'_>) -> Result<Converted<S>, Error> {
        self.convert_with(store, self.extras()?, progress)
    }

    pub(crate) fn convert_with<S: Store>(
        &self,
        store: S,
        extras: Extras,
        progress: Progress<'_>,
    ) -> Result<Converted<S>, Error> {
        let (mut loader, mut key_bytes) = (Loader::new(store, extras), 0);
        let bump = self.each_version(progress, &mut |version| {
            key_bytes = key_bytes.max(version.kv.key.len());
            Ok(loader.push(&version)?)
        })?;
        let loaded = loader.finish(Options::default())?;
        let orphans = loaded.keys_without_lease;
        let note = format!("{orphans} keys name a lease that does not exist; as in etcd, they never expire");
        Ok(Converted {
            machine: loaded.machine,
            key_bytes,
            bump,
            notes: Vec::from_iter((orphans > 0).then_some(note)),
        })
    }

    /// Returns [`Converted::bump`].
    fn each_version(
        &self,
        progress: Progress<'_>,
        visit: &mut dyn FnMut(Version) -> Result<(), Error>,
    ) -> Result<Revision, Error> {
        let bucket = self.bucket(schema::KEY).expect("checked when it was opened");
        let (mut read, mut bump) = (0, 0);
        self.reader.each(bucket, &mut |key, value| {
            self.note_read(&mut read, key.len() + value.len(), progress)?;
            let place = Place::decode(&key)?;
            match schema::version(place, value)? {
                Some(version) => visit(version)?,
                None => bump = place.revision,
            }
            Ok(())
        })?;
        Ok(bump)
    }

    /// Adds a record to the bytes that were `read`. Most records are not reported, because each report reads the clock.
    fn note_read(&self, read: &mut u64, bytes: usize, progress: Progress<'_>) -> Result<(), Error> {
        let is_due = read.next_multiple_of(REPORTED_BYTES) < *read + bytes as u64;
        *read += bytes as u64;
        match !is_due || progress(*read, self.reader.bytes()) {
            true => Ok(()),
            false => Err(Error::Cancelled),
        }
    }

    /// The users and roles.
    pub fn accounts(&self) -> Result<Accounts, Error> {
        Ok(self.extras()?.accounts)
    }

    pub(crate) fn extras(&self) -> Result<Extras, Error> {
        // A compaction that was scheduled is finished here, as etcd does when it starts.
        let scheduled = self.mark(schema::SCHEDULED_COMPACTION)?;
        let mut extras = Extras {
            compacted: scheduled.max(self.mark(schema::FINISHED_COMPACTION)?),
            ..Extras::default()
        };
        for (_, value) in self.records(schema::LEASE)? {
            let lease: schema::Lease = decode(value, "a lease")?;
            extras.leases.extend((lease.id != 0).then_some(LeaseRecord {
                id: lease.id,
                ttl_s: lease.ttl,
                remaining_s: lease.remaining_ttl,
                granted: 0,
                granted_ms: 0,
            }));
        }
        for (key, _) in self.records(schema::ALARM)? {
            let stored: AlarmMember = decode(key, "an alarm")?;
            let alarm = schema::alarm(stored.alarm());
            extras.alarms.extend(alarm.map(|alarm| (alarm, stored.member_id)));
        }
        let accounts = &mut extras.accounts;
        for (key, value) in self.records(schema::AUTH)? {
            match (&key[..], &value[..]) {
                (schema::AUTH_ENABLED, [flag @ (0 | 1)]) => accounts.is_enabled = *flag == 1,
                (schema::AUTH_ENABLED, _) => return Err(damaged("the state of authentication is malformed")),
                (schema::AUTH_REVISION, _) => accounts.revision = number(&value)?,
                _ => {}
            }
        }
        for (_, value) in self.records(schema::USERS)? {
            let user: schema::User = decode(value, "a user")?;
            let has_password = !user.options.is_some_and(|options| options.no_password);
            let password = has_password.then(|| Secret(user.password.into()));
            let roles = user.roles.into_iter().map(text).collect();
            accounts
                .users
                .push(Account::new(name(user.name)?, password, roles));
        }
        for (_, value) in self.records(schema::ROLES)? {
            let role: schema::Role = decode(value, "a role")?;
            let permissions = role.permissions.into_iter().filter_map(schema::permission);
            // In etcd the empty key sorts last, so a range that begins with it grants nothing.
            let permissions = permissions.filter(|permission| !permission.range.key.is_empty());
            accounts.roles.push((name(role.name)?, permissions.collect()));
        }
        // Escaping can change the order of names, or make two of them equal.
        accounts.users.sort_by(|one, other| one.name.cmp(&other.name));
        accounts.roles.sort_by(|(one, _), (other, _)| one.cmp(other));
        if !accounts.users.is_sorted_by(|one, other| one.name < other.name)
            || !accounts.roles.is_sorted_by(|(one, _), (other, _)| one < other)
        {
            return Err(damaged("two users or two roles have the same name"));
        }
        Ok(extras)
    }

    /// The index of the last log entry that the database includes.
    pub(crate) fn consistent_index(&self) -> Result<u64, Error> {
        self.meta
            .get(schema::CONSISTENT_INDEX)
            .map_or(Ok(0), |value| number(value))
    }

    pub(crate) fn storage_version(&self) -> String {
        let version = self.meta.get(schema::STORAGE_VERSION);
        version.map_or(String::new(), |text| String::from_utf8_lossy(text).into_owned())
    }

    /// The oldest version of etcd among the members, such as `3.4.0`; empty if none is stored.
    pub(crate) fn cluster_version(&self) -> Result<Bytes, Error> {
        let found = self
            .records(schema::CLUSTER)?
            .into_iter()
            .find(|(key, _)| key == "clusterVersion");
        Ok(found.map(|(_, version)| version).unwrap_or_default())
    }

    /// All records of a small bucket; none if it is missing.
    pub(crate) fn records(&self, name: &[u8]) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let mut records = Vec::new();
        if let Some(bucket) = self.bucket(name) {
            self.reader.each(bucket, &mut |key, value| {
                records.push((key, value));
                Ok(())
            })?;
        }
        Ok(records)
    }

    fn bucket(&self, name: &[u8]) -> Option<&Bucket> {
        let found = self.buckets.iter().find(|(known, _)| known == name);
        found.map(|(_, bucket)| bucket)
    }

    /// The revision of a compaction; 0 for none.
    fn mark(&self, name: &[u8]) -> Result<Revision, Error> {
        self.meta
            .get(name)
            .map_or(Ok(0), |mark| Ok(Place::decode(mark)?.revision))
    }
}

fn number(value: &[u8]) -> Result<u64, Error> {
    let number = value.try_into().ok().map(u64::from_be_bytes);
    let number = number.filter(|number| i64::try_from(*number).is_ok());
    number.ok_or_else(|| damaged("a counter is malformed"))
}

/// etcd accepts names that are not UTF-8. They get escapes such as `\xe4`.
pub(crate) fn text(name: Vec<u8>) -> String {
    String::from_utf8(name).unwrap_or_else(|error| error.as_bytes().escape_ascii().to_string())
}

/// The name of a user or role. bbolt allows no longer key.
fn name(name: Vec<u8>) -> Result<String, Error> {
    match name.len() {
        1..=32_768 => Ok(text(name)),
        _ => Err(damaged("the name of a user or role is malformed")),
    }
}
