//! `alarm`: lists and disarms alarms.

use clap::{Args, Subcommand};
use kvorum_cli::failure::Failure;
use kvorum_cli::records::record::revision;
use kvorum_client::proto::etcd::AlarmMember;
use serde_json::json;

use crate::member_text::id;
use crate::{ClientArgs, Output, TIMEOUT, run_client};

/// List and disarm alarms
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
pub fn run(args: AlarmArgs) -> Result<(), Failure> {
    run_client(args.client().clone(), execute(args))
}

pub(crate) async fn execute(args: AlarmArgs) -> Result<(), Failure> {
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
