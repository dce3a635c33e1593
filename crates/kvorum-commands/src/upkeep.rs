//! `alarm`, `compact` and `defrag`: maintenance of the store.

use clap::{Args, Subcommand};
use kvorum_cli::failure::Failure;
use kvorum_client::proto::etcd::AlarmMember;
use serde_json::json;

use crate::member::id;
use crate::record::revision;
use crate::{ClientArgs, LONG_TIMEOUT, Output, TIMEOUT, revision_failure};

/// Arguments of `alarm`.
#[derive(Args)]
pub struct AlarmArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// List active alarms
    List {
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Disarm all alarms
    Disarm {
        #[command(flatten)]
        client: ClientArgs,
    },
}

impl AlarmArgs {
    /// The client options.
    pub fn client(&self) -> &ClientArgs {
        match &self.action {
            Action::List { client } | Action::Disarm { client } => client,
        }
    }
}

/// Runs an `alarm` command.
pub async fn alarm(args: AlarmArgs) -> Result<(), Failure> {
    let client = args.client().client(TIMEOUT)?;
    let mut answer = client.alarms().await?;
    if matches!(args.action, Action::Disarm { .. }) {
        for alarm in std::mem::take(&mut answer.alarms) {
            answer.alarms.extend(client.disarm(alarm).await?.alarms);
        }
    }
    let members = match answer.alarms.is_empty() {
        true => Vec::new(),
        false => client.members().await?.members,
    };
    let mut out = Output::start();
    let shown = |alarm: &AlarmMember| {
        let member = members.iter().find(|member| member.id == alarm.member_id);
        let name = member.map_or("", |member| &member.name);
        (id(alarm.member_id), alarm.alarm().as_str_name(), name)
    };
    match args.client().json() {
        true => {
            let alarm = |alarm| {
                let (member, alarm, name) = shown(alarm);
                json!({"member": member, "alarm": alarm, "name": name})
            };
            let alarms: Vec<_> = answer.alarms.iter().map(alarm).collect();
            out.json(&json!({"revision": revision(answer.header.as_ref()), "alarms": alarms}))?;
        }
        false => {
            for alarm in &answer.alarms {
                let (member, alarm, name) = shown(alarm);
                out.line(format!("{member}\t{alarm}\t{name}").as_bytes())?;
            }
        }
    }
    out.end()
}

/// Arguments of `defrag`.
#[derive(Args)]
pub struct DefragArgs {
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Defragments all members, one at a time.
pub async fn defrag(args: DefragArgs) -> Result<(), Failure> {
    let members = args.client.client(LONG_TIMEOUT)?.members().await?.members;
    let (mut out, mut failed) = (Output::start(), false);
    for member in members.iter().filter(|member| !member.client_urls.is_empty()) {
        let arguments = ClientArgs {
            endpoints: member.client_urls.clone(),
            ..args.client.clone()
        };
        let (name, id) = (&member.name, id(member.id));
        let outcome = arguments.client(LONG_TIMEOUT)?.defragment().await;
        let error = outcome.err().map(|error| error.to_string());
        failed |= error.is_some();
        match (args.client.json(), error) {
            (true, error) => out.json(&json!({"name": name, "member": id, "error": error}))?,
            (false, None) => out.line(format!("{name} ({id}): done").as_bytes())?,
            (false, Some(error)) => eprintln!("{name} ({id}): {error}"),
        }
        out.flush()?;
    }
    match failed {
        true => Err(Failure::error("not all members were defragmented")),
        false => out.end(),
    }
}

/// Arguments of `compact`.
#[derive(Args)]
pub struct CompactArgs {
    /// Oldest revision that can still be read after the compaction
    #[arg(value_parser = clap::value_parser!(i64).range(1..))]
    revision: i64,
    /// Wait until the server has removed the discarded versions from its store
    #[arg(long)]
    physical: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Runs `compact`: discards the history before the given revision.
pub async fn compact(args: CompactArgs) -> Result<(), Failure> {
    let client = args.client.client(LONG_TIMEOUT)?;
    let compacted = args.revision;
    let answer = match client.compact(compacted, args.physical).await {
        Ok(answer) => answer,
        Err(error) => return Err(revision_failure(&client, compacted, error).await),
    };
    let mut out = Output::start();
    match args.client.json() {
        true => out.json(&json!({"revision": revision(answer.header.as_ref()), "compacted": compacted}))?,
        false => out.line(b"OK")?,
    }
    out.end()
}
