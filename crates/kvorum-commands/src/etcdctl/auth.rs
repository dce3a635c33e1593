//! `auth`, `user` and `role`.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};

use bytes::Bytes;
use clap::ArgMatches;
use kvorum_cli::password::parse_user;
use kvorum_cli::permitted::warn_of_wildcard;
use kvorum_client::proto::auth::permission::Type;
use kvorum_client::proto::auth::{Permission, UserAddOptions};
use kvorum_client::proto::{EtcdError, etcd};
use kvorum_client::{Client, Error, permission, prefix_range};

use crate::etcdctl::keys::bytes;
use crate::etcdctl::line::{exactly, given, text, text_of};
use crate::etcdctl::print::{self, Printer};
use crate::etcdctl::{Failed, Global};

const ROOT: &str = "root";
/// The range end that means "no upper bound", and the smallest key.
const NUL: Bytes = Bytes::from_static(&[0]);

/// Runs `auth enable`, `auth disable` or `auth status`.
pub async fn auth(global: &Global, what: &str, matches: &ArgMatches) -> Result<(), Failed> {
    let [] = exactly(
        matches,
        &format!("auth {what} command does not accept any arguments"),
    )?;
    let client = global.client().await?;
    match what {
        "enable" => {
            enable(&client).await?;
            print::lines("Authentication Enabled")
        }
        "disable" => {
            client.auth_disable(etcd::AuthDisableRequest {}).await?;
            print::lines("Authentication Disabled")
        }
        _ => {
            let status = client.auth_status(etcd::AuthStatusRequest {}).await?;
            let lines = format!(
                "Authentication Status: {}\nAuthRevision: {}",
                status.enabled, status.auth_revision
            );
            global.printer().confirm(&status, &lines)
        }
    }
}

/// Enables authentication. If the user root lacks the role root, creates the role and grants it first.
async fn enable(client: &Client) -> Result<(), Error> {
    match client.auth_enable(etcd::AuthEnableRequest {}).await {
        Err(error) if error.is(EtcdError::NoRootRole) => {}
        outcome => return outcome.map(drop),
    }
    match client
        .role_add(etcd::AuthRoleAddRequest { name: ROOT.into() })
        .await
    {
        Err(error) if !error.is(EtcdError::AlreadyExists) => return Err(error),
        _ => {}
    }
    let (user, role) = (ROOT.into(), ROOT.into());
    client
        .user_grant_role(etcd::AuthUserGrantRoleRequest { user, role })
        .await?;
    client.auth_enable(etcd::AuthEnableRequest {}).await.map(drop)
}

/// Runs the `user` subcommand `what`.
pub async fn user(global: &Global, what: &str, matches: &ArgMatches) -> Result<(), Failed> {
    let name = || {
        let missing = format!("user {what} command requires user name as its argument");
        exactly(matches, &missing).map(|[name]| name)
    };
    let mut out = global.printer();
    match what {
        "add" => {
            let request = new_user(name()?, matches)?;
            let line = format!("User {} created", request.name);
            out.confirm(&global.client().await?.user_add(request).await?, &line)
        }
        "delete" => {
            let request = etcd::AuthUserDeleteRequest { name: name()? };
            let line = format!("User {} deleted", request.name);
            out.confirm(&global.client().await?.user_delete(request).await?, &line)
        }
        "get" => show_user(global, name()?, matches.get_flag("detail")).await,
        "list" => {
            let [] = exactly(matches, "user list command requires no arguments")?;
            let list = global
                .client()
                .await?
                .user_list(etcd::AuthUserListRequest {})
                .await?;
            out.response(&list, |out| {
                list.users.iter().try_for_each(|user| writeln!(out, "{user}"))
            })
        }
        "passwd" => {
            let name = name()?;
            let request = etcd::AuthUserChangePasswordRequest {
                password: new_password(&name, matches)?,
                name,
                ..Default::default()
            };
            out.confirm(
                &global.client().await?.user_change_password(request).await?,
                "Password updated",
            )
        }
        "grant-role" => {
            let [user, role] = exactly(
                matches,
                "user grant command requires user name and role name as its argument",
            )?;
            let line = format!("Role {role} is granted to user {user}");
            let request = etcd::AuthUserGrantRoleRequest { user, role };
            out.confirm(&global.client().await?.user_grant_role(request).await?, &line)
        }
        _ => {
            let [name, role] = exactly(
                matches,
                "user revoke-role requires user name and role name as its argument",
            )?;
            let line = format!("Role {role} is revoked from user {name}");
            let request = etcd::AuthUserRevokeRoleRequest { name, role };
            out.confirm(&global.client().await?.user_revoke_role(request).await?, &line)
        }
    }
}

/// The request of `user add`. `argument` is `NAME` or, without a flag for the password, `NAME:PASSWORD`.
fn new_user(argument: String, matches: &ArgMatches) -> Result<etcd::AuthUserAddRequest, Failed> {
    let no_password = matches.get_flag("no-password");
    let (name, password) = match (text_of(matches, "new-user-password"), argument.split_once(':')) {
        _ if no_password => (&*argument, String::new()),
        ("", Some(("", _))) => return Err(Failed::arguments("empty user name is not allowed")),
        ("", Some((name, password))) => (name, password.to_owned()),
        ("", None) => (&*argument, new_password(&argument, matches)?),
        (password, _) => (&*argument, password.to_owned()),
    };
    Ok(etcd::AuthUserAddRequest {
        name: name.to_owned(),
        password,
        options: Some(UserAddOptions { no_password }),
        ..Default::default()
    })
}

/// Reads a new password from standard input: twice, unless `--interactive` is false.
fn new_password(name: &str, matches: &ArgMatches) -> Result<String, Failed> {
    let unread = |failure| Failed::arguments(format!("failed to ask password: {failure}"));
    // The name is only for the prompt. The text after a colon would count as the password.
    let user = || parse_user(&name.replace(':', " ")).map_err(Failed::arguments);
    let password = match matches.get_flag("interactive") {
        false => user()?.password().map_err(unread)?,
        true if io::stdin().is_terminal() => user()?.new_password().map_err(unread)?,
        true => {
            let first = user()?.password().map_err(unread)?;
            if user()?.password().unwrap_or_default() != first {
                return Err(Failed::arguments("given passwords are different"));
            }
            first
        }
    };
    match password.trim() {
        "" => Err(Failed::arguments("empty password")),
        password => Ok(password.to_owned()),
    }
}

async fn show_user(global: &Global, name: String, with_permissions: bool) -> Result<(), Failed> {
    let client = global.client().await?;
    let heading = format!("User: {name}");
    let user = client.user_get(etcd::AuthUserGetRequest { name }).await?;
    if !with_permissions {
        let roles: String = user.roles.iter().map(|role| format!(" {role}")).collect();
        return global
            .printer()
            .confirm(&user, &format!("{heading}\nRoles:{roles}"));
    }
    print::lines(&heading)?;
    for role in user.roles {
        print::lines("")?;
        show_role(global, &client, role).await?;
    }
    Ok(())
}

/// Runs the `role` subcommand `what`.
pub async fn role(global: &Global, what: &str, matches: &ArgMatches) -> Result<(), Failed> {
    let name = || {
        let missing = format!("role {what} command requires role name as its argument");
        exactly(matches, &missing).map(|[name]| name)
    };
    let mut out = global.printer();
    match (what, given(matches).as_slice()) {
        ("add", _) => {
            let request = etcd::AuthRoleAddRequest { name: name()? };
            let line = format!("Role {} created", request.name);
            out.confirm(&global.client().await?.role_add(request).await?, &line)
        }
        ("delete", _) => {
            let request = etcd::AuthRoleDeleteRequest { role: name()? };
            let line = format!("Role {} deleted", request.role);
            out.confirm(&global.client().await?.role_delete(request).await?, &line)
        }
        ("get", _) => {
            let role = name()?;
            show_role(global, &global.client().await?, role).await
        }
        ("list", _) => {
            let [] = exactly(matches, "role list command requires no arguments")?;
            let list = global
                .client()
                .await?
                .role_list(etcd::AuthRoleListRequest {})
                .await?;
            out.response(&list, |out| {
                list.roles.iter().try_for_each(|role| writeln!(out, "{role}"))
            })
        }
        ("grant-permission", [role, access, key, end @ ..]) => {
            let (name, access) = (text(role)?, text(access)?);
            let access = Type::from_str_name(&access.to_uppercase())
                .ok_or_else(|| Failed::arguments(format!("invalid permission type: {access}")))?;
            let (key, range_end) = range(matches, key, end)?;
            let line = format!("Role {name} updated");
            warn_of_wildcard(&key);
            let perm = Some(permission(access, key, range_end));
            let request = etcd::AuthRoleGrantPermissionRequest { name, perm };
            out.confirm(
                &global.client().await?.role_grant_permission(request).await?,
                &line,
            )
        }
        ("grant-permission", _) => Err(Failed::arguments(
            "role grant command requires role name, permission type, and key [endkey] as its argument",
        )),
        (_, [role, first, end @ ..]) => {
            let (role, (key, range_end)) = (text(role)?, range(matches, first, end)?);
            let kind = if range_end.is_empty() { "key" } else { "range" };
            let (start, end) = (
                format!("Permission of {kind} "),
                format!(" is revoked from role {role}\n"),
            );
            let line = [
                start.as_bytes(),
                &interval(&bytes(first), &range_end),
                end.as_bytes(),
            ]
            .concat();
            let request = etcd::AuthRoleRevokePermissionRequest { role, key, range_end };
            let answer = global.client().await?.role_revoke_permission(request).await?;
            out.response(&answer, |out| out.write_all(&line))
        }
        _ => Err(Failed::arguments(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        )),
    }
}

/// The `(key, range_end)` of a permission.
fn range(matches: &ArgMatches, key: &OsString, end: &[&OsString]) -> Result<(Bytes, Bytes), Failed> {
    let unexpected = |flag| {
        Err(Failed::arguments(format!(
            "unexpected endkey argument with {flag} flag"
        )))
    };
    let key = if key.is_empty() { NUL } else { bytes(key) };
    let range_end = match (
        end.first(),
        matches.get_flag("prefix"),
        matches.get_flag("from-key"),
    ) {
        (None, true, true) => {
            return Err(Failed::arguments(
                "--from-key and --prefix flags are mutually exclusive",
            ));
        }
        (Some(_), true, _) => return unexpected("--prefix"),
        (Some(_), _, true) => return unexpected("--from-key"),
        // An argument cannot contain a NUL, so the key was empty. etcdctl ignores an end then.
        (_, false, false) if key == NUL => Bytes::new(),
        (Some(end), ..) => bytes(end),
        (None, true, _) if key != NUL => prefix_range(&key).1,
        (None, false, false) => Bytes::new(),
        (None, ..) => NUL,
    };
    Ok((key, range_end))
}

/// One key, or a range as `[KEY, END)`.
fn interval(key: &[u8], range_end: &[u8]) -> Vec<u8> {
    match range_end {
        b"" => key.to_vec(),
        b"\0" => [b"[", key, b", <open ended>"].concat(),
        end => [b"[", key, b", ", end, b")"].concat(),
    }
}

async fn show_role(global: &Global, client: &Client, role: String) -> Result<(), Failed> {
    let answer = client
        .role_get(etcd::AuthRoleGetRequest { role: role.clone() })
        .await?;
    let everything = [permission(Type::Readwrite, "", NUL)];
    let permissions = match answer.perm.as_slice() {
        [] if role == ROOT => &everything,
        listed => listed,
    };
    global.printer().response(&answer, |out| {
        writeln!(out, "Role {role}")?;
        for (heading, other) in [("KV Read:", Type::Write), ("KV Write:", Type::Read)] {
            writeln!(out, "{heading}")?;
            let mut allowed = permissions
                .iter()
                .filter(|permission| permission.perm_type() != other);
            allowed.try_for_each(|permission| show_permission(out, permission))?;
        }
        Ok(())
    })
}

fn show_permission(out: &mut Printer, Permission { key, range_end, .. }: &Permission) -> io::Result<()> {
    out.write_all(b"\t")?;
    out.write_all(&interval(key, range_end))?;
    if !key.is_empty() && prefix_range(key).1 == range_end {
        out.write_all(&[b" (prefix ", &key[..], b")"].concat())?;
    }
    writeln!(out)
}
