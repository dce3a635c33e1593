//! Carries out the steps of the protocol.

use std::io;
use std::time::Duration;

use kvorum_api::activity::now_ms;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_datadir::claim::Claim;
use kvorum_datadir::identity::Identity;
use kvorum_datadir::moves::remove_file;
use kvorum_datadir::places::Layout;
use kvorum_datadir::recovery::journal::{self, ATTEND, Dataset, Journal, PROPOSAL};
use kvorum_datadir::recovery::protocol::{Objection, Recovery, Standing, Step, Uuid, next};
use kvorum_datadir::recovery::{kept, leftovers, switch};
use kvorum_datadir::{StartError, aside, incarnation};
use kvorum_mvcc::{FEATURE_LEVEL, LsmStore, Reader};
use kvorum_replica::discovery::Size;
use kvorum_replica::peers::Hello;
use kvorum_runtime::ending::Restart;
use kvorum_runtime::member::stored;
use tokio::runtime::Handle;

use super::message::{Data, Report};
use super::policy::Policy;
use super::{Participant, short};

/// The pause between two surveys of a running member without a leader.
const PAUSE: Duration = Duration::from_secs(1);
/// How long a host waits for all members to stop and agree.
const AGREEMENT_TIMEOUT_MS: u64 = 60_000;

/// What a recovery means for the start of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Settled {
    Proceed,
    /// The directory has changed. Open it again, and settle again.
    Changed,
    /// Somebody else has changed the directory.
    Disturbed,
    /// The member must not start, for this reason.
    Wait(String),
    /// The member is empty, and may only join this cluster.
    Successor(Uuid),
}

/// Shows a running replica in the reports until it is dropped.
struct Shown(Participant);

impl Drop for Shown {
    fn drop(&mut self) {
        self.0.memory().running = None;
    }
}

impl Participant {
    /// Restarts the running member when it has to stop for a recovery.
    pub(crate) async fn watch(self, handle: ReplicaHandle, state: Reader<LsmStore>, restart: Restart) {
        if !Participant::is_offered(&self.options) {
            return;
        }
        self.memory().stored = None;
        self.memory().running = Some((handle.clone(), state));
        let _shown = Shown(self.clone());
        // A member that has just joined may not know how its cluster came about, so it looks until it is in contact with a leader.
        let mut is_due = true;
        loop {
            let status = handle.status();
            let lacks_size = self.options.start.mode.discovers() && Size::of(&status.cluster).is_none();
            let is_unsettled = !status.connected || lacks_size;
            let mut has_stage = false;
            if is_due || is_unsettled {
                has_stage = self.on_disk(|this| Ok(this.sweep())).await.unwrap_or(false);
                match self.must_stop(&handle).await {
                    Ok(true) => break,
                    Ok(false) => {}
                    Err(error) => tracing::debug!("cannot look for a recovery: {error}"),
                }
            }
            is_due = tokio::select! {
                biased;
                () = self.wake.notified() => true,
                () = kvorum_api::clock::next_tick(self.options.pace().of(PAUSE)) => is_unsettled || has_stage,
            };
        }
        restart.request("the cluster is being recovered");
    }

    /// See [`leftovers::sweep`]. A stage that stays only takes space, so an error does not stop the member.
    fn sweep(&self) -> bool {
        leftovers::sweep(&self.options).unwrap_or_else(|error| {
            tracing::debug!("cannot remove what a recovery has left: {error}");
            false
        })
    }

    async fn must_stop(&self, handle: &ReplicaHandle) -> io::Result<bool> {
        let own = self.on_disk(Participant::report).await?;
        if matches!(own.data, Data::Deleted) {
            return Ok(false);
        }
        if let Some(size) = own
            .standing
            .record
            .decided
            .as_ref()
            .and_then(|decided| decided.origin.size)
        {
            record_size(handle, size).await?;
        }
        let peers = self.survey(&own).await;
        self.on_disk(move |this| {
            // A leader may have been elected while a silent peer held up the survey.
            let own = this.report()?;
            match this.step(&own.standing, &peers)? {
                Step::Run => Ok(false),
                step @ Step::Remember(_) => this.note(&own, &step).map(|()| false),
                _ => journal::write(&this.options.data_dir, ATTEND, &true).map(|()| true),
            }
        })
        .await
    }

    /// Takes the next step of a member whose replica does not run. Blocks.
    pub(crate) fn settle(&self, claim: &Claim, runtime: &Handle) -> Result<Settled, StartError> {
        // With the flags of another system, the directory may have files of any name.
        if !self.options.may_wait() {
            return Ok(Settled::Proceed);
        }
        self.take_step(claim, runtime)
            .map_err(|error| StartError::directory(&self.options, error.to_string()))
    }

    fn take_step(&self, claim: &Claim, runtime: &Handle) -> io::Result<Settled> {
        let dir = &self.options.data_dir;
        let identity = self.identity()?;
        let mut journal = Journal::load(dir)?;
        if claim.anchors.check().is_err() {
            return Ok(Settled::Disturbed);
        }
        if journal.drop_outdated(identity.as_ref()) {
            journal.store(dir)?;
        }
        self.sweep();
        let record = &journal.record;
        let was_asked = std::mem::take(&mut self.memory().is_attending);
        let mark = journal::path(dir, ATTEND);
        let has_restarted = mark.exists();
        if has_restarted {
            remove_file(&mark)?;
        }
        let is_attending = was_asked || has_restarted || !record.agreed.is_empty();
        if is_attending
            && !record.is_switching
            && let Some(identity) = &identity
        {
            self.read_files(identity, claim);
        }

        let own = self.report()?;
        let has_questions = Participant::is_offered(&self.options)
            && !record.is_switching
            && (is_attending || own.standing.home().is_some());
        let peers = if has_questions {
            runtime.block_on(self.survey(&own))
        } else {
            Vec::new()
        };
        // A disk may have been mounted meanwhile.
        if claim.anchors.check().is_err() || self.identity()? != identity {
            return Ok(Settled::Disturbed);
        }

        match self.step(&own.standing, &peers)? {
            Step::Run => match record.decided.as_ref().filter(|_| identity.is_none()) {
                Some(decided) => runtime.block_on(self.take_seat(decided, &peers, claim)),
                None => Ok(Settled::Proceed),
            },
            Step::Wait(Recovery { host, .. }) => Ok(Settled::Wait(format!(
                "a recovery is unfinished: this member has stopped until {host} decides it; start {host}, or if it has lost its \
                 data or is gone for good, run `kvorum recover` again"
            ))),
            // These steps depend on what the files have.
            Step::Agree(_) | Step::Follow(_) if matches!(own.data, Data::Unread) => {
                self.memory().is_attending = true;
                Ok(Settled::Changed)
            }
            step => self.carry_out(&own, &step, claim).map(|()| Settled::Changed),
        }
    }

    /// Lets the reports of a stopped member show what it has.
    pub(crate) fn read_files(&self, identity: &Identity, claim: &Claim) {
        let is_read = self
            .memory()
            .stored
            .as_ref()
            .is_some_and(|(read, _)| read == identity);
        if is_read || !identity.started {
            return;
        }
        let data = match stored::read(&self.options, identity, claim) {
            Ok(stored) => {
                self.memory().stored_policy = Some(Policy::of(&stored.auth, &stored.status.cluster));
                Data::of(&stored.status, stored.as_kept(), None)
            }
            Err(error) => Data::Unreadable(error.to_string()),
        };
        self.memory().stored = Some((identity.clone(), data));
    }

    /// Asks the protocol, and ends a proposal that this member itself cannot accept.
    fn step(&self, own: &Standing, peers: &[Standing]) -> io::Result<Step> {
        let Some(proposal) = self.proposal()? else {
            return Ok(next(own, peers, None));
        };
        let recovery = &proposal.recovery;
        let is_expired = now_ms().abs_diff(proposal.confirmed_ms) > AGREEMENT_TIMEOUT_MS;
        let objection = own.objection(recovery);
        if !own.record.has_agreed(recovery.successor) && (objection.is_some() || is_expired) {
            self.end_proposal(recovery.successor, objection)?;
        }
        Ok(next(own, peers, (!is_expired).then_some(recovery)))
    }

    fn carry_out(&self, own: &Report, step: &Step, claim: &Claim) -> io::Result<()> {
        match step {
            Step::Switch(recovery) => switch::run(&self.options, claim, recovery)?,
            Step::Withdraw(successor, objection) => self.end_proposal(*successor, objection.clone())?,
            _ => {}
        }
        if matches!(step, Step::Switch(_)) {
            kept::record_from_journal(&self.options.data_dir)?;
        }
        self.note(own, step)?;
        match step {
            Step::Agree(Recovery { successor, host, .. }) => {
                tracing::warn!(
                    successor = short(*successor),
                    host,
                    "agreed to a recovery of the cluster"
                );
            }
            Step::Withdraw(successor, _) => {
                tracing::warn!(successor = short(*successor), "the recovery was withdrawn");
                switch::discard_stage(&self.options, *successor)?;
            }
            Step::Follow(recovery) => {
                let revision = recovery.origin.revision;
                tracing::warn!(
                    successor = short(recovery.successor),
                    revision,
                    "the recovery is decided"
                );
                let from = recovery
                    .seats
                    .get(&recovery.host)
                    .map_or("", |seat| &seat.address);
                self.audit.note_recovery(from, revision);
                self.end_proposal(recovery.successor, None)?;
            }
            Step::Switch(recovery) => switch::discard_stage(&self.options, recovery.successor)?,
            Step::Run | Step::Wait(_) | Step::Remember(_) => {}
        }
        Ok(())
    }

    fn note(&self, own: &Report, step: &Step) -> io::Result<()> {
        let dir = &self.options.data_dir;
        let mut journal = Journal::load(dir)?;
        journal.record.note(&self.options.name, step);
        if let (Step::Follow(_), Some(replica)) = (step, own.data.replica()) {
            let place = aside::next_place(dir);
            let aside = place.file_name().map(|name| name.to_string_lossy().into_owned());
            journal.kept = Some(Dataset {
                aside,
                ..replica.dataset.clone()
            });
        }
        journal.store(dir)
    }

    fn end_proposal(&self, successor: Uuid, objection: Option<Objection>) -> io::Result<()> {
        if self
            .proposal()?
            .is_none_or(|proposal| proposal.recovery.successor != successor)
        {
            return Ok(());
        }
        self.memory().objection = objection;
        remove_file(&journal::path(&self.options.data_dir, PROPOSAL))
    }

    /// Gets this member's first identity in the successor. That needs no leader, because the successor needs this member's vote.
    async fn take_seat(&self, decided: &Recovery, peers: &[Standing], claim: &Claim) -> io::Result<Settled> {
        let options = &*self.options;
        let members = peers
            .iter()
            .filter(|peer| peer.cluster == Some(decided.successor));
        // The member with the longest log knows best whether the seat has been taken before.
        if let Some(peer) = members.clone().max_by_key(|peer| peer.last)
            && let question = Hello::of_joiner(&options.name, vec![options.peer_address().to_string()])
            && let Ok(hello) = self.calls.ask(&peer.address, question).await
            && hello.cluster_uuid == decided.successor
        {
            let identity = Identity {
                member: hello.to,
                name: options.name.clone(),
                token: options.cluster_token.clone(),
                token_hash: hello.token_hash,
                cluster_uuid: decided.successor,
                incarnation: incarnation().map_err(io::Error::other)?,
                initial_members: Vec::new(),
                started: false,
            };
            let layout = Layout::of_new_member(options, FEATURE_LEVEL);
            claim.create(&identity, layout).map_err(io::Error::other)?;
            switch::note_predecessor(&options.data_dir, decided)?;
            return Ok(Settled::Changed);
        }
        if members.clone().any(|peer| peer.has_leader) {
            return Ok(Settled::Successor(decided.successor));
        }
        Ok(Settled::Wait(format!(
            "a recovery is unfinished on this member: it has no data of the recovered cluster {}, which has no leader; start the \
             other members, or if that does not help, run `kvorum recover` again",
            short(decided.successor)
        )))
    }
}

/// Gives the successor the size of the old cluster. Without one, it would serve no client until its lost members have joined.
async fn record_size(handle: &ReplicaHandle, size: usize) -> io::Result<()> {
    let status = handle.status();
    if status.leader == status.id && handle.is_ready() && Size::of(&status.cluster).is_none() {
        let entry = Size::set(&status.cluster, size);
        handle
            .write(entry, None, None, handle.deadline(None))
            .await
            .map_err(|error| io::Error::other(error.to_string()))?;
    }
    Ok(())
}
