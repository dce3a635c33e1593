//! The upgrade of a cluster to a newer feature level.

use crate::proto::v1::{UpgradeRequest, UpgradeResponse};
use crate::{Client, Error};

impl Client {
    /// How far the upgrade has come.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn upgrade_status(&self) -> Result<UpgradeResponse, Error> {
        self.read("/kvorum.v1.Upgrade/Status", UpgradeRequest {}).await
    }

    /// Keeps the current or next upgrade from finishing by itself.
    ///
    /// # Errors
    /// See [`Error`]. The call may be repeated.
    pub async fn upgrade_hold(&self) -> Result<UpgradeResponse, Error> {
        self.admin("/kvorum.v1.Upgrade/Hold", UpgradeRequest {}).await
    }

    /// Raises the feature level. Afterwards no member can go back to an older version.
    ///
    /// # Errors
    /// [`Error::Rejected`] while a member runs an older version. The call may be repeated.
    pub async fn upgrade_finish(&self) -> Result<UpgradeResponse, Error> {
        self.admin("/kvorum.v1.Upgrade/Finish", UpgradeRequest {}).await
    }
}
