//! `auth`, `user` and `role`: authentication, users and permissions.

use std::ffi::OsString;

use bytes::Bytes;
use clap::{Args, Subcommand, ValueEnum};
use kvorum_cli::failure::Failure;
use kvorum_cli::password::{UserArg, parse_user};
use kvorum_client::proto::auth::{Permission, UserAddOptions, permission::Type};
use kvorum_client::proto::etcd;
use kvorum_client::{Client, permission, prefix_range};
use serde_json::{Value, json};

use crate::accounts::{self, ApplyArgs};
use crate::record::{ExportLine, revision};
use crate::{ClientArgs, Output, TIMEOUT, bytes, key};

/// Arguments of `auth`.
#[derive(Args)]
pub struct AuthArgs {
    #[command(subcommand)]
    action: AuthAction,
}

#[derive(Subcommand)]
enum AuthAction {
    /// Require authentication; needs a user `root` with the role `root`
    Enable {
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Stop requiring authentication
    Disable {
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Create the users and roles of a file, and require authentication
    Apply(ApplyArgs),
    /// Show whether authentication is enabled
    Status {
        #[command(flatten)]
        client: ClientArgs,
    },
}

/// Arguments of `user`.
#[derive(Args)]
pub struct UserArgs {
    #[command(subcommand)]
    action: UserAction,
}

#[derive(Subcommand)]
enum UserAction {
    /// Add a user
    Add {
        /// Name and password of the user. The password is read from standard input if omitted
        #[arg(value_name = "NAME[:PASSWORD]", value_parser = parse_user)]
        name: UserArg,
        /// Create the user without a password
        #[arg(long)]
        no_password: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Delete a user
    Delete {
        /// Name
        name: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Change a user's password
    Passwd {
        /// Name and password of the user. The password is read from standard input if omitted
        #[arg(value_name = "NAME[:PASSWORD]", value_parser = parse_user)]
        name: UserArg,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// List the roles of a user
    Get {
        /// Name
        name: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// List the users
    List {
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Grant a role to a user
    GrantRole {
        /// Name of the user
        name: String,
        /// Name of the role; the role `root` has all permissions
        role: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Revoke a role from a user
    RevokeRole {
        /// Name of the user
        name: String,
        /// Name of the role
        role: String,
        #[command(flatten)]
        client: ClientArgs,
    },
}

/// Arguments of `role`.
#[derive(Args)]
pub struct RoleArgs {
    #[command(subcommand)]
    action: RoleAction,
}

/// The keys to which a permission applies.
#[derive(Args)]
struct RangeArgs {
    /// Key, or start of the range
    key: OsString,
    /// End of the range, excluded
    end: Option<OsString>,
    /// All keys that start with KEY; an empty KEY matches every key
    #[arg(long, conflicts_with_all = ["end", "from_key"])]
    prefix: bool,
    /// All keys that are greater than or equal to KEY, compared byte by byte
    #[arg(long, conflicts_with = "end")]
    from_key: bool,
}

impl RangeArgs {
    fn range(self) -> Result<(Bytes, Bytes), Failure> {
        if self.prefix {
            return Ok(prefix_range(&bytes(self.key)));
        }
        let end = match (self.from_key, self.end) {
            (true, _) => Bytes::from_static(&[0]),
            (false, end) => end.map(bytes).unwrap_or_default(),
        };
        Ok((key(self.key)?, end))
    }
}

/// The type of a permission.
#[derive(Clone, Copy, ValueEnum)]
enum Access {
    /// Read
    Read,
    /// Write and delete
    Write,
    /// Read, write and delete
    Readwrite,
}

#[derive(Subcommand)]
enum RoleAction {
    /// Add a role
    Add {
        /// Name
        name: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Delete a role
    Delete {
        /// Name
        name: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// List the permissions of a role
    Get {
        /// Name
        name: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// List the roles
    List {
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Grant a role access to keys
    GrantPermission {
        /// Name of the role
        name: String,
        /// Type of access
        access: Access,
        #[command(flatten)]
        range: RangeArgs,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Revoke a permission; give the same key or range as when it was granted
    RevokePermission {
        /// Name of the role
        name: String,
        #[command(flatten)]
        range: RangeArgs,
        #[command(flatten)]
        client: ClientArgs,
    },
}

impl AuthArgs {
    /// The client options.
    pub fn client(&self) -> &ClientArgs {
        match &self.action {
            AuthAction::Enable { client }
            | AuthAction::Disable { client }
            | AuthAction::Apply(ApplyArgs { client, .. })
            | AuthAction::Status { client } => client,
        }
    }
}

impl UserArgs {
    /// The client options.
    pub fn client(&self) -> &ClientArgs {
        match &self.action {
            UserAction::Add { client, .. }
            | UserAction::Delete { client, .. }
            | UserAction::Passwd { client, .. }
            | UserAction::Get { client, .. }
            | UserAction::List { client }
            | UserAction::GrantRole { client, .. }
            | UserAction::RevokeRole { client, .. } => client,
        }
    }
}

impl RoleArgs {
    /// The client options.
    pub fn client(&self) -> &ClientArgs {
        match &self.action {
            RoleAction::Add { client, .. }
            | RoleAction::Delete { client, .. }
            | RoleAction::Get { client, .. }
            | RoleAction::List { client }
            | RoleAction::GrantPermission { client, .. }
            | RoleAction::RevokePermission { client, .. } => client,
        }
    }
}

/// Prints the result of a successful change: `OK`, or the revision as JSON.
fn done(json: bool, header: Option<&etcd::ResponseHeader>) -> Result<(), Failure> {
    let mut out = Output::start();
    match json {
        true => out.json(&json!({"revision": revision(header)}))?,
        false => out.line(b"OK")?,
    }
    out.end()
}

/// Prints names, one per line.
fn names(
    json: bool,
    header: Option<&etcd::ResponseHeader>,
    what: &str,
    names: &[String],
) -> Result<(), Failure> {
    let mut out = Output::start();
    match json {
        true => out.json(&json!({"revision": revision(header), what: names}))?,
        false => names.iter().try_for_each(|name| out.line(name.as_bytes()))?,
    }
    out.end()
}

/// Runs an `auth` command.
pub async fn auth(args: AuthArgs) -> Result<(), Failure> {
    let json = args.client().json();
    let client = args.client().client(TIMEOUT)?;
    match args.action {
        AuthAction::Apply(args) => accounts::apply(&args, &client).await,
        AuthAction::Enable { .. } => {
            let answer = client.auth_enable(etcd::AuthEnableRequest {}).await?;
            done(json, answer.header.as_ref())
        }
        AuthAction::Disable { .. } => {
            let answer = client.auth_disable(etcd::AuthDisableRequest {}).await?;
            done(json, answer.header.as_ref())
        }
        AuthAction::Status { .. } => {
            let answer = client.auth_status(etcd::AuthStatusRequest {}).await?;
            let (enabled, auth_revision) = (answer.enabled, answer.auth_revision);
            let mut out = Output::start();
            match json {
                true => out.json(&json!({"enabled": enabled, "auth_revision": auth_revision}))?,
                false => {
                    let state = if enabled { "on" } else { "off" };
                    out.line(format!("authentication is {state}, auth revision {auth_revision}").as_bytes())?;
                }
            }
            out.end()
        }
    }
}

/// Runs a `user` command.
pub async fn user(args: UserArgs) -> Result<(), Failure> {
    let json = args.client().json();
    let client = args.client().client(TIMEOUT)?;
    let header = match args.action {
        UserAction::Add {
            name, no_password, ..
        } => {
            let request = etcd::AuthUserAddRequest {
                name: name.name().to_owned(),
                password: if no_password {
                    String::new()
                } else {
                    new_password(&name)?
                },
                options: Some(UserAddOptions { no_password }),
                ..Default::default()
            };
            client.user_add(request).await?.header
        }
        UserAction::Delete { name, .. } => {
            client
                .user_delete(etcd::AuthUserDeleteRequest { name })
                .await?
                .header
        }
        UserAction::Passwd { name, .. } => {
            let request = etcd::AuthUserChangePasswordRequest {
                name: name.name().to_owned(),
                password: new_password(&name)?,
                ..Default::default()
            };
            client.user_change_password(request).await?.header
        }
        UserAction::Get { name, .. } => {
            let answer = client.user_get(etcd::AuthUserGetRequest { name }).await?;
            return names(json, answer.header.as_ref(), "roles", &answer.roles);
        }
        UserAction::List { .. } => {
            let answer = client.user_list(etcd::AuthUserListRequest {}).await?;
            return names(json, answer.header.as_ref(), "users", &answer.users);
        }
        UserAction::GrantRole { name: user, role, .. } => {
            let request = etcd::AuthUserGrantRoleRequest { user, role };
            client.user_grant_role(request).await?.header
        }
        UserAction::RevokeRole { name, role, .. } => {
            let request = etcd::AuthUserRevokeRoleRequest { name, role };
            client.user_revoke_role(request).await?.header
        }
    };
    done(json, header.as_ref())
}

/// Reads a new password. Refuses an empty one, because anyone could log in with it.
fn new_password(user: &UserArg) -> Result<String, Failure> {
    let password = user.new_password()?;
    match password.is_empty() {
        true => Err(Failure::usage(
            "the password is empty; to create a user without a password, use `user add --no-password`",
        )),
        false => Ok(password),
    }
}

/// Runs a `role` command.
pub async fn role(args: RoleArgs) -> Result<(), Failure> {
    let json = args.client().json();
    let client = args.client().client(TIMEOUT)?;
    let header = match args.action {
        RoleAction::Add { name, .. } => client.role_add(etcd::AuthRoleAddRequest { name }).await?.header,
        RoleAction::Delete { name: role, .. } => {
            client
                .role_delete(etcd::AuthRoleDeleteRequest { role })
                .await?
                .header
        }
        RoleAction::Get { name, .. } => return permissions(&client, json, name).await,
        RoleAction::List { .. } => {
            let answer = client.role_list(etcd::AuthRoleListRequest {}).await?;
            return names(json, answer.header.as_ref(), "roles", &answer.roles);
        }
        RoleAction::GrantPermission {
            name, access, range, ..
        } => {
            let access = match access {
                Access::Read => Type::Read,
                Access::Write => Type::Write,
                Access::Readwrite => Type::Readwrite,
            };
            let (key, end) = range.range()?;
            let perm = Some(permission(access, key, end));
            let request = etcd::AuthRoleGrantPermissionRequest { name, perm };
            client.role_grant_permission(request).await?.header
        }
        RoleAction::RevokePermission {
            name: role, range, ..
        } => {
            let (key, range_end) = range.range()?;
            let request = etcd::AuthRoleRevokePermissionRequest { role, key, range_end };
            client.role_revoke_permission(request).await?.header
        }
    };
    done(json, header.as_ref())
}

async fn permissions(client: &Client, json: bool, role: String) -> Result<(), Failure> {
    let answer = client.role_get(etcd::AuthRoleGetRequest { role }).await?;
    let mut out = Output::start();
    match json {
        true => {
            let permissions: Vec<Value> = answer.perm.iter().map(in_json).collect();
            out.json(&json!({"revision": revision(answer.header.as_ref()), "permissions": permissions}))?;
        }
        false => {
            for permission in &answer.perm {
                let access = access_name(permission);
                out.pair(access.as_bytes(), &shown(permission))?;
            }
        }
    }
    out.end()
}

fn access_name(permission: &Permission) -> &'static str {
    match permission.perm_type() {
        Type::Read => "read",
        Type::Write => "write",
        Type::Readwrite => "readwrite",
    }
}

/// Formats the keys of a permission: `KEY`, `[KEY, END)` or `[KEY, ∞)`.
fn shown(permission: &Permission) -> Vec<u8> {
    match &*permission.range_end {
        [] => permission.key.to_vec(),
        [0] => [b"[", &*permission.key, ", ∞)".as_bytes()].concat(),
        end => [b"[", &*permission.key, b", ", end, b")"].concat(),
    }
}

fn in_json(permission: &Permission) -> Value {
    let mut line = json!({"access": access_name(permission)});
    for (name, bytes) in [("key", &permission.key), ("range_end", &permission.range_end)] {
        let ExportLine { key, key_b64, .. } = ExportLine::new(bytes, b"");
        match key {
            Some("") if name == "range_end" => {}
            Some(text) => line[name] = json!(text),
            None => line[format!("{name}_b64")] = json!(key_b64),
        }
    }
    line
}
