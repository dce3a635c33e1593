//! `role`: roles and their permissions.

use std::ffi::OsString;

use bytes::Bytes;
use clap::{Args, Subcommand, ValueEnum};
use kvorum_cli::failure::Failure;
use kvorum_cli::permitted::warn_of_wildcard;
use kvorum_cli::records::record::{ExportLine, revision};
use kvorum_client::proto::auth::Permission;
use kvorum_client::proto::auth::permission::Type;
use kvorum_client::proto::etcd;
use kvorum_client::{Client, permission, prefix_range};
use serde_json::{Value, json};

use super::auth::{done, names};
use crate::{ClientArgs, Output, TIMEOUT, bytes, key, run_client};

/// Manage roles and their permissions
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

/// Runs a `role` command.
pub fn run(args: RoleArgs) -> Result<(), Failure> {
    run_client(args.client().clone(), execute(args))
}

pub(crate) async fn execute(args: RoleArgs) -> Result<(), Failure> {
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
            warn_of_wildcard(&key);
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
