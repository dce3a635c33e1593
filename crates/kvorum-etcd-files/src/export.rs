//! Writes a state as a snapshot of etcd.
//!
//! A store lists its versions by key, and etcd wants them by revision. One scan of the store yields their order and sizes, and so
//! the size of the file. Large values are then read a second time, one by one.

use std::io::{self, Write};

use kvorum_model::EventKind;
use kvorum_mvcc::exchange::{Contents, Extras, Version};
use kvorum_proto::authpb::UserAddOptions;
use kvorum_proto::etcdserverpb::AlarmMember;
use kvorum_store::sorter::Sorter;
use prost::Message;

use crate::bolt::{Tree, Writer};
use crate::schema::{self, Place};
use crate::{Error, Progress};

/// Records up to this size are sorted whole, which is faster than a second read.
const SMALL_BYTES: usize = 512;
/// A store whose sorted items take less needs no temporary file.
const SORTER_BYTES: usize = if cfg!(test) { 2000 } else { 8 << 20 };
/// The scan reports its progress after so many bytes of keys and values.
const PROGRESS_BYTES: u64 = if cfg!(test) { 2000 } else { 1 << 20 };

// The first byte of an item in the sorter says what follows.
/// The record of a deletion.
const DELETION: u8 = 0;
/// The record of a put.
const SMALL_PUT: u8 = 1;
/// The length of a put's record, and the key with which that can be read.
const LARGE_PUT: u8 = 2;

/// A snapshot whose size is known. It keeps its view of the store open.
pub struct Export {
    contents: Box<dyn Contents>,
    extras: Extras,
    sorter: Sorter,
    tree: Tree,
}

impl Export {
    /// Scans the store. `progress` gets no total.
    pub fn plan(contents: Box<dyn Contents>, progress: Progress<'_>) -> Result<Export, Error> {
        Export::scan(contents, progress).map_err(|error| match error {
            Error::Io(error) if error.kind() == io::ErrorKind::StorageFull => {
                let why = format!("{error}, or use the default format of `kvorum snapshot save`");
                io::Error::new(error.kind(), why).into()
            }
            other => other,
        })
    }

    fn scan(contents: Box<dyn Contents>, progress: Progress<'_>) -> Result<Export, Error> {
        let mut sorter = Sorter::new(contents.scratch_dir(), SORTER_BYTES);
        let mut read = 0;
        let mut report_at = 0;
        for version in contents.versions() {
            let version = version?;
            read += (version.kv.key.len() + version.kv.value.len()) as u64;
            sort(version, &mut sorter)?;
            if read >= report_at {
                report_at = read + PROGRESS_BYTES;
                if !progress(read, 0) {
                    return Err(Error::Cancelled);
                }
            }
        }
        let mut export = Export {
            extras: contents.extras()?,
            contents,
            sorter,
            tree: Tree::default(),
        };
        export.tree = export.pass(&mut io::sink(), false)?;
        Ok(export)
    }

    /// The size of the database.
    pub fn bytes(&self) -> u64 {
        self.tree.bytes()
    }

    /// Writes the database in small pieces. The caller adds the SHA-256.
    pub fn write(mut self, out: &mut dyn Write) -> Result<(), Error> {
        let written = self.pass(out, true)?;
        assert_eq!(written, self.tree, "both passes see the same records");
        Ok(())
    }

    fn pass(&mut self, out: &mut dyn Write, with_values: bool) -> Result<Tree, Error> {
        let mut writer = Writer::begin(out, self.tree)?;
        for (name, mut records) in small_buckets(&self.extras) {
            records.sort_unstable();
            for (key, value) in records {
                writer.put(&key, &value)?;
            }
            if name == schema::KEY {
                self.write_changes(&mut writer, with_values)?;
            }
            writer.end_bucket(name)?;
        }
        Ok(writer.finish()?)
    }

    fn write_changes(&mut self, writer: &mut Writer<'_>, with_values: bool) -> Result<(), Error> {
        let mut stored_key = Vec::new();
        let mut record = Vec::new();
        self.sorter.each(|(revision, sub), item| {
            self.contents.renew();
            let (&kind, payload) = item.split_first().expect("an item begins with its kind");
            let place = Place {
                revision,
                sub,
                is_deletion: kind == DELETION,
            };
            place.encode_into(&mut stored_key);
            if kind != LARGE_PUT {
                return Ok(writer.put(&stored_key, payload)?);
            }
            let (record_bytes, key) = payload.split_first_chunk().expect("a length comes first");
            if with_values {
                let kv = self.contents.record(key, revision)?;
                record = schema::record(EventKind::Put, kv).encode_to_vec();
            }
            record.resize(usize::from_le_bytes(*record_bytes), 0);
            Ok(writer.put(&stored_key, &record)?)
        })
    }
}

fn sort(version: Version, sorter: &mut Sorter) -> io::Result<()> {
    let (place, record) = (Place::of(&version), schema::record(version.kind, version.kv));
    let bytes = record.encoded_len();
    sorter.push((place.revision, place.sub), |item| {
        if place.is_deletion || bytes <= SMALL_BYTES {
            item.push(if place.is_deletion { DELETION } else { SMALL_PUT });
            record.encode_raw(item);
        } else {
            item.push(LARGE_PUT);
            item.extend_from_slice(&bytes.to_le_bytes());
            item.extend_from_slice(&record.key);
        }
    })
}

type Records = Vec<(Vec<u8>, Vec<u8>)>;

/// All buckets in order, with the records of all but `key`. Members and versions are left out: a restore sets the members, and
/// every etcd starts without a version.
fn small_buckets(extras: &Extras) -> [(&'static [u8], Records); 10] {
    let accounts = &extras.accounts;
    let alarms = extras.alarms.iter().map(|(alarm, member_id)| {
        let alarm = AlarmMember {
            member_id: *member_id,
            alarm: schema::stored_alarm(*alarm).into(),
        };
        (alarm.encode_to_vec(), Vec::new())
    });
    let auth = vec![
        (schema::AUTH_ENABLED.into(), vec![u8::from(accounts.is_enabled)]),
        (
            schema::AUTH_REVISION.into(),
            accounts.revision.to_be_bytes().into(),
        ),
    ];
    let roles = accounts.roles.iter().map(|(name, permissions)| {
        let role = schema::Role {
            name: name.clone().into(),
            permissions: permissions.iter().map(schema::stored_permission).collect(),
        };
        (name.clone().into(), role.encode_to_vec())
    });
    let users = accounts.users.iter().map(|account| {
        let user = schema::User {
            name: account.name.clone().into(),
            password: account.password.clone().unwrap_or_default().0.into(),
            roles: account.roles.iter().cloned().map(String::into_bytes).collect(),
            options: Some(UserAddOptions {
                no_password: account.password.is_none(),
            }),
        };
        (account.name.clone().into(), user.encode_to_vec())
    });
    // Without lease checkpoints, etcd would renew a lease to its stored remainder for ever.
    let leases = extras.leases.iter().map(|lease| {
        let lease = schema::Lease {
            id: lease.id,
            ttl: lease.ttl_s,
            remaining_ttl: 0,
        };
        (lease.id.to_be_bytes().into(), lease.encode_to_vec())
    });
    let marks = [schema::FINISHED_COMPACTION, schema::SCHEDULED_COMPACTION].into_iter();
    let marks = marks.filter(|_| extras.compacted > 0);
    let marks = marks.map(|name| (name.into(), Place::first_of(extras.compacted).encode()));
    [
        (schema::ALARM, alarms.collect()),
        (schema::AUTH, auth),
        (schema::ROLES, roles.collect()),
        (schema::USERS, users.collect()),
        (schema::CLUSTER, Vec::new()),
        (schema::KEY, Vec::new()),
        (schema::LEASE, leases.collect()),
        (schema::MEMBERS, Vec::new()),
        (schema::MEMBERS_REMOVED, Vec::new()),
        (schema::META, marks.collect()),
    ]
}
