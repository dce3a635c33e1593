//! The health check by which a load balancer finds the primary.

use std::time::Duration;

use crate::condition::Check;
use crate::member::MemberApi;
use crate::port::Phase;

/// How long a health check waits for a linearizable read.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl MemberApi {
    /// Passes at a ready voter of the primary. A cluster without other sites is its own primary. A lack of space does not
    /// count, because the deletions that end it must reach the cluster.
    ///
    /// # Errors
    /// Says why clients should not use this member.
    pub async fn check_primary(&self) -> Result<(), String> {
        self.check_primary_locally()?;
        let deadline = self.handle.deadline(Some(PROBE_TIMEOUT));
        let confirmed = self.handle.read_barrier(deadline).await;
        confirmed.map_err(|error| error.to_string())?;

        // A member that lags may have learned only now that its site was demoted.
        self.check_primary_locally()
    }

    fn check_primary_locally(&self) -> Result<(), String> {
        if *self.phase.borrow() > Phase::Serving {
            return Err("this member is stopping".to_owned());
        }
        if self.handle.state().is_following() {
            return Err("this cluster is not the primary".to_owned());
        }
        if !self.handle.is_ready() {
            return Err(self.handle.why_not_ready());
        }
        let status = self.handle.status();
        if !status.configuration.is_voter(status.id) {
            return Err("this member is not a voter".to_owned());
        }

        let failing = [Check::Corruption, Check::LocalRead, Check::LinearizableRead]
            .into_iter()
            .find_map(|check| self.conditions().failing(check).next());
        failing.map_or(Ok(()), |present| Err(present.to_string()))
    }
}
