//! `auth apply`: makes the users and roles of a file exist as they stand there, and turns authentication on.
//!
//! Only differences are written, because each change makes the JSON Web Tokens of all users too old.

mod file;

use std::path::PathBuf;

use clap::Args;
use kvorum_cli::failure::Failure;
use kvorum_client::proto::auth::{Permission, UserAddOptions};
use kvorum_client::proto::{EtcdError, etcd};
use kvorum_client::{Client, Code, Credentials, Error, ErrorKind};
use serde_json::json;

use self::file::{Accounts, ROOT, User};
use crate::patience::Patience;
use crate::{ClientArgs, Output, TIMEOUT, site};

#[derive(Args)]
#[command(
    after_help = "Users and roles that the file does not name stay as they are. Without --user, the command logs in as root with \
                  the password from the file."
)]
pub(crate) struct ApplyArgs {
    /// TOML file with the tables [users.NAME] and [roles.NAME]
    file: PathBuf,
    /// Succeed without a change if another site takes the writes
    #[arg(long)]
    if_writable: bool,
    #[command(flatten)]
    patience: Patience,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

struct Applying<'a> {
    args: &'a ClientArgs,
    identity: kvorum_cli::args::Identity,
    endpoints: Vec<String>,
    /// What was changed, one line each.
    changes: Vec<String>,
}

pub(crate) async fn apply(args: &ApplyArgs, client: &Client) -> Result<(), Failure> {
    let accounts = file::read(&args.file)?;
    let mut applying = Applying {
        args: &args.client,
        identity: args.client.identity()?,
        endpoints: client.endpoints(),
        changes: Vec::new(),
    };
    let applied = args
        .patience
        .repeat(async || Ok(applying.all(&accounts).await?))
        .await;
    let mut out = Output::start();
    if args.client.json() {
        out.json(&json!({"changes": applying.changes}))?;
    } else {
        applying
            .changes
            .iter()
            .try_for_each(|line| out.line(line.as_bytes()))?;
        if applied.is_ok() && applying.changes.is_empty() {
            out.line(b"nothing to change")?;
        }
    }
    let is_login = |failure: &Failure| {
        args.client.user.is_none() && EtcdError::AuthenticationFailed.is_in(&failure.to_string())
    };
    let advice = "if the file has a new password for root, give the old one with --user";
    let applied = site::unless_elsewhere(applied, args.if_writable);
    out.end().and(applied.map_err(|failure| {
        if is_login(&failure) {
            failure.advise(advice)
        } else {
            failure
        }
    }))
}

impl Applying<'_> {
    fn client(&self, credentials: Option<Credentials>) -> Result<Client, Error> {
        let mut identity = self.identity.clone();
        identity.credentials = credentials;
        identity.client(self.endpoints.clone(), self.args.timeout.unwrap_or(TIMEOUT))
    }

    /// The client of --user, or else of root.
    async fn admin(&self, root: &User) -> Result<Client, Error> {
        if self.identity.credentials.is_some() {
            return self.client(self.identity.credentials.clone());
        }
        let password = match (&root.password, &root.with_line_end) {
            (Some(password), Some(stored)) if !self.is_password(ROOT, password).await? => Some(stored),
            (password, _) => password.as_ref(),
        };
        self.client(password.map(|password| credentials(ROOT, password)))
    }

    async fn all(&mut self, accounts: &Accounts) -> Result<(), Error> {
        let admin = self.admin(&accounts.users[ROOT]).await?;
        let is_on = admin.auth_status(etcd::AuthStatusRequest {}).await?.enabled;
        let roles = admin.role_list(etcd::AuthRoleListRequest {}).await?.roles;
        let exists =
            |role: &String| role == ROOT || roles.contains(role) || accounts.roles.contains_key(role);
        for (name, user) in &accounts.users {
            if let Some(role) = user.roles.iter().find(|role| !exists(role)) {
                let message = format!(
                    "the user {name} has the role `{role}`, which is neither in the file nor in the cluster"
                );
                return Err(Error::Rejected {
                    code: Code::FailedPrecondition,
                    message,
                });
            }
        }
        for (name, permissions) in &accounts.roles {
            if !roles.contains(name) {
                admin
                    .role_add(etcd::AuthRoleAddRequest { name: name.clone() })
                    .await?;
                self.changes.push(format!("added the role {name}"));
            }
            self.permissions(&admin, name, permissions).await?;
        }
        let users = admin.user_list(etcd::AuthUserListRequest {}).await?.users;
        // The caller comes last, because a new password ends its login.
        let caller = self
            .identity
            .credentials
            .as_ref()
            .map_or(ROOT, |own| &own.user)
            .to_owned();
        let mut ordered: Vec<_> = accounts.users.iter().collect();
        ordered.sort_by_key(|(name, _)| **name == caller);
        for (name, user) in ordered {
            let exists = users.contains(name);
            if !exists {
                self.add(&admin, name, user).await?;
            }
            self.roles(&admin, name, &user.roles).await?;
            if exists {
                self.password(&admin, name, user, is_on).await?;
            }
        }
        if !is_on {
            admin.auth_enable(etcd::AuthEnableRequest {}).await?;
            self.changes.push("turned authentication on".to_owned());
        }
        Ok(())
    }

    async fn permissions(&mut self, admin: &Client, role: &str, wanted: &[Permission]) -> Result<(), Error> {
        let present = admin
            .role_get(etcd::AuthRoleGetRequest {
                role: role.to_owned(),
            })
            .await?
            .perm;
        let mut is_changed = false;
        // A grant replaces the access to the same keys.
        for permission in wanted.iter().filter(|wanted| !present.contains(wanted)) {
            let (name, perm) = (role.to_owned(), Some(permission.clone()));
            admin
                .role_grant_permission(etcd::AuthRoleGrantPermissionRequest { name, perm })
                .await?;
            is_changed = true;
        }
        for Permission { key, range_end, .. } in present {
            if !wanted
                .iter()
                .any(|wanted| wanted.key == key && wanted.range_end == range_end)
            {
                let role = role.to_owned();
                admin
                    .role_revoke_permission(etcd::AuthRoleRevokePermissionRequest { role, key, range_end })
                    .await?;
                is_changed = true;
            }
        }
        self.changes
            .extend(is_changed.then(|| format!("set the permissions of the role {role}")));
        Ok(())
    }

    async fn add(&mut self, admin: &Client, name: &str, user: &User) -> Result<(), Error> {
        let no_password = user.password.is_none();
        let request = etcd::AuthUserAddRequest {
            name: name.to_owned(),
            password: user.password.clone().unwrap_or_default(),
            options: Some(UserAddOptions { no_password }),
            ..Default::default()
        };
        admin.user_add(request).await?;
        self.changes.push(format!("added the user {name}"));
        note_dropped_line_end(name, user);
        Ok(())
    }

    async fn roles(&mut self, admin: &Client, name: &str, wanted: &[String]) -> Result<(), Error> {
        let present = admin
            .user_get(etcd::AuthUserGetRequest {
                name: name.to_owned(),
            })
            .await?
            .roles;
        for role in wanted.iter().filter(|role| !present.contains(role)) {
            let request = etcd::AuthUserGrantRoleRequest {
                user: name.to_owned(),
                role: role.clone(),
            };
            admin.user_grant_role(request).await?;
            self.changes.push(format!("granted the role {role} to {name}"));
        }
        for role in present.iter().filter(|role| !wanted.contains(role)) {
            let request = etcd::AuthUserRevokeRoleRequest {
                name: name.to_owned(),
                role: role.clone(),
            };
            admin.user_revoke_role(request).await?;
            self.changes.push(format!("revoked the role {role} from {name}"));
        }
        Ok(())
    }

    /// Only a login tells whether a password is the stored one. While authentication is off, every login succeeds.
    async fn is_password(&self, name: &str, password: &str) -> Result<bool, Error> {
        match self.client(Some(credentials(name, password)))?.log_in().await {
            Err(error) if matches!(error.kind(), ErrorKind::Unauthenticated | ErrorKind::Invalid) => {
                Ok(false)
            }
            login => login.map(|()| true),
        }
    }

    async fn password(&mut self, admin: &Client, name: &str, user: &User, is_on: bool) -> Result<(), Error> {
        let Some(password) = &user.password else {
            return Ok(());
        };
        if is_on && self.is_password(name, password).await? {
            return Ok(());
        }
        // Applications may send the same variable, so a change would lock them out.
        if let Some(stored) = &user.with_line_end
            && is_on
            && self.is_password(name, stored).await?
        {
            eprintln!(
                "warning: the stored password of {name} ends with a line end, so nobody can type it; to change that, \
                 remove the line end from the variable"
            );
            return Ok(());
        }
        let request = etcd::AuthUserChangePasswordRequest {
            name: name.to_owned(),
            password: password.clone(),
            ..Default::default()
        };
        admin.user_change_password(request).await?;
        self.changes.push(format!("set the password of {name}"));
        note_dropped_line_end(name, user);
        Ok(())
    }
}

fn note_dropped_line_end(name: &str, user: &User) {
    if user.with_line_end.is_some() {
        eprintln!(
            "the password of {name} is stored without the final line end of its variable; applications must drop it too"
        );
    }
}

fn credentials(name: &str, password: &str) -> Credentials {
    Credentials {
        user: name.to_owned(),
        password: password.to_owned(),
    }
}
