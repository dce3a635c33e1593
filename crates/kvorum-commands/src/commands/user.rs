//! `user`: users, their passwords and their roles.

use clap::{Args, Subcommand};
use kvorum_cli::failure::Failure;
use kvorum_cli::password::{UserArg, parse_user};
use kvorum_client::proto::auth::UserAddOptions;
use kvorum_client::proto::etcd;

use super::auth::{done, names, takes_no_password};
use crate::{ClientArgs, TIMEOUT, run_client};

/// Manage users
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

/// Runs a `user` command.
pub fn run(args: UserArgs) -> Result<(), Failure> {
    run_client(args.client().clone(), execute(args))
}

pub(crate) async fn execute(args: UserArgs) -> Result<(), Failure> {
    let json = args.client().json();
    let client = args.client().client(TIMEOUT)?;
    let header = match args.action {
        UserAction::Add {
            name, no_password, ..
        } => {
            if no_password && name.has_password() {
                eprintln!("warning: the password is ignored because of --no-password");
            }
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
            match client.inspect().login(name.name()).await? {
                Some(login) if login.is_passwordless => return Err(takes_no_password(name.name()).into()),
                Some(_) => {}
                None => eprintln!(
                    "warning: this server silently drops the password of a user that was added without one; test the login"
                ),
            }
            // Afterwards the caller may be unable to log in, if the password is its own.
            super::token::report_lasting(&client, name.name()).await;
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
