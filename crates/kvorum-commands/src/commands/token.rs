//! `token`: API tokens, the lasting credentials of users.

use std::io::Write;
use std::time::Duration;

use clap::{Args, Subcommand};
use kvorum_cli::escape;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::moment::format_time;
use kvorum_client::proto::EtcdError;
use kvorum_client::proto::v1::ApiToken;
use kvorum_client::{Client, Code, Error};
use kvorum_model::shell::word;
use kvorum_model::units::parse_duration_with_unit;
use serde_json::{Value, json};

use crate::table::aligned_left_from;
use crate::{ClientArgs, Output, TIMEOUT, run_client};

/// Manage API tokens, with which applications authenticate without a login
#[derive(Args)]
#[command(before_help = example(&[
    "kvorum token create shop --name ci --valid 90d",
    "kvorum token revoke shop ci",
]))]
pub struct TokenArgs {
    #[command(subcommand)]
    action: TokenAction,
}

#[derive(Subcommand)]
enum TokenAction {
    /// Create a token with the permissions of a user, and print it once. The caller must be an administrator who uses no API token
    Create {
        /// Name of the user
        #[arg(value_name = "USER")]
        owner: String,
        /// Name of the token, unique among those of the user
        #[arg(long)]
        name: String,
        /// Time for which the token is valid, at most 3650d
        #[arg(long, value_name = "DURATION", value_parser = parse_validity, default_value = "90d")]
        valid: Duration,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// List the tokens, without their secrets
    List {
        /// List only the tokens of this user
        #[arg(value_name = "USER")]
        owner: Option<String>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Revoke a token, and end its watches and waits
    Revoke {
        /// Name of the user
        #[arg(value_name = "USER")]
        owner: String,
        /// Name of the token, or the token itself
        name: String,
        #[command(flatten)]
        client: ClientArgs,
    },
}

fn parse_validity(text: &str) -> Result<Duration, String> {
    match parse_duration_with_unit(text)? {
        Duration::ZERO => Err("every token expires; give a time such as 90d".to_owned()),
        valid => Ok(valid),
    }
}

/// Runs a `token` command.
pub fn run(args: TokenArgs) -> Result<(), Failure> {
    let (TokenAction::Create { client, .. }
    | TokenAction::List { client, .. }
    | TokenAction::Revoke { client, .. }) = &args.action;
    let client = client.clone();
    run_client(client.clone(), execute(args.action, client))
}

async fn execute(action: TokenAction, args: ClientArgs) -> Result<(), Failure> {
    let client = args.client(TIMEOUT)?;
    let mut out = Output::start();
    match action {
        TokenAction::Create {
            owner, name, valid, ..
        } => {
            let unseen = |failure: Failure| {
                failure.advise(format!(
                    "the token may exist, and cannot be shown; run `kvorum token revoke {} {name}`, and create it again",
                    word(&owner)
                ))
            };
            let response = client.token_create(&owner, &name, valid).await;
            let response = response.map_err(|error| match failure(error) {
                failure if failure.is_unknown() => unseen(failure),
                failure => failure,
            })?;
            let created = response.created.unwrap_or_default();
            if args.json() {
                let mut object = to_json(&created);
                object["token"] = response.token.into();
                out.json(&object)?;
            } else {
                out.line(response.token.as_bytes())?;
            }
            out.flush().map_err(unseen)?;
            if !args.json() {
                eprintln!(
                    "the token expires at {}, and cannot be shown again",
                    format_time(created.expires_ms)
                );
            }
        }
        TokenAction::List { owner, .. } => {
            let tokens = client.tokens(owner.as_deref()).await.map_err(failure)?;
            match args.json() {
                true => out.json(&json!({ "tokens": Vec::from_iter(tokens.iter().map(to_json)) }))?,
                false => out.write_all(table(&tokens).as_bytes())?,
            }
        }
        TokenAction::Revoke { owner, name, .. } => {
            client.token_revoke(&owner, &name).await.map_err(failure)?
        }
    }
    out.end()
}

fn failure(error: Error) -> Failure {
    match is_unsupported(&error) {
        true => Failure::error("the server has no API tokens; they need kvorum 0.8.0 on all members"),
        false if EtcdError::AuthenticationOff.is_in(&error.to_string()) => {
            Failure::from(error).advise("tokens need it; see `kvorum auth apply`")
        }
        false => error.into(),
    }
}

fn is_unsupported(error: &Error) -> bool {
    matches!(error, Error::Rejected { code, message }
        if *code == Code::Unimplemented && !kvorum_client::proto::Reason::PeerPort.is_in(message))
}

/// Names the valid tokens of a user whose password is changed, because whoever knew the old password may have one.
pub(crate) async fn report_lasting(client: &Client, user: &str) {
    let shown = escape::line(user.as_bytes());
    match client.tokens(Some(user)).await {
        Ok(tokens) => {
            let valid = tokens.iter().filter(|token| !token.is_expired);
            let names: Vec<&str> = valid.map(|token| token.name.as_str()).collect();
            if !names.is_empty() {
                let revoke = kvorum_cli::advice::command(&format!("kvorum token revoke {} NAME", word(user)));
                eprintln!(
                    "note: a new password does not revoke the API tokens of {shown}: {}; to revoke one, run: {revoke}",
                    names.join(", ")
                );
            }
        }
        // The change of the password reports such a refusal itself.
        Err(Error::Rejected { .. }) => {}
        Err(error) => eprintln!("warning: cannot list the API tokens of {shown}, which stay valid: {error}"),
    }
}

fn to_json(token: &ApiToken) -> Value {
    json!({
        "user": token.user,
        "name": token.name,
        "created_ms": token.created_ms,
        "expires_ms": token.expires_ms,
        "is_expired": token.is_expired,
    })
}

fn table(tokens: &[ApiToken]) -> String {
    let mut rows = vec![["USER", "NAME", "CREATED", "EXPIRES"].map(str::to_owned).to_vec()];
    rows.extend(tokens.iter().map(|token| {
        let remark = if token.is_expired { " (expired)" } else { "" };
        vec![
            escape::line(token.user.as_bytes()),
            escape::line(token.name.as_bytes()),
            format_time(token.created_ms),
            format_time(token.expires_ms) + remark,
        ]
    }));
    aligned_left_from(0, &rows)
}
