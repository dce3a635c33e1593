//! The users and roles that the cluster has and the file lacks: they are listed, or deleted with `--prune`.

use std::collections::BTreeSet;

use kvorum_client::proto::etcd;
use kvorum_client::{Client, Error};

use super::file::Accounts;
use super::{Applying, lockout, roles_of};

const NEEDS_FLAG: &str = "only --prune deletes it";

impl Applying<'_> {
    /// `users` and `roles` are those of the cluster.
    pub(super) async fn prune(
        &mut self,
        admin: &Client,
        accounts: &Accounts,
        users: &[String],
        roles: &[String],
    ) -> Result<(), Error> {
        let mut needed_roles: BTreeSet<String> = accounts
            .users
            .values()
            .flat_map(|user| user.roles.clone())
            .collect();

        for name in users.iter().filter(|name| !accounts.users.contains_key(*name)) {
            let subject = format!("the user {name}");
            let granted = roles_of(admin, name).await?;
            if let Some(reason) = lockout::reason_to_keep_user(*name == self.caller, &granted) {
                needed_roles.extend(granted);
                self.keep(&subject, reason);
            } else if self.args.prune {
                let request = etcd::AuthUserDeleteRequest { name: name.clone() };
                self.write(admin.user_delete(request)).await?;
                self.changes.push(format!("deleted {subject}"));
            } else {
                self.keep(&subject, NEEDS_FLAG);
            }
        }

        let is_unlisted = |role: &&String| !accounts.roles.contains_key(*role) && !lockout::is_built_in(role);
        for role in roles.iter().filter(is_unlisted) {
            let subject = format!("the role {role}");
            if needed_roles.contains(role) {
                self.keep(&subject, "a remaining user has it");
            } else if self.args.prune {
                let request = etcd::AuthRoleDeleteRequest { role: role.clone() };
                self.write(admin.role_delete(request)).await?;
                self.changes.push(format!("deleted {subject}"));
            } else {
                self.keep(&subject, NEEDS_FLAG);
            }
        }
        Ok(())
    }
}
