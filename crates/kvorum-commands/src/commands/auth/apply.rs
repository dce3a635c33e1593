//! `auth apply`: makes the users and roles of a file exist as they stand there, and turns authentication on.
//!
//! Only differences are written, because each change makes the JSON Web Tokens of all users too old. All grants come before the
//! first revocation, because a watch ends as soon as its user lacks the permission.

mod file;
mod grants;
mod lockout;
mod prune;

use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use kvorum_cli::failure::Failure;
use kvorum_client::proto::auth::UserAddOptions;
use kvorum_client::proto::{EtcdError, etcd};
use kvorum_client::{Client, Credentials, Error, ErrorKind};
use serde_json::json;

use self::file::{Accounts, ROOT, User};
use super::{refusal, takes_no_password};
use crate::patience::Patience;
use crate::{ClientArgs, Output, TIMEOUT, site};

const LOCKED_OUT: &str = "root would be locked out, because it has no password, and this connection has no certificate that the \
                          member accepts for an administrator; give root a password in the file, or connect with root's --cert \
                          to a member with --client-cert-auth";

#[derive(Args)]
#[command(
    after_help = "Users and roles that the file lacks are listed, and stay unless --prune is given. Without --user, the command \
                  logs in as root with the password from the file."
)]
pub(crate) struct ApplyArgs {
    /// TOML file with the tables [users.NAME] and [roles.NAME]
    file: PathBuf,
    /// Delete the users and roles that the file lacks, except the caller and users with kvorum:copy or kvorum:fence
    #[arg(long)]
    prune: bool,
    /// Show the changes, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Succeed without a change if another site is the primary
    #[arg(long)]
    if_writable: bool,
    #[command(flatten)]
    patience: Patience,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

struct Applying<'a> {
    args: &'a ApplyArgs,
    /// The user that this command acts as.
    caller: String,
    identity: kvorum_cli::args::Identity,
    endpoints: Vec<String>,
    /// What was changed, one line each.
    changes: Vec<String>,
    /// What stays although the file lacks it, one line each.
    kept: Vec<String>,
}

pub(crate) async fn apply(args: &ApplyArgs, client: &Client) -> Result<(), Failure> {
    let accounts = file::read(&args.file)?;
    let identity = args.client.identity()?;
    let caller = match (&identity.credentials, &accounts.users[ROOT].password) {
        _ if identity.token.is_some() => {
            Some(client.inspect().permits(Default::default()).await?.user).filter(|user| !user.is_empty())
        }
        (Some(credentials), _) => Some(credentials.user.clone()),
        (None, None) => identity
            .tls
            .cert_file
            .as_deref()
            .and_then(lockout::user_of_certificate),
        (None, Some(_)) => None,
    };

    let mut applying = Applying {
        args,
        caller: caller.unwrap_or_else(|| ROOT.to_owned()),
        identity,
        endpoints: client.endpoints(),
        changes: Vec::new(),
        kept: Vec::new(),
    };
    let applied = args
        .patience
        .repeat(async || Ok(applying.all(&accounts).await?))
        .await;

    let mut out = Output::start();
    applying.print(&mut out, applied.is_ok())?;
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
    fn print(&self, out: &mut Output, is_complete: bool) -> Result<(), Failure> {
        if self.args.client.json() {
            return out
                .json(&json!({"changes": self.changes, "kept": self.kept, "dry_run": self.args.dry_run}));
        }
        if is_complete && self.changes.is_empty() && self.kept.is_empty() {
            return out.line(b"nothing to change");
        }

        let remark = if self.args.dry_run { " (dry run)" } else { "" };
        for change in &self.changes {
            writeln!(out, "{change}{remark}")?;
        }
        self.kept.iter().try_for_each(|line| out.line(line.as_bytes()))
    }

    /// Sends a request that changes the cluster, unless this is a dry run.
    async fn write<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<(), Error> {
        if !self.args.dry_run {
            request.await?;
        }
        Ok(())
    }

    fn keep(&mut self, subject: &str, reason: &str) {
        self.kept
            .push(format!("{subject} is not in the file, and stays: {reason}"));
    }

    fn client(&self, credentials: Option<Credentials>) -> Result<Client, Error> {
        let mut identity = self.identity.clone();
        (identity.credentials, identity.token) = (credentials, None);
        identity.client(
            self.endpoints.clone(),
            self.args.client.timeout.unwrap_or(TIMEOUT),
        )
    }

    /// The client of --user or of a token, or else of root.
    async fn admin(&self, root: &User) -> Result<Client, Error> {
        if self.identity.credentials.is_some() || self.identity.token.is_some() {
            let timeout = self.args.client.timeout.unwrap_or(TIMEOUT);
            return self.identity.client(self.endpoints.clone(), timeout);
        }
        let password = match (&root.password, &root.with_line_end) {
            (Some(password), Some(stored)) if !self.is_password(ROOT, password).await? => Some(stored),
            (password, _) => password.as_ref(),
        };
        self.client(password.map(|password| credentials(ROOT, password)))
    }

    async fn all(&mut self, accounts: &Accounts) -> Result<(), Error> {
        // Each attempt finds these again.
        self.kept.clear();
        let admin = self.admin(&accounts.users[ROOT]).await?;
        let is_on = admin.auth_status(etcd::AuthStatusRequest {}).await?.enabled;
        let roles = admin.role_list(etcd::AuthRoleListRequest {}).await?.roles;
        let users = admin.user_list(etcd::AuthUserListRequest {}).await?.users;
        check(&admin, accounts, &users, &roles).await?;
        if !is_on && !self.has_way_in(&admin, accounts, &users).await? {
            return Err(refusal(LOCKED_OUT.to_owned()));
        }

        let mut revocations = Vec::new();
        for (name, permissions) in &accounts.roles {
            let present = if roles.contains(name) {
                let request = etcd::AuthRoleGetRequest { role: name.clone() };
                admin.role_get(request).await?.perm
            } else {
                let request = etcd::AuthRoleAddRequest { name: name.clone() };
                self.write(admin.role_add(request)).await?;
                self.changes.push(format!("added the role {name}"));
                Vec::new()
            };
            revocations.extend(
                self.grant_permissions(&admin, name, &present, permissions)
                    .await?,
            );
        }
        for (name, user) in &accounts.users {
            let present = if users.contains(name) {
                roles_of(&admin, name).await?
            } else {
                self.add(&admin, name, user).await?;
                Vec::new()
            };
            revocations.extend(self.grant_roles(&admin, name, &present, &user.roles).await?);
        }
        for revocation in revocations {
            self.revoke(&admin, revocation).await?;
        }
        self.prune(&admin, accounts, &users, &roles).await?;

        // The caller comes last, because a new password ends its login.
        let mut existing: Vec<_> = accounts
            .users
            .iter()
            .filter(|(name, _)| users.contains(name))
            .collect();
        existing.sort_by_key(|(name, _)| **name == self.caller);
        for (name, user) in existing {
            self.password(&admin, name, user, is_on).await?;
        }

        if !is_on {
            self.write(admin.auth_enable(etcd::AuthEnableRequest {})).await?;
            self.changes.push("turned authentication on".to_owned());
        }
        Ok(())
    }

    /// Whether an administrator can log in once the file is applied. `users` are those of the cluster.
    async fn has_way_in(&self, admin: &Client, accounts: &Accounts, users: &[String]) -> Result<bool, Error> {
        let has_root = |roles: &[String]| roles.iter().any(|role| role == ROOT);
        for (name, user) in accounts.users.iter().filter(|(_, user)| has_root(&user.roles)) {
            if user.password.is_some() {
                return Ok(true);
            }
            if users.contains(name)
                && admin
                    .inspect()
                    .login(name)
                    .await?
                    .is_some_and(|login| login.has_password)
            {
                return Ok(true);
            }
        }

        let certified = match admin.inspect().login("").await? {
            Some(login) => login.certificate_user,
            // etcd does not say whether it takes users from certificates.
            None => {
                let certificate = self.identity.tls.cert_file.as_deref();
                certificate
                    .and_then(lockout::user_of_certificate)
                    .unwrap_or_default()
            }
        };
        if let Some(user) = accounts.users.get(&certified) {
            return Ok(has_root(&user.roles));
        }
        // The caller stays even if the file lacks it.
        let stays = certified == self.caller && users.contains(&certified);
        Ok(stays && has_root(&roles_of(admin, &certified).await?))
    }

    async fn add(&mut self, admin: &Client, name: &str, user: &User) -> Result<(), Error> {
        let no_password = user.password.is_none();
        let request = etcd::AuthUserAddRequest {
            name: name.to_owned(),
            password: user.password.clone().unwrap_or_default(),
            options: Some(UserAddOptions { no_password }),
            ..Default::default()
        };
        self.write(admin.user_add(request)).await?;
        self.changes.push(format!("added the user {name}"));
        note_dropped_line_end(name, user);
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
        crate::commands::token::report_lasting(admin, name).await;
        self.write(admin.user_change_password(request)).await?;
        // etcd does not say beforehand that it drops the password.
        if is_on && !self.args.dry_run && !self.is_password(name, password).await? {
            return Err(takes_no_password(name));
        }
        self.changes.push(format!("set the password of {name}"));
        note_dropped_line_end(name, user);
        Ok(())
    }
}

/// Checks the file against the `users` and `roles` of the cluster, before anything is written.
async fn check(admin: &Client, accounts: &Accounts, users: &[String], roles: &[String]) -> Result<(), Error> {
    let exists = |role: &String| role == ROOT || roles.contains(role) || accounts.roles.contains_key(role);
    for (name, user) in &accounts.users {
        if let Some(role) = user.roles.iter().find(|role| !exists(role)) {
            return Err(refusal(format!(
                "the user {name} has the role `{role}`, which is neither in the file nor in the cluster"
            )));
        }
        if user.password.is_some()
            && users.contains(name)
            && let Some(login) = admin.inspect().login(name).await?
            && login.is_passwordless
        {
            return Err(takes_no_password(name));
        }
    }
    Ok(())
}

async fn roles_of(admin: &Client, user: &str) -> Result<Vec<String>, Error> {
    let request = etcd::AuthUserGetRequest {
        name: user.to_owned(),
    };
    Ok(admin.user_get(request).await?.roles)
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
