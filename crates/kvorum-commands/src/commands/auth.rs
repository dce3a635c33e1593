//! `auth`: turns authentication on and off. `user` and `role` print their results in the same way.

mod apply;

use clap::{Args, Subcommand};
use kvorum_cli::failure::Failure;
use kvorum_cli::records::record::revision;
use kvorum_client::proto::etcd;
use kvorum_client::{Code, Error};
use serde_json::json;

use self::apply::ApplyArgs;
use crate::{ClientArgs, Output, TIMEOUT, run_client};

/// Enable and disable authentication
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

/// Runs an `auth` command.
pub fn run(args: AuthArgs) -> Result<(), Failure> {
    run_client(args.client().clone(), execute(args))
}

pub(crate) async fn execute(args: AuthArgs) -> Result<(), Failure> {
    let json = args.client().json();
    let client = args.client().client(TIMEOUT)?;
    match args.action {
        AuthAction::Apply(args) => apply::apply(&args, &client).await,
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

/// The error for a password that the cluster drops. etcd's API reports such a change as a success.
pub(super) fn takes_no_password(user: &str) -> Error {
    let condition = if user == "root" {
        " while authentication is disabled"
    } else {
        ""
    };
    refusal(format!(
        "cannot set the password of {user}: the user was added without one, and can log in only with a certificate; run \
         `kvorum user delete {user}`{condition}, and add the user again"
    ))
}

fn refusal(message: String) -> Error {
    Error::Rejected {
        code: Code::FailedPrecondition,
        message,
    }
}

/// Prints the result of a successful change: `OK`, or the revision as JSON.
pub(super) fn done(json: bool, header: Option<&etcd::ResponseHeader>) -> Result<(), Failure> {
    let mut out = Output::start();
    match json {
        true => out.json(&json!({"revision": revision(header)}))?,
        false => out.line(b"OK")?,
    }
    out.end()
}

/// Prints names, one per line.
pub(super) fn names(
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
