//! `undo --from`: the old keys come from a backup or a snapshot, so this command makes the plan and the writes that a member makes otherwise.
//!
//! Reading the backup takes long, and the cluster may compact the plan's revision meanwhile. The plan then reads the present
//! keys, and the backup tells which of them have changed since that revision. The writes need no history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use kvorum_api::versions::with_author;
use kvorum_backup::Archive;
use kvorum_cli::failure::Failure;
use kvorum_cli::progress;
use kvorum_cli::scratch::Scratch;
use kvorum_client::proto::etcd::compare::{CompareTarget, TargetUnion};
use kvorum_client::proto::etcd::request_op::Request;
use kvorum_client::proto::etcd::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use kvorum_client::proto::mvcc::KeyValue;
use kvorum_client::proto::v1::undo_step::Verdict;
use kvorum_client::proto::v1::{Difference, PermitsRequest, UndoRequest, UndoResponse, UndoStep, Version};
use kvorum_client::{Client, Code, Error};
use kvorum_lifecycle::restore::{Past, SavedHistory};
use kvorum_model::KeyRange;
use kvorum_options::backup::BackupMoment;

use super::{UndoArgs, saved};
use crate::commands::backup::{self, failure};
use crate::inspect::words::existing;
use crate::range::count;

const PAGE_KEYS: usize = 256;
const PAGE_BYTES: usize = 4 << 20;
/// A range has no limit in bytes, so it must be short enough for the largest values.
const READ_KEYS: i64 = 32;
const WRITES_AT_ONCE: usize = 64;
/// How long the backup may take to reach the plan's revision.
const CATCH_UP: Duration = Duration::from_secs(6);

pub(super) struct Backed {
    client: Client,
    /// The parts of the prefix that the user may read, in order.
    parts: Vec<KeyRange>,
    is_restricted: bool,
    may_write_all: bool,
    include_leased: bool,
    /// Whether `--until` names a moment in the source. With `now`, the mistake also includes changes that the backup still lacks.
    has_end: bool,
    pub(super) past: Past,
    /// Holds the files of `past`.
    _scratch: Scratch,
    /// The cluster's revision that the plan compares with.
    pub(super) revision: i64,
    is_compacted: bool,
    /// Whether the revision is that of an earlier command.
    is_resumed: bool,
    /// The keys of the plan, each with its revision, or 0 if it did not exist. `None` if it had changed again already.
    planned: BTreeMap<Bytes, Option<i64>>,
}

/// One key in the backup and in the cluster.
#[derive(Default)]
struct Sides {
    before: Option<KeyValue>,
    now: Option<KeyValue>,
}

impl Sides {
    fn mod_revision(&self) -> i64 {
        self.now.as_ref().map_or(0, |kv| kv.mod_revision)
    }
}

/// The keys of one page that the mistake has changed, and whose sides still differ.
struct Differing {
    keys: BTreeMap<Bytes, Sides>,
    /// Empty after the last page.
    next: Bytes,
}

impl Backed {
    pub(super) async fn open(
        client: Client,
        args: &UndoArgs,
        location: &str,
        prefix: &Bytes,
    ) -> Result<Backed, Failure> {
        let range = match args.exact {
            true => KeyRange::point(prefix.clone()),
            false => KeyRange::prefix(prefix),
        };
        // This also finds out early whether the user may read the keys.
        let readable = count(&client, &range_request(&range, 0, 0)).await?;
        let caller = client.inspect().permits(PermitsRequest::default()).await?;
        let newest = readable.revision;
        let revision = args.plan_rev.unwrap_or(newest);
        if revision > newest {
            return Err(Failure::error(format!(
                "revision {revision} is in the future: the newest is {newest}"
            )));
        }
        let scratch = Scratch::within(&std::env::temp_dir())?;
        let past = if saved::is_snapshot(location) {
            let snapshot = saved::open_own(&client, args, location, revision, &scratch).await?;
            past_in_snapshot(snapshot, args, &range)?
        } else {
            let archive = open_own(&client, args, location).await?;
            wait_for_backup(&client, revision).await;
            past_in_backup(&archive, args, &range, revision, &scratch)?
        };
        backup::print_warnings(&past.warnings);
        if revision < past.moment.revision
            || past
                .until
                .is_some_and(|until| until.revision <= past.moment.revision)
        {
            return Err(Failure::usage(format!(
                "--until and --plan-rev must be after --since, {}",
                backup::point_text(&past.moment)
            )));
        }
        Ok(Backed {
            client,
            is_restricted: readable.parts.is_some(),
            may_write_all: caller.is_admin || !caller.is_auth_enabled,
            parts: match readable.parts {
                Some(parts) => parts
                    .into_iter()
                    .map(|(key, end)| KeyRange { key, end })
                    .collect(),
                None => vec![range],
            },
            include_leased: args.include_leased,
            has_end: backup::moment_of(args.until) != BackupMoment::Newest,
            past,
            _scratch: scratch,
            revision,
            is_compacted: false,
            is_resumed: args.plan_rev.is_some(),
            planned: BTreeMap::new(),
        })
    }

    /// Compares the backup with the cluster at `revision`, from `start` on. `None` if that revision is compacted.
    async fn differing(&self, start: &Bytes, revision: i64) -> Result<Option<Differing>, Failure> {
        let part = self
            .parts
            .iter()
            .rposition(|part| part.key <= *start)
            .unwrap_or(0);
        let mut range = self.parts[part].clone();
        range.key = range.key.max(start.clone());
        let old = self.past.page(&range, PAGE_KEYS).map_err(failure)?;
        let mut next = old.next;
        range.end = next.clone().unwrap_or(range.end);
        let mut keys = BTreeMap::<Bytes, Sides>::new();
        let mut bytes = 0;
        loop {
            let live = match self
                .client
                .range(range_request(&range, revision, READ_KEYS))
                .await
            {
                Err(Error::Rejected {
                    code: Code::OutOfRange,
                    ..
                }) if revision > 0 => return Ok(None),
                live => live?,
            };
            for kv in live.kvs {
                let key = kv.key.clone();
                range.key = [&key[..], &[0]].concat().into();
                bytes += kv.value.len();
                keys.entry(key).or_default().now = Some(kv);
            }
            if !live.more {
                break;
            }
            if keys.len() >= PAGE_KEYS || bytes >= PAGE_BYTES {
                next = Some(range.key);
                break;
            }
        }
        for kv in old.kvs {
            let key = kv.key.clone();
            keys.entry(key).or_default().before = Some(kv.into());
        }
        // Both sides are known up to `next`.
        keys.retain(|key, sides| {
            next.as_ref().is_none_or(|next| key < next) && !is_same(sides.before.as_ref(), sides.now.as_ref())
        });
        let mut changed = BTreeMap::new();
        for (key, sides) in keys {
            if self.is_part_of_mistake(&key, sides.before.as_ref())? {
                changed.insert(key, sides);
            }
        }
        let next_part = self.parts.get(part + 1).map(|part| part.key.clone());
        Ok(Some(Differing {
            keys: changed,
            next: next.or(next_part).unwrap_or_default(),
        }))
    }

    /// As in a member's plan, a key that is the same at both ends of the mistake is left alone, whatever happened to it later.
    fn is_part_of_mistake(&self, key: &Bytes, before: Option<&KeyValue>) -> Result<bool, Failure> {
        if !self.has_end {
            return Ok(true);
        }
        let ended = self.past.record_at_until(key).map_err(failure)?;
        Ok(!is_same(before, ended.map(KeyValue::from).as_ref()))
    }

    async fn differing_now(&self, start: &Bytes) -> Result<Differing, Failure> {
        Ok(self
            .differing(start, 0)
            .await?
            .expect("the newest revision is never compacted"))
    }

    /// The revision of a key's last change after the moment, as far as the backup goes.
    pub(super) fn last_change(&self, key: &[u8]) -> Result<Option<i64>, Failure> {
        let (fate, _) = self.past.fate(key).map_err(failure)?;
        Ok((fate.changes > 0).then_some(fate.last))
    }

    /// Whether the backup has all changes up to the plan's revision.
    fn is_caught_up(&self) -> bool {
        self.past.end.revision >= self.revision
    }

    /// The page of the plan that begins at `request.start`.
    pub(super) async fn plan(&mut self, request: &UndoRequest) -> Result<UndoResponse, Failure> {
        if !self.is_compacted {
            if let Some(page) = self.differing(&request.start, self.revision).await? {
                for (key, sides) in &page.keys {
                    self.remember(key, Some(sides.mod_revision()));
                }
                return self.steps(page, request.force).await;
            }
            self.is_compacted = true;
            self.check_compacted()?;
        }
        let page = self.differing_now(&request.start).await?;
        for (key, sides) in &page.keys {
            let then = self.past.fate(key).map_err(failure)?.1.map(KeyValue::from);
            if self.is_caught_up() && is_same(sides.before.as_ref(), then.as_ref()) {
                continue;
            }
            let has_changed = match &sides.now {
                Some(now) => now.mod_revision > self.revision,
                None => self.is_caught_up() && then.is_some(),
            };
            self.remember(key, (!has_changed).then(|| sides.mod_revision()));
        }
        self.steps(page, request.force).await
    }

    /// A deleted key has no revision. Without history and backup, the time of its deletion is not known.
    fn check_compacted(&self) -> Result<(), Failure> {
        if self.is_caught_up() {
            return Ok(());
        }
        let why = format!(
            "revision {} is compacted, and the changes in the backup end at revision {}",
            self.revision, self.past.end.revision
        );
        if self.is_resumed {
            return Err(Failure::error(format!(
                "{why}; make a new plan without --plan-rev"
            )));
        }
        eprintln!("warning: {why}, so the plan also has keys that were deleted since this command began");
        Ok(())
    }

    fn remember(&mut self, key: &[u8], mod_revision: Option<i64>) {
        // A copy, because the key shares its memory with the values of its page.
        self.planned.insert(Bytes::copy_from_slice(key), mod_revision);
    }

    /// Gives a verdict to each key of a page that is in the plan.
    async fn steps(&self, page: Differing, force: bool) -> Result<UndoResponse, Failure> {
        let mut steps = Vec::new();
        let mut leases = BTreeMap::new();
        let forbidden = self.forbidden(&page).await?;
        for (key, sides) in page.keys {
            let Some(planned) = self.planned.get(&key) else {
                continue;
            };
            let has_changed = *planned != Some(sides.mod_revision());
            let Sides { before, now } = sides;
            let lease = before.as_ref().map_or(0, |kv| kv.lease);
            if lease != 0 && !leases.contains_key(&lease) {
                leases.insert(
                    lease,
                    self.client.lease_time_to_live(lease, false).await?.ttl >= 0,
                );
            }
            let is_leased = now.as_ref().is_some_and(|kv| kv.lease != 0);
            let verdict = match leases.get(&lease) {
                _ if forbidden.contains(&key) => Verdict::NotPermitted,
                _ if has_changed => Verdict::ChangedMeanwhile,
                Some(false) => Verdict::LeaseEnded,
                // As in a member's plan, the lease in `after` is the reason.
                _ if is_leased && !self.include_leased => Verdict::Unspecified,
                _ if force => Verdict::Revert,
                _ => self.verdict(&key, now.as_ref())?,
            };
            let before = before.map(version);
            let after = self.present_version(&key, now)?;
            steps.push(UndoStep {
                difference: Some(Difference { key, before, after }),
                verdict: verdict.into(),
            });
        }
        Ok(UndoResponse {
            steps,
            next: page.next,
            is_restricted: self.is_restricted,
            ..UndoResponse::default()
        })
    }

    /// The keys of a page that the user may not write.
    async fn forbidden(&self, page: &Differing) -> Result<BTreeSet<Bytes>, Error> {
        if self.may_write_all {
            return Ok(BTreeSet::new());
        }
        let answers = stream::iter(page.keys.keys()).map(|key| async move {
            let request = PermitsRequest {
                key: key.clone(),
                ..PermitsRequest::default()
            };
            let permits = self.client.inspect().permits(request).await?;
            Ok::<_, Error>(permits.write_by.is_empty().then(|| key.clone()))
        });
        let forbidden: Vec<Option<Bytes>> = answers.buffered(WRITES_AT_ONCE).try_collect().await?;
        Ok(forbidden.into_iter().flatten().collect())
    }

    /// A key's state in the cluster, with its author if the backup has the change that led to it.
    fn present_version(&self, key: &[u8], now: Option<KeyValue>) -> Result<Option<Version>, Failure> {
        let Some(author) = self.past.last_author(key) else {
            return Ok(now.map(version));
        };
        let (fate, seen) = self.past.fate(key).map_err(failure)?;
        let known = match now {
            Some(now) if now.mod_revision == fate.last => version(now),
            None if seen.is_none() && self.is_caught_up() => Version {
                revision: fate.last,
                deleted: true,
                ..Version::default()
            },
            later => return Ok(later.map(version)),
        };
        Ok(Some(with_author(known, Some(author))))
    }

    fn verdict(&self, key: &[u8], now: Option<&KeyValue>) -> Result<Verdict, Failure> {
        let (fate, seen) = self.past.fate(key).map_err(failure)?;
        // The changes after the backup's end, at least.
        let later = match (seen, now) {
            (Some(seen), Some(now)) if seen.create_revision == now.create_revision => {
                now.version - seen.version
            }
            (seen, now) => i64::from(seen.is_some()) + now.map_or(0, |now| now.version),
        };
        Ok(match self.past.until {
            Some(until) if later > 0 || fate.last > until.revision => Verdict::ChangedAfterUntil,
            None if i64::from(fate.changes) + later > 1 => Verdict::ChangedMoreThanOnce,
            _ => Verdict::Revert,
        })
    }

    /// Carries out a page of the plan. Keys that have the wanted state by now are left out.
    pub(super) async fn undo(&self, request: &UndoRequest) -> Result<UndoResponse, Failure> {
        let page = self.differing_now(&request.start).await?;
        let mut page = self.steps(page, request.force).await?;
        let writes = stream::iter(page.steps).map(|step| self.revert(step));
        let done: Vec<Option<UndoStep>> = writes.buffered(WRITES_AT_ONCE).try_collect().await?;
        page.steps = done.into_iter().flatten().collect();
        Ok(page)
    }

    async fn revert(&self, mut step: UndoStep) -> Result<Option<UndoStep>, Error> {
        let Some(Difference { key, before, after }) = step
            .difference
            .clone()
            .filter(|_| step.verdict() == Verdict::Revert)
        else {
            return Ok(Some(step));
        };
        let wanted = before.map(|Version { value, lease, .. }| KeyValue {
            value,
            lease,
            ..KeyValue::default()
        });
        let request = match wanted.clone() {
            Some(KeyValue { value, lease, .. }) => Request::RequestPut(PutRequest {
                key: key.clone(),
                value,
                lease,
                ..PutRequest::default()
            }),
            None => Request::RequestDeleteRange(DeleteRangeRequest {
                key: key.clone(),
                ..DeleteRangeRequest::default()
            }),
        };
        let unchanged = Compare {
            key: key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(
                existing(&after).map_or(0, |after| after.revision),
            )),
            ..Compare::default()
        };
        let txn = TxnRequest {
            compare: vec![unchanged],
            success: vec![RequestOp {
                request: Some(request),
            }],
            failure: Vec::new(),
        };
        step.set_verdict(match self.client.inspect().revert(txn).await {
            Ok(done) if done.succeeded => Verdict::Revert,
            Ok(_) if is_same(wanted.as_ref(), self.client.get(key).await?.as_ref()) => return Ok(None),
            Ok(_) => Verdict::ChangedMeanwhile,
            Err(Error::Rejected {
                code: Code::NotFound, ..
            }) => Verdict::LeaseEnded,
            Err(Error::Rejected {
                code: Code::PermissionDenied,
                ..
            }) => Verdict::NotPermitted,
            Err(error) => return Err(error),
        });
        Ok(Some(step))
    }
}

fn past_in_backup(
    archive: &Archive,
    args: &UndoArgs,
    range: &KeyRange,
    revision: i64,
    scratch: &Scratch,
) -> Result<Past, Failure> {
    let find = |flag, moment| backup::find_within(archive, moment).map_err(|failure| failure.context(flag));
    let since = find("--since", args.since)?;
    let until = args.until.map(|until| find("--until", until)).transpose()?;
    progress::shown(|progress| since.past(range, (until.as_ref(), revision), scratch.path(), progress))
        .map_err(failure)
}

fn past_in_snapshot(snapshot: SavedHistory, args: &UndoArgs, range: &KeyRange) -> Result<Past, Failure> {
    let since = saved::find(&snapshot, "--since", args.since)?;
    let until = args.until.map(|until| saved::find(&snapshot, "--until", until));
    snapshot
        .into_past(range, since, until.transpose()?)
        .map_err(failure)
}

/// Opens a backup, and fails unless it is this cluster's.
pub(super) async fn open_own(client: &Client, args: &UndoArgs, location: &str) -> Result<Archive, Failure> {
    let archive = args.key.open(location)?;
    let uuid: String = client
        .status()
        .await?
        .cluster_uuid
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    if uuid != archive.cluster() {
        return Err(Failure::error(format!(
            "{location} holds the backup of another cluster, or of this one before a restore; restore it beside this \
             cluster, and copy the keys with `kvorum export --endpoints RESTORED` and `kvorum import`"
        )));
    }
    Ok(archive)
}

/// Gives the backup a moment to reach `revision`. One that stays behind serves too, with less knowledge of the last changes.
pub(super) async fn wait_for_backup(client: &Client, revision: i64) {
    let _ = tokio::time::timeout(CATCH_UP, backup_reaches(client, revision)).await;
}

/// Waits while the cluster's backup works, and is on its way to `revision`.
async fn backup_reaches(client: &Client, revision: i64) {
    while let Ok(status) = client.inspect().backup().await
        && status.error.is_empty()
        && (1..revision).contains(&status.revision)
    {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn range_request(range: &KeyRange, revision: i64, limit: i64) -> RangeRequest {
    RangeRequest {
        key: range.key.clone(),
        range_end: range.end.clone(),
        revision,
        limit,
        ..RangeRequest::default()
    }
}

fn is_same(one: Option<&KeyValue>, other: Option<&KeyValue>) -> bool {
    one.map(|kv| (&kv.value, kv.lease)) == other.map(|kv| (&kv.value, kv.lease))
}

fn version(kv: KeyValue) -> Version {
    Version {
        value_bytes: kv.value.len() as u64,
        value: kv.value,
        revision: kv.mod_revision,
        create_revision: kv.create_revision,
        version: kv.version,
        lease: kv.lease,
        ..Version::default()
    }
}
