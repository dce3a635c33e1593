//! The settings that all members of a cluster share.

use crate::proto::v1::{GetSettingsRequest, SetSettingsRequest, SettingsResponse};
use crate::{Client, Error};

impl Client {
    /// The length of the history, the limit on keys, and the quotas.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn settings(&self) -> Result<SettingsResponse, Error> {
        let send = || self.read("/kvorum.v1.Settings/Get", GetSettingsRequest {});
        self.at_a_kvorum(send).await
    }

    /// Changes the values that the request has.
    ///
    /// # Errors
    /// [`Error::Rejected`] for a lower limit on keys, for a shorter history without `shortens_history_ms`, and while an upgrade is
    /// not finished. The call may be repeated.
    pub async fn set_settings(&self, request: SetSettingsRequest) -> Result<SettingsResponse, Error> {
        let send = || self.admin("/kvorum.v1.Settings/Set", request);
        self.at_a_kvorum(send).await
    }
}
