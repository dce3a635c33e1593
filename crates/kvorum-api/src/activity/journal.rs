//! The recent past of a member: samples, events, and the end of its log.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use kvorum_model::{Alarm, LogEntry};
use kvorum_proto::kvorum::v1 as pb;
use kvorum_proto::kvorum::v1::event::Kind;
use kvorum_raft::{EntryKind, Persist};
use kvorum_replica::ReplicaStatus;

use super::durations::Durations;
use super::now_ms;
use crate::names::alarm_name;

const SAMPLES_MAX: usize = 360;
const EVENTS_MAX: usize = 200;
const ENTRIES_MAX: usize = 32;
/// The samples whose fsync times a report covers, beside the open one.
const FSYNC_SAMPLES: usize = 6;
/// Fewer fsyncs tell nothing about a disk.
const FSYNCS_MIN: u64 = 5;
/// The store's size rises and falls with its compactions, so its growth needs this many samples.
const GROWTH_SAMPLES_MIN: usize = 60;

/// Index, term, kind and size of a log entry.
type Entry = (u64, u64, &'static str, usize);

#[derive(Debug, Default)]
pub(super) struct Journal {
    samples: VecDeque<pb::Sample>,
    events: VecDeque<pb::Event>,
    entries: VecDeque<Entry>,
    fsyncs: Durations,
    earlier_fsyncs: VecDeque<Durations>,
    /// The term and the leader, the alarms, and the peers without contact, as of the last status.
    leader: Option<(u64, u64)>,
    alarms: BTreeSet<Alarm>,
    lost: BTreeSet<u64>,
    vote: (u64, u64),
}

fn push<T>(ring: &mut VecDeque<T>, len_max: usize, item: T) {
    if ring.len() == len_max {
        ring.pop_front();
    }
    ring.push_back(item);
}

impl Journal {
    pub fn new(now_ms: u64) -> Journal {
        let mut journal = Journal::default();
        journal.add_event(now_ms, Kind::Started, (0, 0), "");
        journal
    }

    fn add_event(&mut self, time_ms: u64, kind: Kind, (term, member_id): (u64, u64), detail: &str) {
        let event = pb::Event {
            time_ms,
            kind: kind.into(),
            term,
            member_id,
            detail: detail.to_owned(),
        };
        push(&mut self.events, EVENTS_MAX, event);
    }

    pub fn note_status(&mut self, status: &ReplicaStatus, now_ms: u64) {
        let leader = (status.leader != 0).then_some((status.term, status.leader));
        match (std::mem::replace(&mut self.leader, leader), leader) {
            (Some(lost), None) => self.add_event(now_ms, Kind::LeaderLost, lost, ""),
            (before, Some(new)) if before != leader => self.add_event(now_ms, Kind::LeaderElected, new, ""),
            _ => {}
        }
        for alarm in [Alarm::NoSpace, Alarm::Corrupt] {
            let kind = match status.cluster.has_alarm(alarm) {
                true => self.alarms.insert(alarm).then_some(Kind::AlarmRaised),
                false => self.alarms.remove(&alarm).then_some(Kind::AlarmCleared),
            };
            if let Some(kind) = kind {
                self.add_event(now_ms, kind, (status.term, 0), alarm_name(alarm));
            }
        }
        self.lost
            .retain(|id| status.peers.iter().any(|peer| peer.id == *id));
        // A new leader has not heard of anybody yet.
        for peer in status.peers.iter().filter(|peer| peer.last_contact_ago.is_some()) {
            let kind = match peer.active {
                true => self.lost.remove(&peer.id).then_some(Kind::ContactRegained),
                false => self.lost.insert(peer.id).then_some(Kind::ContactLost),
            };
            if let Some(kind) = kind {
                self.add_event(now_ms, kind, (status.term, peer.id), "");
            }
        }
    }

    pub fn note_persist(&mut self, persist: &Persist) {
        let vote = persist.hard_state.map(|state| (state.term, state.vote));
        if let Some(vote) = vote.filter(|vote| vote.1 != 0 && *vote != self.vote) {
            self.vote = vote;
            self.add_event(now_ms(), Kind::Voted, vote, "");
        }
        if persist.snapshot.is_some() {
            self.entries.clear();
        }
        if let Some(from) = persist.truncate_from {
            self.entries.retain(|(index, ..)| *index < from);
        }
        for entry in &persist.entries[persist.entries.len().saturating_sub(ENTRIES_MAX)..] {
            let kind = match entry.kind {
                EntryKind::Command => LogEntry::peek_kind(&entry.data),
                EntryKind::Config => "membership",
                EntryKind::Noop => "new leader",
            };
            push(
                &mut self.entries,
                ENTRIES_MAX,
                (entry.index, entry.term, kind, entry.data.len()),
            );
        }
    }

    pub fn note_fsync(&mut self, took: Duration) {
        self.fsyncs.add(took, 1);
    }

    /// Completes a sample with the fsync times since the last one.
    pub fn add_sample(&mut self, mut sample: pb::Sample) {
        sample.fsync_p99_us = self.fsyncs.quantile_us(0.99);
        push(
            &mut self.earlier_fsyncs,
            FSYNC_SAMPLES,
            std::mem::take(&mut self.fsyncs),
        );
        // The wall clock may have been set back.
        self.samples.retain(|older| older.time_ms < sample.time_ms);
        push(&mut self.samples, SAMPLES_MAX, sample);
    }

    /// The journal's part of a report.
    pub fn report(&self, request: &pb::CheckupRequest) -> pb::MemberReport {
        let fsyncs = self
            .earlier_fsyncs
            .iter()
            .fold(self.fsyncs.clone(), Durations::merge);
        let fsyncs = Some(fsyncs)
            .filter(|fsyncs| fsyncs.count() >= FSYNCS_MIN)
            .unwrap_or_default();
        let is_wanted = |sample: &&pb::Sample| (1..sample.time_ms).contains(&request.samples_after_ms);
        let entry = |&(index, term, kind, bytes): &Entry| pb::LogEntry {
            index,
            term,
            kind: kind.to_owned(),
            bytes: bytes as u64,
        };
        pb::MemberReport {
            fsync_p50_us: fsyncs.quantile_us(0.5),
            fsync_p99_us: fsyncs.quantile_us(0.99),
            growth_bytes_per_hour: self.growth_bytes_per_hour(),
            samples: self.samples.iter().filter(is_wanted).copied().collect(),
            events: self
                .events
                .iter()
                .filter(|_| request.with_events)
                .cloned()
                .collect(),
            log: self
                .entries
                .iter()
                .filter(|_| request.with_log)
                .map(entry)
                .collect(),
            ..pb::MemberReport::default()
        }
    }

    /// Compares the smallest size in the older half of the samples with that in the newer half.
    fn growth_bytes_per_hour(&self) -> i64 {
        if self.samples.len() < GROWTH_SAMPLES_MIN {
            return 0;
        }
        let half = self.samples.len() / 2;
        let least = |from: usize| {
            let sizes = self
                .samples
                .range(from..from + half)
                .map(|sample| sample.db_bytes);
            sizes.min().unwrap_or(0) as i64
        };
        (least(half) - least(0)) * SAMPLES_MAX as i64 / half as i64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn journal(samples: u64, db_bytes: impl Fn(u64) -> u64) -> pb::MemberReport {
        let mut journal = Journal::new(0);
        for number in 1..=samples {
            journal.add_sample(pb::Sample {
                time_ms: number * 10_000,
                db_bytes: db_bytes(number),
                ..pb::Sample::default()
            });
        }
        journal.report(&pb::CheckupRequest {
            samples_after_ms: 1,
            ..pb::CheckupRequest::default()
        })
    }

    #[test]
    fn growth_ignores_a_size_that_rises_and_falls() {
        assert_eq!(journal(59, |number| number * 1000).growth_bytes_per_hour, 0);
        assert_eq!(journal(60, |number| number * 1000).growth_bytes_per_hour, 360_000);
        assert_eq!(journal(200, |number| number % 20 * 1000).growth_bytes_per_hour, 0);
    }

    #[test]
    fn samples_cover_one_hour() {
        let samples = journal(1000, |_| 0).samples;
        assert_eq!((samples.len(), samples[0].time_ms), (360, 6_410_000));
    }
}
