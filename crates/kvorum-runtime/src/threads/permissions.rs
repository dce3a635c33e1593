//! Revokes the permissions with an empty key that version 0.3.0 took over from etcd, where they grant nothing.
//!
//! Every member tries, whether it leads or not. The entry is an ordinary revocation, which changes
//! nothing the second time.

use std::time::Duration;

use kvorum_api::errors::RequestError;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_model::{AuthCommand, Caller, Command, Error, ROOT_USER};

/// Such a permission can also arrive later, with a snapshot or from the leader of a standby.
const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Runs until the future is dropped.
pub(crate) async fn revoke_keyless(handle: ReplicaHandle) {
    loop {
        let pause = match revoke_all(&handle).await {
            Ok(()) => INTERVAL,
            Err(error) => {
                tracing::warn!(%error, "auth: cannot revoke a permission with an empty key; retrying");
                RETRY_PAUSE
            }
        };
        tokio::time::sleep(pause).await;
    }
}

async fn revoke_all(handle: &ReplicaHandle) -> Result<(), RequestError> {
    loop {
        let auth = handle.state().auth();
        let Some((role, range)) = auth.keyless_permission() else {
            return Ok(());
        };
        // A standby changes no users until it is promoted.
        let is_standby = handle
            .state()
            .following()
            .is_some_and(|following| following.is_active());
        if is_standby || handle.leader() == 0 {
            return Ok(());
        }
        let revoke = Command::Auth(AuthCommand::RoleRevokePermission {
            name: role.to_owned(),
            range: range.clone(),
        });
        // While authentication is on, this user exists and is an administrator.
        let root = Caller {
            user: ROOT_USER.to_owned(),
            auth_revision: auth.revision(),
        };
        match handle
            .write(revoke, Some(root), None, handle.deadline(None))
            .await?
            .result
        {
            Ok(_) => tracing::warn!(
                role,
                range_end = %range.end.escape_ascii(),
                "auth: revoked a permission with an empty key; it granted nothing in etcd, but a range of keys in kvorum 0.3.0"
            ),
            // Another member was first.
            Err(Error::PermissionNotGranted | Error::RoleNotFound) => return Ok(()),
            Err(error) => return Err(RequestError::refused(error)),
        }
    }
}
