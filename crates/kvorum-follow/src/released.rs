//! Names that 0.3.0 exported, and that the program no longer uses.

#![allow(deprecated)]

use std::io::Write;
use std::path::Path;

use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_client::{Credentials, TlsOptions};
use kvorum_options::pace::Pace;
use kvorum_options::standby::{SourceUser, StandbyOptions};

/// How to reach the source.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
#[deprecated = "use `StandbyOptions`"]
pub struct FollowOptions {
    /// The client URLs of its members.
    pub endpoints: Vec<String>,
    /// The certificates for them.
    pub tls: TlsOptions,
    /// A user with the role `root`, if authentication is on and no certificate names one.
    pub credentials: Option<Credentials>,
    /// The quota of an etcd 3.4 or 3.5 whose client URLs do not serve `/metrics`.
    pub quota_bytes: Option<u64>,
}

impl From<&FollowOptions> for StandbyOptions {
    fn from(given: &FollowOptions) -> StandbyOptions {
        let FollowOptions {
            endpoints,
            tls,
            credentials,
            quota_bytes,
        } = given.clone();
        let mut options = StandbyOptions::default();
        options.endpoints = endpoints;
        options.tls = tls;
        options.user = credentials.map(|given| SourceUser::new(given.user, Some(given.password)));
        options.quota_bytes = quota_bytes;
        options
    }
}

impl FollowOptions {
    /// See [`crate::validate`].
    pub fn validate(&self) -> Result<(), String> {
        crate::validate(&self.into())
    }

    /// See [`crate::cluster_id`].
    pub async fn cluster_id(&self) -> Result<u64, String> {
        crate::cluster_id(&self.into()).await
    }

    /// See [`crate::check_unfenced`].
    pub async fn check_unfenced(&self) -> Result<(), String> {
        crate::check_unfenced(&self.into()).await
    }

    /// See [`crate::snapshot`].
    pub async fn snapshot(&self, out: &mut impl Write) -> Result<(), String> {
        crate::snapshot(&self.into(), out).await
    }
}

/// See [`crate::Standby::run`].
#[deprecated = "use `Standby`"]
pub async fn run(handle: ReplicaHandle, options: &FollowOptions, scratch: &Path) -> Result<(), String> {
    let standby = crate::Standby::new(handle.clone(), options.into(), Pace::default())?;
    handle.set_source(standby.source());
    standby.run(scratch).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_options_keep_their_values() {
        let given = FollowOptions {
            endpoints: vec!["127.0.0.1:1".to_owned()],
            credentials: Some(Credentials {
                user: "root".to_owned(),
                password: "secret".to_owned(),
            }),
            ..FollowOptions::default()
        };
        assert_eq!(given.validate(), Ok(()));
        let user = SourceUser::new("root".to_owned(), Some("secret".to_owned()));
        assert_eq!(StandbyOptions::from(&given).user, Some(user));
    }
}
