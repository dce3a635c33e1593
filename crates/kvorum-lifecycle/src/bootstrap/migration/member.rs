//! A member of etcd on its way to kvorum: it takes the steps that [`kvorum_replica::migration`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use kvorum_api::activity::now_ms;
use kvorum_datadir::places::Layout;
use kvorum_datadir::{StartError, others};
use kvorum_model::{MemberRecord, Revision};
use kvorum_options::MemberOptions;
use kvorum_raft::Configuration;
use kvorum_replica::migration::{self, Choice, Evidence, Keys, Rank, Span, Standing, Step};
use kvorum_replica::recovery::forced_term;
use kvorum_runtime::peers::handshake::own_hello;
use tokio::sync::watch;

use super::files::Files;
use super::message::{self, Heritage};
use super::survey::{Round, Survey};
use super::{advice, checks, choosing, new_identity, unswap, unusable};
use crate::bootstrap::context::StartContext;
use crate::bootstrap::restore::state::{State, new_store};

/// Between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(50);
/// Between two lines about the progress of a conversion, and before the first warning of a wait.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);
const WHY: &str = "this member is taking over its data directory from etcd";

/// A member whose etcd directory is open and locked.
pub(crate) struct Migrator<'a> {
    options: &'a MemberOptions,
    files: Files,
    etcd: kvorum_etcd_files::Directory,
    /// The members whose votes etcd would count.
    pub(crate) configuration: Configuration,
    /// The members before and after a pending change.
    pub(crate) members: Vec<MemberRecord>,
    own: Evidence,
    is_forced: bool,
    /// The size of the records in the database; 0 until they are read.
    data_bytes: u64,
    /// When this process has begun to convert the directory.
    converted_at: Option<Instant>,
}

impl<'a> Migrator<'a> {
    pub(super) fn open(options: &'a MemberOptions, choice: Choice) -> Result<Migrator<'a>, StartError> {
        let files = Files::of(options);
        let etcd =
            kvorum_etcd_files::Directory::open_with(&files.snap, &[&files.wal], options.etcd.learners_max);
        let etcd = etcd.map_err(|error| match error {
            kvorum_etcd_files::Error::NoDatabase { is_log_complete } => refusal(
                options,
                format!("{error}; {}", advice::without_database(is_log_complete)),
            ),
            error => refusal(options, error),
        })?;
        let configuration = configuration_of(etcd.committed_members());
        let rank = Rank::new(etcd.last().term, etcd.last().index, etcd.member_id());
        let standing = Standing::new(rank, configuration.is_voter(rank.member), choice);
        let mut own = Evidence::new(standing, &configuration);
        own.latest = configuration_of(etcd.members());
        own.keys = Keys::Unread;
        if let Some(aside) = unswap::later_data(&files.data, rank) {
            own.is_unswapped = true;
            tracing::warn!(
                "etcd's data lacks the writes since an earlier in-place migration; `kvorum unswap` has moved them to {}",
                aside.display()
            );
        }
        // If the alarms are damaged, reading the keys or converting them reports it.
        own.corrupt = etcd.corrupt_members().unwrap_or_default();
        let mut members = etcd.committed_members().clone();
        members.extend(etcd.members().clone());
        let members = members.into_iter().map(|(id, member)| MemberRecord {
            id,
            peer_addresses: addresses_of(&member).collect(),
            name: member.name,
            ..MemberRecord::default()
        });
        let mut migrator = Migrator {
            options,
            files,
            etcd,
            configuration,
            members: members.collect(),
            own,
            is_forced: false,
            data_bytes: 0,
            converted_at: None,
        };
        if choice == Choice::None {
            migrator.check()?;
        }
        Ok(migrator)
    }

    /// Runs before this member answers, so that no other member fences its directory in reliance on this one.
    fn check(&mut self) -> Result<(), StartError> {
        let options = self.options;
        checks::places(&self.files).map_err(|why| refusal(options, why))?;
        self.files
            .remove_conversion()
            .map_err(|error| refusal(options, error))?;
        if checks::space(&self.files, self.etcd.database_bytes()).is_err() {
            // Most of the database may be free pages.
            self.hash_next(&BTreeSet::new(), &watch::channel(false).1)?;
            checks::space(&self.files, self.data_bytes).map_err(|why| refusal(options, why))?;
        }
        Ok(())
    }

    /// The IDs of the cluster and of this member.
    pub(crate) fn ids(&self) -> (u64, u64) {
        (self.etcd.cluster_id(), self.etcd.member_id())
    }

    /// Makes this member the founder of a cluster without the others.
    pub(crate) fn go_alone(&mut self) -> Result<(), StartError> {
        let own = self.own.standing.rank;
        self.own.latest = Configuration::of_voters([own.member]);
        // Its peer address is the one in its flags from now on.
        self.members.clear();
        self.is_forced = true;
        self.convert(&watch::channel(false).1)?;
        self.choose(Choice::Founder(own), &Round::default())
    }

    /// Returns when the founder is known, and stored.
    pub(super) fn agree(&mut self, context: &mut StartContext<'_>) -> Result<(), StartError> {
        let options = self.options;
        let rank = self.own.standing.rank;
        let mut survey = self.survey(context);
        let stopped = context.stopped;
        survey.publish(&self.own, self.data_bytes);
        context.answer_peers(WHY)?;
        let mut reported = String::new();
        let mut since = Instant::now();
        while !matches!(self.own.standing.choice, Choice::Founder(_)) {
            if *stopped.borrow() {
                return Err(StartError::Stopped);
            }
            self.own.is_chosen = choosing::is_chosen(&options.data_dir, rank);
            survey.publish(&self.own, self.data_bytes);
            let round = survey.ask(&self.own).map_err(|why| unusable(options, why))?;
            let step = migration::decide(&self.own, &round.peers, round.meets_etcd);
            context.peer_port.explain(match step {
                Step::WaitForMajority => advice::LACKS_MAJORITY,
                _ => WHY,
            });
            match step {
                // Also after a restart: an interrupted `--force-new-cluster` may have replaced the store.
                Step::Choose(Choice::Supports(chosen) | Choice::Founder(chosen))
                    if chosen == rank && self.converted_at.is_none() =>
                {
                    self.convert(stopped)?;
                    since = Instant::now();
                }
                Step::Choose(Choice::Supports(chosen)) if chosen == rank && self.expects_voter(&round) => {
                    std::thread::sleep(PAUSE)
                }
                Step::Choose(Choice::Founder(founder)) if founder != rank => {
                    self.suit_cluster(founder, &round, context)?;
                    self.choose(Choice::Founder(founder), &round)?;
                }
                Step::Choose(choice) => self.choose(choice, &round)?,
                _ if self.hash_next(&survey.spans, stopped)? => {}
                wait => {
                    if wait == Step::WaitForOperator
                        && self.own.standing.is_voter
                        && self.own.keys != Keys::Damaged
                    {
                        choosing::offer(&options.data_dir, rank).map_err(|error| refusal(options, error))?;
                    }
                    let why = advice::describe(options, wait, &self.own, &round);
                    if why != reported && (round.meets_etcd || since.elapsed() >= REPORT_INTERVAL) {
                        tracing::warn!("{why}");
                        reported = why;
                        since = Instant::now();
                    }
                    std::thread::sleep(PAUSE);
                }
            }
        }
        Ok(())
    }

    /// Puts the root at the top if this member is late, and its cluster can still roll back to a release that needs it there.
    fn suit_cluster(
        &mut self,
        founder: Rank,
        round: &Round,
        context: &StartContext<'_>,
    ) -> Result<(), StartError> {
        let Some(address) = &round.serving else {
            return Ok(());
        };
        let (cluster_id, own) = self.ids();
        let identity = new_identity(self.options, cluster_id, own, founder)?;
        let question = own_hello(&identity, 0, &MemberRecord::default());
        let answer = context.unless_stopped(context.calls.ask(address, question))?;
        // Without an answer, the top is right at any level.
        let level = answer.map_or(0, |hello| hello.feature_level);
        if Layout::of_new_member(self.options, level) == Layout::Top {
            self.files
                .remove_conversion()
                .map_err(|error| refusal(self.options, error))?;
            self.files = Files::in_places(self.files.places.with(Layout::Top));
            checks::places(&self.files).map_err(|why| refusal(self.options, why))?;
        }
        Ok(())
    }

    fn survey(&self, context: &StartContext<'_>) -> Survey {
        let listed = self.etcd.committed_members().iter().chain(self.etcd.members());
        let peers = listed.filter(|(id, _)| **id != self.own.id());
        let mut addresses: BTreeSet<String> = peers.flat_map(|(_, member)| addresses_of(member)).collect();
        if !self.configuration.contains(self.own.id()) {
            // It has not received the list that includes itself.
            addresses.extend(others(self.options));
        }
        let named = self.members.iter().filter(|member| !member.name.is_empty());
        let mut names: BTreeMap<u64, String> = named.map(|member| (member.id, member.name.clone())).collect();
        names.insert(self.own.id(), self.options.name.clone());
        Survey {
            service: context.peer_port.clone(),
            calls: context.calls.clone(),
            runtime: context.runtime.handle().clone(),
            cluster_id: self.etcd.cluster_id(),
            committed: self.etcd.committed(),
            own_addresses: self.listed_addresses(),
            addresses,
            spans: BTreeSet::new(),
            names,
        }
    }

    /// The peer addresses of this member in etcd's list, after and before a pending change.
    fn listed_addresses(&self) -> Vec<String> {
        let lists = [self.etcd.members(), self.etcd.committed_members()];
        let mut own: Vec<_> = lists.iter().filter_map(|list| list.get(&self.own.id())).collect();
        own.dedup_by_key(|member| member.peer_urls.clone());
        own.into_iter().flat_map(addresses_of).collect()
    }

    /// Whether to give an absent voter a moment to start. It may be the only one that can contradict the newest keys of this member.
    fn expects_voter(&self, round: &Round) -> bool {
        let revision = |member: &Evidence| member.keys.span().map(|span| span.revision);
        let find = |id: u64| {
            round
                .peers
                .iter()
                .chain([&self.own])
                .find(|member| member.id() == id)
        };
        let is_current = |id| find(id).is_some_and(|member| revision(member) >= revision(&self.own));
        self.converted_at
            .is_some_and(|at| at.elapsed() < 2 * self.options.raft.election_timeout)
            && self.configuration.voters.iter().any(|id| find(*id).is_none())
            && !self.configuration.has_quorum(is_current)
    }

    /// Computes a hash that is missing for a comparison with one of `spans`. Returns false if none is missing.
    fn hash_next(
        &mut self,
        spans: &BTreeSet<Span>,
        stopped: &watch::Receiver<bool>,
    ) -> Result<bool, StartError> {
        match self.scan_next(spans, &mut progress("hashed", stopped)) {
            Ok(has_scanned) => Ok(has_scanned),
            Err(kvorum_etcd_files::Error::Cancelled) => Err(StartError::Stopped),
            Err(kvorum_etcd_files::Error::Damaged(why))
                if self.configuration.voters.iter().any(|id| *id != self.own.id()) =>
            {
                tracing::warn!("this member needs the data of the others: {why}");
                self.own.keys = Keys::Damaged;
                Ok(true)
            }
            Err(error) => Err(refusal(self.options, error)),
        }
    }

    fn scan_next(
        &mut self,
        spans: &BTreeSet<Span>,
        progress: kvorum_etcd_files::Progress<'_>,
    ) -> Result<bool, kvorum_etcd_files::Error> {
        match &mut self.own.keys {
            Keys::Unread => {
                let compacted = self.etcd.compacted()?;
                let scan = self.etcd.scan(compacted, Revision::MAX, progress)?;
                let span = Span::new(compacted, scan.revision);
                self.data_bytes = scan.bytes;
                self.own.keys = Keys::Read {
                    applied: self.etcd.applied(),
                    span,
                    hashes: [(span, scan.hash)].into(),
                };
            }
            Keys::Read { span, hashes, .. } => {
                let mut shared = spans.iter().filter_map(|other| span.shared_with(*other));
                let Some(missing) = shared.find(|shared| !hashes.contains_key(shared)) else {
                    return Ok(false);
                };
                let scan = self.etcd.scan(missing.compacted, missing.revision, progress)?;
                hashes.insert(missing, scan.hash);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn convert(&mut self, stopped: &watch::Receiver<bool>) -> Result<(), StartError> {
        let (options, started) = (self.options, Instant::now());
        let Rank { term, index, .. } = self.own.standing.rank;
        tracing::info!(term, index, "converting etcd's data directory");
        self.converted_at = Some(started);
        self.files
            .prepare_store()
            .map_err(|error| refusal(options, error))?;
        let store = new_store(options, &self.files.store).map_err(|error| refusal(options, error))?;
        let mut progress = progress("converted", stopped);
        let mut state =
            State::of_etcd(options, &self.etcd, store, &mut progress).map_err(|error| match error {
                kvorum_etcd_files::Error::Cancelled => StartError::Stopped,
                error => refusal(options, error),
            })?;
        if !self.own.stays() {
            tracing::warn!(
                "ignored the pending removal of this member, because the cluster needs its data; remove it again"
            );
        }
        let configuration = self.own.founded();
        let members = self
            .members
            .iter()
            .filter(|member| configuration.contains(member.id));
        let report = state.found(options, configuration, members.cloned().collect(), 0);
        let report = report.map_err(|error| refusal(options, error))?;
        report.notes.iter().for_each(|note| tracing::warn!("{note}"));
        let (revision, keys) = (report.restored.revision, report.restored.keys);
        tracing::info!(
            revision,
            keys,
            "converted etcd's data in {:.1?}",
            started.elapsed()
        );
        Ok(())
    }

    fn choose(&mut self, choice: Choice, round: &Round) -> Result<(), StartError> {
        if self.own.standing.choice == Choice::None {
            // A conversion has taken its space already. A member that is behind gets more data than it has.
            let data_bytes = self.converted_at.map_or(round.data_bytes, |_| 0);
            checks::space(&self.files, data_bytes).map_err(|why| refusal(self.options, why))?;
            if round
                .peers
                .iter()
                .any(|peer| self.own.keys.differ_from(&peer.keys) == Some(true))
            {
                tracing::warn!(
                    "the members of etcd have different data, and all get that of one: {}",
                    advice::findings(&self.own, round)
                );
            }
        }
        let heritage = match self.is_forced {
            true => Heritage {
                term: forced_term(self.etcd.term(), now_ms()),
                addresses: Vec::new(),
            },
            false => Heritage {
                term: self.etcd.term(),
                addresses: self.listed_addresses(),
            },
        };
        // Even after an error the choice may be on disk, and then the store must stay.
        self.own.standing.choice = choice;
        let stored = self
            .files
            .choose(&message::encode(self.ids().0, &self.own.standing), &heritage);
        stored.map_err(|error| {
            unusable(
                self.options,
                format!("cannot write to {}: {error}", self.files.wal.display()),
            )
        })
    }
}

impl Drop for Migrator<'_> {
    fn drop(&mut self) {
        if self.converted_at.is_some() && self.own.standing.choice == Choice::None {
            // If this fails, the next conversion removes it.
            let _ = self.files.remove_conversion();
        }
    }
}

fn configuration_of(members: &BTreeMap<u64, kvorum_etcd_files::Member>) -> Configuration {
    let mut configuration = Configuration::default();
    for (&id, member) in members {
        match member.is_learner {
            true => configuration.learners.insert(id),
            false => configuration.voters.insert(id),
        };
    }
    configuration
}

fn addresses_of(member: &kvorum_etcd_files::Member) -> impl Iterator<Item = String> {
    member.peer_urls.iter().map(|url| {
        let rest = url.split_once("://").map_or(url.as_str(), |(_, rest)| rest);
        rest.trim_end_matches('/').to_owned()
    })
}

/// Logs the progress of a pass over the database, and cancels it when the member is asked to stop.
fn progress(done: &'static str, stopped: &watch::Receiver<bool>) -> impl FnMut(u64, u64) -> bool {
    let mut reported = Instant::now();
    move |read, total| {
        if reported.elapsed() >= REPORT_INTERVAL {
            reported = Instant::now();
            tracing::info!("{done} {} of at most {} MiB", read >> 20, total >> 20);
        }
        !*stopped.borrow()
    }
}

fn refusal(options: &MemberOptions, why: impl std::fmt::Display) -> StartError {
    unusable(
        options,
        format!("cannot take it over from etcd, whose files are unchanged: {why}"),
    )
}
