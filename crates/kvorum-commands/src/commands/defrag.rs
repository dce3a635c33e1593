//! `defrag`: frees disk space on all members.

use clap::Args;
use kvorum_cli::advice;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use serde_json::json;

use crate::member_text::id;
use crate::{ClientArgs, LONG_TIMEOUT, Output, run_client};

/// Free disk space on all members
#[derive(Args)]
#[command(before_help = example(&["kvorum defrag"]))]
pub struct DefragArgs {
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Defragments all members, one at a time.
pub fn run(args: DefragArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

pub(crate) async fn execute(args: DefragArgs) -> Result<(), Failure> {
    let members = args.client.client(LONG_TIMEOUT)?.members().await?.members;
    // A member publishes its URLs when it first starts.
    let (started, unstarted): (Vec<_>, Vec<_>) =
        members.iter().partition(|member| !member.client_urls.is_empty());
    if started.is_empty() {
        return Err(Failure::error(
            "no member has published its client URL yet; try again when the cluster has started",
        ));
    }
    for member in unstarted {
        let name = match member.name.as_str() {
            "" => id(member.id),
            name => name.to_owned(),
        };
        eprintln!("warning: skipping member {name}, because it has not started");
    }

    let (mut out, mut failed) = (Output::start(), false);
    for member in started {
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
            (false, Some(error)) => eprintln!("{name} ({id}): {}", advice::text(&error.to_string())),
        }
        out.flush()?;
    }
    match failed {
        true => Err(Failure::error("not all members were defragmented")),
        false => out.end(),
    }
}
