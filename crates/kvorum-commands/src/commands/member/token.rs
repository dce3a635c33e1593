//! `member token`: tokens that let a new member join without `member add`.

use std::time::Duration;

use clap::Subcommand;
use kvorum_cli::failure::Failure;
use kvorum_client::proto::v1;
use kvorum_model::units::{format_duration, parse_duration};
use kvorum_options::Address;
use serde_json::{Value, json};

use crate::member_text::{id as hex, is_secure, tls_placeholder};
use crate::table::aligned;
use crate::{ClientArgs, LONG_TIMEOUT, Output};

/// Maximum number of `--join-through` addresses in the suggested `kvorum serve` command.
const THROUGH_MAX: usize = 3;

#[derive(Subcommand)]
pub enum TokenCommand {
    /// Create a token with which one new member can join
    ///
    /// Use a token if the new member's name or address is not known yet. Otherwise use `member add`, which needs no
    /// secret. Unlike with `kubeadm token create`, each token works only once.
    Create {
        /// Time for which the token is valid, at most 30 days
        #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "1h")]
        valid: Duration,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// List the tokens that have not expired, without their secrets
    List {
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Delete a token; a member that has already used it stays in the cluster
    Delete {
        /// ID of the token, the number before its first dot
        id: u64,
        #[command(flatten)]
        client: ClientArgs,
    },
}

impl TokenCommand {
    /// The client options.
    pub fn client(&self) -> &ClientArgs {
        match self {
            TokenCommand::Create { client, .. }
            | TokenCommand::List { client }
            | TokenCommand::Delete { client, .. } => client,
        }
    }
}

/// Runs a `member token` command.
pub(crate) async fn execute(command: TokenCommand) -> Result<(), Failure> {
    let is_json = command.client().json();
    let cluster = command.client().client(LONG_TIMEOUT)?;
    let mut out = Output::start();
    match command {
        TokenCommand::Create { valid, .. } => {
            let v1::JoinTokenCreateResponse { token, id } = cluster.join_token_create(valid).await?;
            if is_json {
                out.json(&json!({"id": id, "token": token, "valid_ms": valid.as_millis() as u64}))?;
                return out.end();
            }
            out.line(token.as_bytes())?;
            out.end()?;
            let members = cluster.members().await?.members;
            eprintln!(
                "the token is valid for {} and can be used once; start the new member with the command below, \
                 adding --data-dir (an empty directory) and the options that all members share:\n  {}",
                format_duration(valid),
                joining(&token, &members)
            );
            return Ok(());
        }
        TokenCommand::List { .. } => {
            let tokens = cluster.join_tokens().await?;
            match is_json {
                true => out.json(&json!({"tokens": tokens.iter().map(to_json).collect::<Vec<_>>()}))?,
                false => std::io::Write::write_all(&mut out, table(&tokens).as_bytes())?,
            }
        }
        TokenCommand::Delete { id, .. } => cluster.join_token_delete(id).await?,
    }
    out.end()
}

/// The command that starts a member with a token. Placeholders are in upper case.
fn joining(token: &str, members: &[v1::Member]) -> String {
    let address = |url: &String| url.rsplit('/').next()?.parse::<Address>().ok();
    let running: Vec<Address> = members
        .iter()
        .filter_map(|member| member.client_urls.first().and_then(address))
        .take(THROUGH_MAX)
        .collect();
    let peer = members
        .iter()
        .find_map(|member| member.peer_addresses.first().and_then(address));
    // Suggest the ports that the existing members use, unless those members listen on loopback. In that case the new
    // member runs on the same machine, so the user must pick other ports.
    let own = match (running.first(), peer) {
        (Some(client), Some(peer)) if !client.is_loopback() => format!(
            "--listen-client HOST:{} --listen-peer HOST:{}{}",
            client.port,
            peer.port,
            if is_secure(members) {
                ""
            } else {
                " --allow-plaintext"
            }
        ),
        _ => "--listen-client 127.0.0.1:PORT --listen-peer 127.0.0.1:PORT".to_owned(),
    };
    let through = running.iter().map(ToString::to_string).collect::<Vec<_>>();
    let through = match through.is_empty() {
        true => "HOST:PORT".to_owned(),
        false => through.join(","),
    };
    let tls = tls_placeholder(members);
    format!("kvorum serve --name NAME {own} --join-through {through} --join-token {token}{tls}")
}

/// The name of the member that joined with the token; `None` if the token is unused. Falls back to the member ID if the
/// member has been removed.
fn used_by(token: &v1::JoinToken) -> Option<String> {
    (token.member_id != 0).then(|| match token.member.is_empty() {
        true => hex(token.member_id),
        false => token.member.clone(),
    })
}

fn to_json(token: &v1::JoinToken) -> Value {
    json!({"id": token.id, "valid_ms": token.valid_ms, "used_by": used_by(token)})
}

fn table(tokens: &[v1::JoinToken]) -> String {
    let head = ["ID", "VALID FOR", "USED BY"].map(str::to_owned).to_vec();
    let rows = tokens.iter().map(|token| {
        let valid = Duration::from_secs(token.valid_ms.div_ceil(1000));
        vec![
            token.id.to_string(),
            format_duration(valid),
            used_by(token).unwrap_or_else(|| "-".to_owned()),
        ]
    });
    aligned(&[head].into_iter().chain(rows).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_command_joins_through_members_that_run() {
        let member = |host: &str, is_started: bool| v1::Member {
            peer_addresses: vec![format!("{host}:2380")],
            client_urls: is_started
                .then(|| format!("http://{host}:2379"))
                .into_iter()
                .collect(),
            ..v1::Member::default()
        };
        assert_eq!(
            joining("T", &[member("a", false), member("b", true), member("c", true)]),
            "kvorum serve --name NAME --listen-client HOST:2379 --listen-peer HOST:2380 --allow-plaintext \
             --join-through b:2379,c:2379 --join-token T"
        );
        let local = joining("T", &[member("127.0.0.1", true)]);
        assert!(local.contains("--listen-peer 127.0.0.1:PORT --join-through 127.0.0.1:2379"));
    }
}
