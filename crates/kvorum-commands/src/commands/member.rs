//! `member`: lists and changes the members of the cluster.

pub(crate) mod token;

use clap::{Args, Subcommand};
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_client::proto::v1::{self, Suffrage};
use kvorum_options::Address;
use serde_json::{Value, json};

use self::token::TokenCommand;
use crate::member_text::{id, is_secure, tls_placeholder};
use crate::table::aligned;
use crate::{ClientArgs, LONG_TIMEOUT, Output, run_client};

/// List, add, promote, remove and replace members
#[derive(Args)]
#[command(before_help = example(&["kvorum member list", "kvorum member replace b --peer 10.0.0.4:2380"]))]
pub struct MemberArgs {
    #[command(subcommand)]
    command: MemberCommand,
}

#[derive(Subcommand)]
enum MemberCommand {
    /// List the members
    List {
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Add a member; it becomes a voter when it is in sync
    Add {
        /// Name
        name: String,
        /// Peer address of the member
        #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
        peer: Vec<String>,
        /// Keep the member a learner until `member promote`
        #[arg(long)]
        learner: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Manage join tokens, which let new members join without `member add`
    Token {
        #[command(subcommand)]
        command: TokenCommand,
    },
    /// Make a learner a voter
    Promote {
        /// Name or ID of the member
        member: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Remove a member permanently
    Remove {
        /// Name or ID of the member
        member: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Replace a member that lost its data
    Replace {
        /// Name or ID of the lost member
        member: String,
        /// Name of the new member [default: that of the lost member]
        #[arg(long)]
        name: Option<String>,
        /// Peer address of the new member [default: that of the lost member]
        #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
        peer: Vec<String>,
        /// Replace the member even if it is still running
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Change the peer address of a member
    Update {
        /// Name or ID of the member
        member: String,
        /// New peer address
        #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
        peer: Vec<String>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Transfer leadership to another member
    Lead {
        /// Name or ID of the new leader [default: the most up-to-date member]
        member: Option<String>,
        #[command(flatten)]
        client: ClientArgs,
    },
}

impl MemberArgs {
    /// The client options.
    pub fn client(&self) -> &ClientArgs {
        match &self.command {
            MemberCommand::List { client }
            | MemberCommand::Add { client, .. }
            | MemberCommand::Promote { client, .. }
            | MemberCommand::Remove { client, .. }
            | MemberCommand::Replace { client, .. }
            | MemberCommand::Update { client, .. }
            | MemberCommand::Lead { client, .. } => client,
            MemberCommand::Token { command } => command.client(),
        }
    }
}

/// Time limit to look up the client address of a member that is replaced.
const LOOKUP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);
/// Client port to suggest for a new member if no other member's client port is known.
const DEFAULT_CLIENT_PORT: u16 = 2379;

/// Parses a member's name, or its ID as `member list` prints it: 16 hexadecimal digits.
fn selector(text: &str) -> v1::MemberSelector {
    match u64::from_str_radix(text, 16) {
        Ok(id) if text.len() == 16 => v1::MemberSelector {
            id,
            name: String::new(),
        },
        _ => v1::MemberSelector {
            id: 0,
            name: text.to_owned(),
        },
    }
}

/// Lists or changes the members.
pub fn run(args: MemberArgs) -> Result<(), Failure> {
    run_client(args.client().clone(), execute(args))
}

pub(crate) async fn execute(args: MemberArgs) -> Result<(), Failure> {
    match args.command {
        MemberCommand::List { client } => {
            let cluster = client.client(LONG_TIMEOUT)?;
            let status = cluster.status().await?;
            if !status.majority_contact {
                eprintln!(
                    "no majority of the members is reachable: the list is from {} and may be out of date",
                    status.name
                );
                return print(&client, &status.members, 0, None);
            }
            let answer = cluster.members().await?;
            print(&client, &answer.members, answer.leader_id, None)
        }
        MemberCommand::Add {
            name,
            peer,
            learner,
            client,
        } => {
            let request = v1::MemberAddRequest {
                name,
                peer_addresses: peer,
            };
            let cluster = client.client(LONG_TIMEOUT)?;
            let answer = match learner {
                true => cluster.member_add_learner(request).await?,
                false => cluster.member_add(request).await?,
            };
            print(&client, &answer.members, 0, answer.member.as_ref())?;
            say_how_to_start(&client, answer.member.as_ref(), &answer.members, None);
            Ok(())
        }
        MemberCommand::Token { command } => token::execute(command).await,
        MemberCommand::Promote { member, client } => {
            let answer = client
                .client(LONG_TIMEOUT)?
                .member_promote(selector(&member))
                .await?;
            print(&client, &answer.members, 0, None)
        }
        MemberCommand::Remove { member, client } => {
            let answer = client
                .client(LONG_TIMEOUT)?
                .member_remove(selector(&member))
                .await?;
            print(&client, &answer.members, 0, None)
        }
        MemberCommand::Replace {
            member,
            name,
            peer,
            force,
            client,
        } => {
            let request = v1::MemberReplaceRequest {
                member: Some(selector(&member)),
                name: name.unwrap_or_default(),
                peer_addresses: peer,
            };
            let cluster = client.client(LONG_TIMEOUT)?;
            // Only the advice needs the old record, so the request below reports any failure.
            let before = tokio::time::timeout(LOOKUP_TIMEOUT, cluster.status()).await;
            let before = before.ok().and_then(Result::ok).unwrap_or_default().members;
            let answer = match force {
                true => cluster.member_replace_forced(request).await?,
                false => cluster.member_replace(request).await?,
            };
            print(&client, &answer.members, 0, answer.member.as_ref())?;
            let is_replaced =
                |old: &&v1::Member| old.name == member || u64::from_str_radix(&member, 16) == Ok(old.id);
            let lost = before.iter().find(is_replaced);
            say_how_to_start(&client, answer.member.as_ref(), &answer.members, lost);
            Ok(())
        }
        MemberCommand::Update { member, peer, client } => {
            let request = v1::MemberUpdateRequest {
                member: Some(selector(&member)),
                peer_addresses: peer,
            };
            let answer = client.client(LONG_TIMEOUT)?.member_update(request).await?;
            print(&client, &answer.members, 0, None)
        }
        MemberCommand::Lead { member, client } => {
            let to = member.as_deref().map(selector);
            let cluster = client.client(LONG_TIMEOUT)?;
            let leader = cluster.transfer_leadership(to).await?.leader_id;
            let members = cluster.members().await?.members;
            let name = members.iter().find(|member| member.id == leader);
            let name = name.map_or("", |member| &member.name);
            let mut out = Output::start();
            match client.json() {
                true => out.json(&json!({"leader_id": id(leader), "name": name}))?,
                false => out.line(format!("{name} ({}) is the leader", id(leader)).as_bytes())?,
            }
            out.end()
        }
    }
}

/// Prints the command that starts an added member. `lost` is the member that it replaces.
fn say_how_to_start(
    client: &ClientArgs,
    member: Option<&v1::Member>,
    members: &[v1::Member],
    lost: Option<&v1::Member>,
) {
    if let (false, Some(member)) = (client.json(), member) {
        let clients = client_address(member, members, lost);
        let missing = match clients {
            Some(_) => "",
            None => "--listen-client (its address for clients), ",
        };
        eprintln!(
            "{} joins by itself if it is waiting, or when it starts with settings that list its peers",
            member.name
        );
        eprintln!(
            "to start the new member by hand, use the command below, adding {missing}--data-dir (an empty directory) and the \
             options that all members share:\n  {}",
            starting(member, members, clients.as_ref())
        );
    }
}

/// The address at which a new member should serve clients, if it can be told.
fn client_address(member: &v1::Member, members: &[v1::Member], lost: Option<&v1::Member>) -> Option<Address> {
    let peer_of = |member: &v1::Member| member.peer_addresses.first()?.parse::<Address>().ok();
    let client_of = |member: &v1::Member| {
        let mut urls = member.client_urls.iter().filter(|url| url.starts_with("http"));
        urls.find_map(|url| url.parse::<Address>().ok())
    };
    let peer = peer_of(member)?;
    let on_same_host = lost.filter(|lost| peer_of(lost).is_some_and(|old| old.host == peer.host));
    if let Some(address) = on_same_host.and_then(client_of) {
        return Some(address);
    }
    // A new member with a loopback address shares the host of the others, and cannot use their port.
    let used = lost.into_iter().chain(members).find_map(client_of);
    let port = used.map_or(DEFAULT_CLIENT_PORT, |address| address.port);
    (!peer.is_loopback()).then(|| Address::new(peer.host, port))
}

fn starting(member: &v1::Member, members: &[v1::Member], clients: Option<&Address>) -> String {
    let at = member.peer_addresses.first().map_or("HOST:PORT", String::as_str);
    let peer = at.parse::<Address>().ok();
    let is_open = peer.iter().chain(clients).any(|address| !address.is_loopback());
    let mut clients = clients.map_or(String::new(), |address| format!(" --listen-client {address}"));
    if is_open && !is_secure(members) {
        clients.push_str(" --allow-plaintext");
    }
    let others = members.iter().filter(|other| other.id != member.id);
    let listed = others.chain([member]).filter_map(|listed| {
        let address = listed.peer_addresses.first()?;
        (!listed.name.is_empty()).then(|| format!("{}={address}", listed.name))
    });
    let (name, listed) = (&member.name, listed.collect::<Vec<_>>().join(","));
    let tls = tls_placeholder(members);
    format!("kvorum serve --name {name} --listen-peer {at}{clients} --initial-cluster {listed}{tls}")
}

fn print(
    client: &ClientArgs,
    members: &[v1::Member],
    leader_id: u64,
    changed: Option<&v1::Member>,
) -> Result<(), Failure> {
    let mut out = Output::start();
    if client.json() {
        let members: Vec<Value> = members.iter().map(to_json).collect();
        let mut line = json!({"members": members});
        if leader_id != 0 {
            line["leader_id"] = json!(id(leader_id));
        }
        if let Some(member) = changed {
            line["member"] = to_json(member);
        }
        out.json(&line)?;
        return out.end();
    }
    let mut rows = vec![
        ["ID", "NAME", "ROLE", "PEERS", "CLIENTS"]
            .map(String::from)
            .to_vec(),
    ];
    for member in members {
        let role = match member.id == leader_id {
            true => "leader",
            false => suffrage(member),
        };
        let started = if member.client_urls.is_empty() {
            "not started".into()
        } else {
            member.client_urls.join(",")
        };
        rows.push(vec![
            id(member.id),
            member.name.clone(),
            role.to_owned(),
            member.peer_addresses.join(","),
            started,
        ]);
    }
    std::io::Write::write_all(&mut out, aligned(&rows).as_bytes())?;
    out.end()
}

fn suffrage(member: &v1::Member) -> &'static str {
    match member.suffrage() {
        Suffrage::Voter => "voter",
        Suffrage::Learner => "learner",
        Suffrage::Leaving => "leaving",
        Suffrage::Unspecified => "unknown",
    }
}

/// All fields of a member, as JSON.
pub fn to_json(member: &v1::Member) -> Value {
    let mut value = json!({
        "id": id(member.id),
        "name": member.name,
        "peer_addresses": member.peer_addresses,
        "client_urls": member.client_urls,
        "suffrage": suffrage(member),
        "feature_level": member.feature_level,
    });
    if let Some(progress) = &member.progress {
        value["progress"] = json!({
            "match_index": progress.match_index,
            "active": progress.active,
            "last_contact_ms": progress.last_contact_ms,
            "never_heard": progress.never_heard,
            "receives_snapshot": progress.receives_snapshot,
        });
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_started_where_the_others_look_for_it() {
        let member = |id: u64, name: &str, at: &str| v1::Member {
            id,
            name: name.into(),
            peer_addresses: vec![at.into()],
            ..v1::Member::default()
        };
        let starting = |member: &v1::Member, members: &[v1::Member]| {
            starting(member, members, client_address(member, members, None).as_ref())
        };
        let members = [member(1, "a", "h:1"), member(2, "", "h:2"), member(3, "c", "h:9")];
        assert_eq!(
            starting(&member(3, "c", "h:3"), &members),
            "kvorum serve --name c --listen-peer h:3 --listen-client h:2379 --allow-plaintext \
             --initial-cluster a=h:1,c=h:3"
        );
        assert!(!starting(&member(3, "c", "127.0.0.1:3"), &members).contains("plaintext"));
        let mut secure = members.clone();
        secure[0].client_urls = vec!["https://h:2379".into()];
        let line = starting(&member(3, "c", "h:3"), &secure);
        assert!(
            line.contains("--client-cert-auth") && !line.contains(".crt") && !line.contains("plaintext"),
            "{line}"
        );
        let mut lost = member(4, "c", "127.0.0.1:3");
        lost.client_urls = vec!["http://127.0.0.1:13".into()];
        let suggested = |at: &str, lost| client_address(&member(3, "c", at), &members, lost);
        assert_eq!(suggested("127.0.0.1:3", Some(&lost)), "127.0.0.1:13".parse().ok());
        assert_eq!(suggested("other:3", Some(&lost)), "other:13".parse().ok());
        assert_eq!(suggested("127.0.0.1:3", None), None);
    }

    #[test]
    fn members_are_named_or_numbered() {
        assert_eq!(selector("node-1").name, "node-1");
        assert_eq!(selector("00000000000000ff").id, 255);
        assert_eq!(
            selector("ff"),
            v1::MemberSelector {
                id: 0,
                name: "ff".into()
            }
        );
    }
}
