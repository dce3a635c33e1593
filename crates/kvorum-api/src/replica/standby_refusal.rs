//! The error with which a cluster that is not the primary refuses writes.

use std::time::Instant;

use kvorum_mvcc::site::{Role, Site};
use kvorum_proto::site_claim::JUST_SWITCHED;
use kvorum_proto::{Outcome, Reason};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::errors::RequestError;
use crate::names::site_name;
use crate::replica::handle::ReplicaHandle;

impl ReplicaHandle {
    /// Fails if the cluster is a standby. It costs a read barrier, which [`Self::require`] saves a primary.
    pub(crate) async fn refuse_as_standby(&self, deadline: Instant) -> Result<(), RequestError> {
        // The promotion may be committed, and not yet applied here.
        match self.read_barrier(deadline).await {
            Ok(()) if !self.state().is_following() => Ok(()),
            Ok(()) => Err(self.standby_refusal().into()),
            Err(error) => Err(error.with_outcome(Outcome::NotApplied)),
        }
    }

    /// The error for a write at a cluster that takes none. It says where writes go.
    #[cold]
    pub fn standby_refusal(&self) -> Status {
        let following = self.state().following();
        let mut refusal = match following.as_ref().and_then(|following| following.site.as_ref()) {
            Some(site) if site.role == Role::Writer => {
                Status::unavailable(format!("kvorum: {}", elsewhere(site)))
            }
            Some(site) => Reason::WritesElsewhere
                .refusal(Code::FailedPrecondition, format!("kvorum: {}", elsewhere(site))),
            None => Reason::StandbyOfEtcd.refusal(
                Code::FailedPrecondition,
                "kvorum: this cluster is a standby of etcd and serves only reads and watches; send the request to etcd, or \
                 run `kvorum promote`",
            ),
        };
        if self.has_just_switched() {
            refusal
                .metadata_mut()
                .insert(JUST_SWITCHED, MetadataValue::from_static("1"));
        }
        Outcome::NotApplied.mark(refusal)
    }
}

/// What a site is instead of the writer, and where writes go.
pub(crate) fn elsewhere(site: &Site) -> String {
    let writer = site_name(site.writer, site.writer_urls());
    match site.role {
        Role::Writer => {
            "this cluster took no writes for a moment, because of a switchover that was cancelled; try again"
                .to_owned()
        }
        Role::Sealed { .. } => {
            format!("this cluster is handing over, and takes no writes; they go to {writer}")
        }
        Role::Standby => {
            format!("this cluster is a standby, and serves only reads and watches; writes go to {writer}")
        }
        Role::Fenced { .. } => {
            format!("this cluster is fenced, because another one has replaced it; writes go to {writer}")
        }
    }
}
