//! The permissions of roles, and the roles of users. Grants are made at once. Revocations are returned, to follow all grants.

use kvorum_client::proto::auth::Permission;
use kvorum_client::proto::auth::permission::Type;
use kvorum_client::proto::etcd;
use kvorum_client::{Client, Error};

use super::{Applying, lockout};

/// A change that takes access away.
pub(super) enum Revocation {
    /// A role keeps only a part of its access to some keys.
    Narrow {
        role: String,
        kept: Permission,
    },
    Permission {
        role: String,
        lost: Permission,
    },
    Role {
        user: String,
        role: String,
    },
}

impl Applying<'_> {
    pub(super) async fn grant_permissions(
        &mut self,
        admin: &Client,
        role: &str,
        present: &[Permission],
        wanted: &[Permission],
    ) -> Result<Vec<Revocation>, Error> {
        let mut revocations = Vec::new();
        for permission in wanted.iter().filter(|wanted| !present.contains(wanted)) {
            // A grant replaces the access to the same keys, so it must include the present one for now.
            let mut granted = permission.clone();
            if present.iter().any(|present| has_same_keys(present, permission)) {
                granted.set_perm_type(Type::Readwrite);
            }
            if granted != *permission {
                revocations.push(Revocation::Narrow {
                    role: role.to_owned(),
                    kept: permission.clone(),
                });
            }
            if !present.contains(&granted) {
                self.set_permission(admin, role, granted).await?;
            }
        }
        for permission in present {
            if !wanted.iter().any(|wanted| has_same_keys(wanted, permission)) {
                revocations.push(Revocation::Permission {
                    role: role.to_owned(),
                    lost: permission.clone(),
                });
            }
        }
        Ok(revocations)
    }

    pub(super) async fn grant_roles(
        &mut self,
        admin: &Client,
        name: &str,
        present: &[String],
        wanted: &[String],
    ) -> Result<Vec<Revocation>, Error> {
        for role in wanted.iter().filter(|role| !present.contains(role)) {
            let request = etcd::AuthUserGrantRoleRequest {
                user: name.to_owned(),
                role: role.clone(),
            };
            self.write(admin.user_grant_role(request)).await?;
            self.changes.push(format!("granted the role {role} to {name}"));
        }

        let mut revocations = Vec::new();
        for role in present.iter().filter(|role| !wanted.contains(role)) {
            match lockout::reason_to_keep_grant(name == self.caller, role, wanted) {
                Some(reason) => self.keep(&format!("the role {role} of {name}"), reason),
                None => revocations.push(Revocation::Role {
                    user: name.to_owned(),
                    role: role.clone(),
                }),
            }
        }
        Ok(revocations)
    }

    pub(super) async fn revoke(&mut self, admin: &Client, revocation: Revocation) -> Result<(), Error> {
        match revocation {
            Revocation::Narrow { role, kept } => self.set_permission(admin, &role, kept).await?,
            Revocation::Permission { role, lost } => {
                let request = etcd::AuthRoleRevokePermissionRequest {
                    role: role.clone(),
                    key: lost.key,
                    range_end: lost.range_end,
                };
                self.write(admin.role_revoke_permission(request)).await?;
                self.note_permissions(&role);
            }
            Revocation::Role { user, role } => {
                let change = format!("revoked the role {role} from {user}");
                let request = etcd::AuthUserRevokeRoleRequest { name: user, role };
                self.write(admin.user_revoke_role(request)).await?;
                self.changes.push(change);
            }
        }
        Ok(())
    }

    async fn set_permission(
        &mut self,
        admin: &Client,
        role: &str,
        permission: Permission,
    ) -> Result<(), Error> {
        let request = etcd::AuthRoleGrantPermissionRequest {
            name: role.to_owned(),
            perm: Some(permission),
        };
        self.write(admin.role_grant_permission(request)).await?;
        self.note_permissions(role);
        Ok(())
    }

    /// One line stands for all changes of a role.
    fn note_permissions(&mut self, role: &str) {
        let change = format!("set the permissions of the role {role}");
        if !self.changes.contains(&change) {
            self.changes.push(change);
        }
    }
}

fn has_same_keys(one: &Permission, other: &Permission) -> bool {
    one.key == other.key && one.range_end == other.range_end
}
