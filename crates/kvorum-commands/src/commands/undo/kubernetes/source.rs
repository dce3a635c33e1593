//! Reads the lives of objects from the cluster's history, or from the backup or snapshot in `--from`.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use kvorum_cli::failure::Failure;
use kvorum_cli::moment::Moment;
use kvorum_cli::progress;
use kvorum_cli::scratch::Scratch;
use kvorum_client::proto::etcd::RangeRequest;
use kvorum_client::proto::v1::{ChangesRequest, MomentRequest, Version};
use kvorum_client::{Client, Error, ErrorKind};
use kvorum_lifecycle::restore::{ChangeLog, ChangeQuery};
use kvorum_options::backup::BackupMoment;

use super::keys::Namespace;
use super::lives::Lives;
use super::{READS_AT_ONCE, object};
use crate::commands::backup::{self, failure};
use crate::commands::undo::{UndoArgs, backed, resolve, saved};
use crate::inspect::words::below;

/// The most that the server allows.
const PAGE_CHANGES: u32 = 10_000;

struct LifeReader<'a> {
    client: &'a Client,
    prefix: Bytes,
    /// Selects the keys below the prefix.
    selects: &'a dyn Fn(&[u8]) -> bool,
    namespace_key: Bytes,
}

pub async fn read_namespace(
    client: &Client,
    args: &UndoArgs,
    namespace: &Namespace,
) -> Result<Lives, Failure> {
    let reader = LifeReader {
        client,
        prefix: namespace.prefix.clone(),
        selects: &|key| namespace.path_of(key).is_some(),
        namespace_key: namespace.key(),
    };
    if let Some(location) = &args.from {
        return reader.read_from(args, location, args.since).await;
    }

    let (span, _) = resolve(&client.inspect(), args, namespace.prefix.clone()).await?;
    // A user who may read only some of the keys would restore a part of the namespace, and not notice.
    let probe = ChangesRequest {
        prefix: span.prefix.clone(),
        after: span.revision,
        limit: 1,
        ..ChangesRequest::default()
    };
    if client.inspect().changes(probe).await?.is_restricted {
        let failure = Failure::error(format!(
            "you may read only some of the keys {}",
            below(&span.prefix)
        ));
        return Err(failure.advise("use the API server's user, or an administrator"));
    }

    let mut lives = reader.read_history(span.to, span.revision).await?;
    if span.until > 0 {
        lives.until = span.until;
    }
    Ok(lives)
}

/// Reads the changes of one key after the revision `since`.
pub async fn read_key(
    client: &Client,
    args: &UndoArgs,
    key: &Bytes,
    since: i64,
    last: i64,
) -> Result<Lives, Failure> {
    let reader = LifeReader {
        client,
        prefix: key.clone(),
        selects: &|other| other == &key[..],
        namespace_key: Bytes::new(),
    };
    match &args.from {
        Some(location) => reader.read_from(args, location, Moment::Revision(since)).await,
        None => reader.read_history(since, last).await,
    }
}

impl LifeReader<'_> {
    async fn read_history(&self, since: i64, last: i64) -> Result<Lives, Failure> {
        let mut lives = Lives::new(self.namespace_key.clone(), since);
        (lives.until, lives.last) = (last, last);
        match self.add_history(&mut lives).await {
            Ok(()) => Ok(lives),
            Err(error) if error.kind() == ErrorKind::Compacted => Err(Failure::from(error)
                .advise("give a later --since, or a backup or snapshot with --from LOCATION")),
            Err(error) => Err(error.into()),
        }
    }

    /// Most changes belong to other namespaces, so the pages have no values, and those that matter are read separately.
    async fn add_history(&self, lives: &mut Lives) -> Result<(), Error> {
        let mut request = ChangesRequest {
            prefix: self.prefix.clone(),
            after: lives.since,
            revision: lives.last,
            limit: PAGE_CHANGES,
            ..ChangesRequest::default()
        };
        loop {
            let page = self.client.inspect().changes(request.clone()).await?;
            let mut versions = Vec::new();
            let mut new_keys = BTreeSet::new();
            for change in page
                .changes
                .into_iter()
                .filter(|change| (self.selects)(&change.key))
            {
                if lives.of(&change.key).is_empty() && new_keys.insert(change.key.clone()) {
                    versions.push(Version {
                        key: change.key.clone(),
                        revision: lives.since,
                        ..Version::default()
                    });
                }
                versions.push(change);
            }

            let reads = stream::iter(versions).map(|version| self.with_value(version));
            let mut reads = reads.buffered(READS_AT_ONCE);
            while let Some(version) = reads.try_next().await? {
                lives.add(&version);
            }
            if page.next.is_empty() {
                return Ok(());
            }
            request.start = page.next;
        }
    }

    async fn with_value(&self, mut version: Version) -> Result<Version, Error> {
        if !version.deleted {
            let request = RangeRequest {
                key: version.key.clone(),
                revision: version.revision,
                ..RangeRequest::default()
            };
            match self.client.range(request).await?.kvs.pop() {
                Some(record) => version.value = record.value,
                None => version.deleted = true,
            }
        }
        Ok(version)
    }

    async fn newest_revision(&self) -> Result<i64, Error> {
        Ok(self
            .client
            .inspect()
            .moment(MomentRequest::default())
            .await?
            .revision)
    }

    async fn read_from(&self, args: &UndoArgs, location: &str, since: Moment) -> Result<Lives, Failure> {
        match saved::is_snapshot(location) {
            true => self.read_snapshot(args, location, since).await,
            false => self.read_backup(args, location, since).await,
        }
    }

    async fn read_snapshot(&self, args: &UndoArgs, file: &str, since: Moment) -> Result<Lives, Failure> {
        let newest = self.newest_revision().await?;
        let scratch = Scratch::within(&std::env::temp_dir())?;
        let snapshot = saved::open_own(self.client, args, file, newest, &scratch).await?;
        let since = saved::find(&snapshot, "--since", since)?.revision;

        let mut lives = Lives::new(self.namespace_key.clone(), since);
        let mut add = |version: Version| {
            if (self.selects)(&version.key) {
                lives.add(&version);
            }
        };
        let records = snapshot.for_each_record(&self.prefix, since, |record| {
            add(Version {
                key: record.key,
                value: record.value,
                revision: record.mod_revision,
                ..Version::default()
            });
        });
        records.map_err(failure)?;
        snapshot
            .for_each_change(&self.prefix, since, add)
            .map_err(failure)?;
        self.add_deletions_after(snapshot.end().revision, &mut lives)
            .await?;

        lives.until = match args.until {
            Some(until) if !snapshot.ends_before(backup::moment_of(args.until)) => {
                saved::find(&snapshot, "--until", until)?.revision
            }
            _ => lives.last,
        };
        Ok(lives)
    }

    /// A snapshot may end before the deletion does. The present keys show which objects were deleted afterwards, but not when.
    async fn add_deletions_after(&self, end: i64, lives: &mut Lives) -> Result<(), Error> {
        let keys: Vec<Bytes> = lives.living_keys().cloned().collect();
        let reads = stream::iter(keys.clone()).map(|key| self.client.get(key));
        let present: Vec<_> = reads.buffered(READS_AT_ONCE).try_collect().await?;

        lives.last = end;
        for (key, now) in keys.into_iter().zip(present) {
            if now.is_none_or(|now| now.create_revision > end || object::is_marked(&now.value)) {
                lives.last = end + 1;
                lives.add(&Version {
                    key,
                    revision: end + 1,
                    deleted: true,
                    ..Version::default()
                });
            }
        }
        if lives.last > end {
            eprintln!(
                "warning: the snapshot ends at revision {end}, so the plan lacks later changes, and dates all later deletions to revision {}",
                lives.last
            );
        }
        Ok(())
    }

    async fn read_backup(&self, args: &UndoArgs, location: &str, since: Moment) -> Result<Lives, Failure> {
        let until = backup::moment_of(args.until);
        let archive = backed::open_own(self.client, args, location).await?;
        let newest = self.newest_revision().await?;
        backed::wait_for_backup(self.client, newest).await;
        let since = backup::find_within(&archive, since).map_err(|failure| failure.context("--since"))?;
        let end = backup::find(&archive, None)?;

        let query = ChangeQuery {
            key: self.prefix.clone(),
            is_prefix: true,
            value_bytes_max: usize::MAX,
        };
        let scratch = Scratch::within(&std::env::temp_dir())?;
        let read = progress::shown(|progress| -> Result<_, kvorum_lifecycle::restore::Error> {
            let mut log = ChangeLog::open(query, Some(&since), &end, scratch.path(), progress)?;
            let mut lives = Lives::new(self.namespace_key.clone(), log.first - 1);
            while let Some(page) = log.next_page(progress)? {
                for change in page.iter().filter(|change| (self.selects)(&change.key)) {
                    if lives.of(&change.key).is_empty()
                        && let Some(previous) = log.version_before(change)?
                    {
                        lives.add(&previous);
                    }
                    lives.add(change);
                    if !is_after(change, until) {
                        lives.until = change.revision;
                    }
                }
            }
            lives.last = log.last();
            Ok((lives, log.warnings))
        });

        let (lives, warnings) = read.map_err(failure)?;
        backup::print_warnings(&warnings);
        if lives.last < newest {
            eprintln!(
                "warning: the backup ends at revision {}, and the cluster is at {newest}; the plan lacks later deletions",
                lives.last
            );
        }
        Ok(lives)
    }
}

fn is_after(change: &Version, moment: BackupMoment) -> bool {
    match moment {
        BackupMoment::Revision(revision) => change.revision > revision,
        BackupMoment::Time(time_ms) => change.time_ms > time_ms,
        _ => false,
    }
}
