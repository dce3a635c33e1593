//! Gathers the evidence that only others have: the peers, the backup location, and the source of a standby.

use std::time::{Duration, Instant};

use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_options::MemberOptions;
use kvorum_proto::current::SurveyRequest;

use super::inquiry::Inquiry;
use super::volume::Volume;
use super::{GRACE, Waiting};
use crate::bootstrap::context::StartContext;
use crate::bootstrap::evidence::{Answer, Backup, Calling, OnDisk, Peer, Wish};
use crate::bootstrap::origin::{self, Question};
use crate::bootstrap::{initial, running_cluster, standby};
use crate::directory::identity::Identity;
use crate::directory::others;
use crate::ending::{Restart, StartError};
use crate::member::stored::is_before_first_election;
use crate::peers::dial::await_names;

/// The pause between the questions of an initial member that runs, and has seen no election yet.
const RUNNING_PAUSE: Duration = Duration::from_secs(1);
/// How long the backup location may take to answer, and for how long its answer counts.
const BACKUP_PATIENCE: Duration = Duration::from_secs(5);

impl Waiting<'_> {
    pub(super) fn ask(
        &mut self,
        question: Question,
        volume: &Volume<'_>,
        context: &mut StartContext<'_>,
    ) -> Result<(), StartError> {
        let options = volume.options;
        match (question, &mut self.survey) {
            (Question::Peers, Some(survey)) => {
                let mut own = self.lobby.standing();
                own.replaces = volume.replaces()?;
                own.has_met_other = volume.evidence()?.has_met_other();
                let request = SurveyRequest {
                    member_id: volume.member(),
                    is_forced: self.lobby.is_forced_here(),
                };
                self.evidence.standings = Some(context.unless_stopped(survey.ask(request, own))?);
            }
            (Question::Peers, None) => {
                self.evidence.peers = Some(self.inquire(volume, context)?);
                self.evidence.is_grace_over = self.grace_since.elapsed() >= GRACE;
            }
            (Question::Backup, _) => self.evidence.backup = self.look_at_backup(options, context)?,
            (Question::Source, _) => self.evidence.source = Some(standby::ask_source(options, context)?),
            (Question::Callers, _) => {
                if self.evidence.wish == Wish::Standby && !self.lobby.is_open() {
                    // The copy comes next, and may take long.
                    context.close_client_ports();
                }
                self.evidence.calling = running_cluster::listen(options, context)?;
                self.evidence.peers = None;
            }
        }
        Ok(())
    }

    fn inquire(&mut self, volume: &Volume<'_>, context: &StartContext<'_>) -> Result<Vec<Peer>, StartError> {
        let options = volume.options;
        let has_data = matches!(self.evidence.on_disk, OnDisk::Member(_) | OnDisk::Damaged(_));
        let identity = match &volume.identity {
            _ if self.evidence.wish == Wish::Join && !has_data => {
                context.unless_stopped(await_names(&others(options)))?;
                None
            }
            Some(identity) => Some(identity.clone()),
            None => Some(Identity {
                incarnation: self.incarnation,
                ..initial::identity(options)?
            }),
        };
        let caller = match &self.evidence.calling {
            Calling::Member(caller) | Calling::Refusing(caller, _) => Some(caller),
            Calling::Unknown | Calling::Nobody => None,
        };
        let inquiry = self
            .inquiry
            .insert(Inquiry::new(options, &context.calls, identity.as_ref(), caller));
        inquiry.is_forced = self.evidence.is_forced && self.lobby.is_forced_here();
        if matches!(self.evidence.on_disk, OnDisk::Member(_)) {
            return context.unless_stopped(inquiry.ask_briefly());
        }

        let mut peers = context.unless_stopped(inquiry.ask_all())?;
        for peer in peers.iter_mut().filter(|peer| peer.answer == Answer::Silent) {
            if let Some(earlier) = self.witnesses.iter().find(|earlier| earlier.name == peer.name) {
                peer.answer = earlier.answer;
            }
        }
        self.witnesses = peers
            .iter()
            .filter(|peer| peer.outlasts_silence())
            .cloned()
            .collect();
        Ok(peers)
    }

    /// A location that cannot be reached changes nothing: it is no evidence, and it does not take earlier evidence back.
    fn look_at_backup(
        &mut self,
        options: &MemberOptions,
        context: &StartContext<'_>,
    ) -> Result<Backup, StartError> {
        let earlier = match self.backup {
            Some((backup, at)) if at.elapsed() < BACKUP_PATIENCE => return Ok(backup),
            Some((backup, _)) => backup,
            None => Backup::NotFound,
        };
        let Some(backup) = crate::backup::configure(options)? else {
            return Ok(Backup::NotFound);
        };
        // The runtime would wait for a blocking task when it ends, so a location that hangs gets a thread of its own.
        let (sender, answer) = tokio::sync::oneshot::channel();
        let asking = std::thread::Builder::new().name("backup-owner".into());
        asking
            .spawn(move || drop(sender.send(backup.location.owner())))
            .map_err(StartError::other)?;
        let found =
            match context.unless_stopped(async { tokio::time::timeout(BACKUP_PATIENCE, answer).await })? {
                Ok(Ok(Ok(owner))) => owner.map_or(Backup::NotFound, Backup::Of),
                _ => earlier,
            };
        self.backup = Some((found, Instant::now()));
        Ok(found)
    }
}

/// Sends a running initial member back to waiting if a peer objects before the first election. That peer was down at the start.
pub(super) async fn keep_asking(inquiry: Inquiry, replica: ReplicaHandle, restart: Restart) {
    let is_unused = || is_before_first_election(&replica.status());
    loop {
        tokio::time::sleep(RUNNING_PAUSE).await;
        if !is_unused() {
            return;
        }
        if let Some(peer) = origin::objector(&inquiry.ask_all().await).filter(|_| is_unused()) {
            return restart.request(&format!(
                "this member is empty, and {} shows that a cluster exists",
                peer.name
            ));
        }
    }
}
