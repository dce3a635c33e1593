//! Gathers the evidence that only others have: the peers, the backup location, and the source of a standby.

use std::time::{Duration, Instant};

use kvorum_datadir::{StartError, others};
use kvorum_options::MemberOptions;
use kvorum_proto::kvorum::v1::SurveyRequest;
use kvorum_replica::start::{Answer, Backup, Caller, InboundPeer, OnDisk, Peer, Question, Wish};
use kvorum_runtime::peers::dial::await_names;

use super::inquiry::Inquiry;
use super::owner_request::OwnerRequest;
use super::volume::Volume;
use super::{GRACE, Waiting};
use crate::bootstrap::{initial, standby};

/// How long to listen for callers, unless `listen_before_founding` says so.
const LISTENING: Duration = Duration::from_secs(3);
/// How long one round waits for the backup location, and for how long its answer counts.
const BACKUP_PATIENCE: Duration = Duration::from_secs(5);

impl Waiting<'_, '_> {
    pub(super) fn ask(&mut self, question: Question, volume: &Volume) -> Result<(), StartError> {
        let options = &volume.options;
        match (question, &mut self.discovery) {
            (Question::Peers, Some(discovery)) => {
                let mut own = self.context.lobby.standing();
                own.replaces = volume.replaces()?;
                own.has_met_other = volume.evidence()?.has_met_other();
                let request = SurveyRequest {
                    member_id: volume.member(),
                    is_forced: self.context.lobby.is_forced_here(),
                };
                self.evidence.standings = Some(self.context.unless_stopped(discovery.survey(request, own))?);
            }
            (Question::Peers, None) => {
                self.evidence.peers = Some(self.inquire(volume)?);
                let grace = match self.evidence.wish {
                    Wish::Join => options.start.join_timeout,
                    _ => GRACE,
                };
                self.evidence.is_grace_over = self.grace_since.elapsed() >= grace;
            }
            (Question::Backup, _) => self.evidence.backup = self.look_at_backup(options)?,
            (Question::Source, _) => self.evidence.source = Some(standby::ask_source(options, self.context)?),
            (Question::Callers, _) => {
                self.evidence.inbound_peer = self.listen(options)?;
                self.evidence.peers = None;
            }
        }
        Ok(())
    }

    /// Listens on the peer port until a member of a running cluster connects, or the time is over.
    fn listen(&mut self, options: &MemberOptions) -> Result<InboundPeer, StartError> {
        let context = &mut *self.context;
        if self.evidence.wish == Wish::Standby && !context.lobby.is_open() {
            // The copy comes next, and may take long.
            context.close_client_ports();
        }
        context.answer_peers(
            "this member has an empty data directory and is checking whether its cluster already exists",
        )?;
        let timeout = match options.start.listen_before_founding {
            Duration::ZERO => LISTENING,
            chosen => chosen,
        };
        tracing::info!(
            "waiting {timeout:?} before starting a new cluster, in case a running cluster contacts this member"
        );
        let called = async { tokio::time::timeout(timeout, context.peer_port.caller()).await };
        Ok(match context.unless_stopped(called)? {
            Ok(Some(hello)) => InboundPeer::Member(Caller {
                name: hello.name,
                addresses: hello.peer_addresses,
            }),
            _ => InboundPeer::Nobody,
        })
    }

    fn inquire(&mut self, volume: &Volume) -> Result<Vec<Peer>, StartError> {
        let options = &volume.options;
        let has_data = self.evidence.on_disk.cluster().is_some();
        let identity = match &volume.identity {
            _ if self.evidence.wish == Wish::Join && !has_data => {
                self.context.unless_stopped(await_names(&others(options)))?;
                None
            }
            Some(identity) => Some(identity.clone()),
            None => Some(initial::identity(options, self.incarnation)),
        };
        let caller = match &self.evidence.inbound_peer {
            InboundPeer::Member(caller) | InboundPeer::Refusing(caller, _) => Some(caller),
            InboundPeer::Unknown | InboundPeer::Nobody => None,
        };
        let inquiry = Inquiry::new(options, &self.context.calls, identity.as_ref(), caller);
        let inquiry = self.inquiry.insert(inquiry);
        inquiry.is_forced = self.evidence.is_forced && self.context.lobby.is_forced_here();
        if matches!(self.evidence.on_disk, OnDisk::Member(_)) && !self.evidence.begins_restored_alone() {
            return self.context.unless_stopped(inquiry.ask_briefly());
        }

        let mut peers = self.context.unless_stopped(inquiry.ask_all())?;
        for peer in peers.iter_mut().filter(|peer| peer.answer == Answer::Silent) {
            if let Some(earlier) = self.witnesses.iter().find(|earlier| earlier.name == peer.name) {
                peer.answer = earlier.answer;
            }
        }
        self.witnesses = peers
            .iter()
            .filter(|peer| self.evidence.outlasts_silence(peer))
            .cloned()
            .collect();
        Ok(peers)
    }

    /// A location that cannot be read does not take earlier evidence back.
    fn look_at_backup(&mut self, options: &MemberOptions) -> Result<Backup, StartError> {
        let earlier = match self.backup {
            Some((backup, at)) if at.elapsed() < BACKUP_PATIENCE => return Ok(backup),
            Some((backup, _)) => backup,
            None => Backup::Unknown,
        };
        let request = match self.owner_request.take().filter(OwnerRequest::is_open) {
            Some(request) => request,
            None => match kvorum_runtime::backup::configure(options)? {
                Some(backup) => OwnerRequest::send(backup.location).map_err(StartError::other)?,
                None => return Ok(Backup::NotFound),
            },
        };
        let request = self.owner_request.insert(request);
        let owner = self
            .context
            .unless_stopped(request.answer_within(BACKUP_PATIENCE))?;
        let is_busy = request.location.is_busy();
        // A finished request would keep its connections.
        self.owner_request.take_if(|request| !request.is_open());

        let found = match (owner, earlier) {
            (Ok(owner), _) => owner.map_or(Backup::NotFound, Backup::Of),
            (Err(_), Backup::Unreadable) if is_busy => Backup::Busy,
            (Err(_), Backup::Of(_) | Backup::Unreadable | Backup::Busy) => earlier,
            (Err(why), Backup::Unknown | Backup::NotFound) => {
                tracing::warn!("cannot tell whether {} holds a backup: {why}", options.backup.to);
                if is_busy { Backup::Busy } else { Backup::Unreadable }
            }
        };
        self.backup = Some((found, Instant::now()));
        Ok(found)
    }
}
