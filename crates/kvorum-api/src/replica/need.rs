//! What a request needs of the member that receives it: that it is ready after its start, and that its cluster is no standby.

use std::time::Instant;

use kvorum_replica::Readiness;

use crate::errors::RequestError;
use crate::replica::handle::ReplicaHandle;

/// What a request needs of this member.
#[derive(Clone, Copy, Debug)]
pub struct Need {
    pub(crate) readiness: Readiness,
    /// Whether a standby refuses the request.
    pub(crate) primary: bool,
}

impl Need {
    /// The keys and users that this member had before its restart.
    pub const STATE: Need = Need {
        readiness: Readiness::LocalOnly,
        primary: false,
    };
    /// That state, in a cluster that takes writes.
    pub(crate) const PRIMARY: Need = Need {
        primary: true,
        ..Need::STATE
    };
}

impl ReplicaHandle {
    /// Whether [`Self::require`] would succeed at once.
    #[inline]
    pub(crate) fn meets(&self, need: Need) -> bool {
        self.is_ready_for(need.readiness) && !self.is_wrong_site_for(need)
    }

    /// Waits until this member is ready for a request, and refuses the request if the cluster is a standby that cannot serve it.
    pub async fn require(&self, need: Need, deadline: Instant) -> Result<(), RequestError> {
        if self.meets(need) {
            return Ok(());
        }
        let wait = async {
            self.ready_for(need.readiness, deadline).await?;
            if self.is_wrong_site_for(need) {
                self.refuse_as_standby(deadline).await?;
            }
            Ok(())
        };
        // Boxed, so that the futures of a put and a get stay small.
        Box::pin(wait).await
    }

    #[inline]
    fn is_wrong_site_for(&self, need: Need) -> bool {
        need.primary && self.state().is_following()
    }
}
