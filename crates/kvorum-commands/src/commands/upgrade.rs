//! `upgrade`: shows, holds and finishes the upgrade of a cluster to a newer feature level.

use std::time::Duration;

use clap::{Args, Subcommand};
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::{advice, member_settings};
use kvorum_client::proto::v1::UpgradeResponse;
use kvorum_client::{Client, Error};
use kvorum_model::units::format_duration;
use serde_json::json;

use crate::table::aligned;
use crate::{ClientArgs, Output, TIMEOUT, run_client};

/// Show, hold or finish the upgrade of a cluster
#[derive(Args)]
#[command(before_help = example(&["kvorum upgrade status", "kvorum upgrade finish"]))]
#[command(
    after_help = "Members can roll back to the last release until the upgrade is finished. Unless it is held, it \
                  finishes by itself when all members have run the new version for 24 hours."
)]
pub struct UpgradeArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Show the feature levels of the cluster and its members, and when the upgrade finishes
    Status(ClientArgs),
    /// Keep the current or next upgrade from finishing by itself
    Hold(ClientArgs),
    /// Finish the upgrade now, also if it is held; afterwards no member can roll back
    Finish(ClientArgs),
}

impl Action {
    fn client(&self) -> &ClientArgs {
        let (Action::Status(client) | Action::Hold(client) | Action::Finish(client)) = self;
        client
    }

    async fn send(&self, client: &Client) -> Result<UpgradeResponse, Error> {
        match self {
            Action::Status(_) => client.upgrade_status().await,
            Action::Hold(_) => client.upgrade_hold().await,
            Action::Finish(_) => client.upgrade_finish().await,
        }
    }
}

/// Runs an `upgrade` command.
///
/// # Errors
/// The request fails.
pub fn run(UpgradeArgs { action }: UpgradeArgs) -> Result<(), Failure> {
    run_client(action.client().clone(), async {
        let upgrade = action.send(&action.client().client(TIMEOUT)?).await?;
        let mut out = Output::start();
        if action.client().json() {
            out.json(&json!({
                "feature_level": upgrade.feature_level,
                "target_level": upgrade.target_level,
                "held": upgrade.held,
                "finishes_in_ms": upgrade.finishes_in_ms,
                "members": upgrade.members.iter().map(crate::commands::member::to_json).collect::<Vec<_>>(),
            }))?;
        } else {
            out.line(advice::text(&describe(&upgrade)).as_bytes())?;
            let has_advice = upgrade.target_level > upgrade.feature_level;
            if has_advice && action.client().user.is_none() && member_settings::supplies_certificate() {
                out.line(b"If authentication is enabled, add --user root: the member's certificate grants no role.")?;
            }
        }
        out.end()
    })
}

/// A table of the members' levels, and what happens next.
fn describe(upgrade: &UpgradeResponse) -> String {
    let (level, target) = (upgrade.feature_level, upgrade.target_level);
    let name = |member: &kvorum_client::proto::v1::Member| match member.name.is_empty() {
        true => crate::member_text::id(member.id),
        false => member.name.clone(),
    };
    let rows = upgrade.members.iter().map(|member| match member.feature_level {
        0 => vec![name(member), "not started".to_owned()],
        level => vec![name(member), level.to_string()],
    });
    let head = vec!["NAME".to_owned(), "CAN RUN LEVEL".to_owned()];
    let table = aligned(&[head].into_iter().chain(rows).collect::<Vec<_>>());
    if target <= level {
        let held = if upgrade.held {
            "; the next one is held"
        } else {
            ""
        };
        return format!("{table}The cluster runs at feature level {level}. No upgrade is in progress{held}.");
    }
    let older = upgrade
        .members
        .iter()
        .filter(|member| member.feature_level < target);
    let older = older.map(name).collect::<Vec<_>>().join(", ");
    let waits = match older.is_empty() {
        true => String::new(),
        false => format!("It waits for the new version on {older}.\n"),
    };
    let next = match upgrade.finishes_in_ms {
        _ if upgrade.held => "It is held: only `kvorum upgrade finish` finishes it.".to_owned(),
        None => {
            "It finishes 24 hours after the last member is upgraded; `kvorum upgrade hold` prevents that."
                .to_owned()
        }
        Some(0) => "It finishes when all members have been connected for a minute.".to_owned(),
        Some(ms) => format!(
            "It finishes in {}, or with `kvorum upgrade finish`; `kvorum upgrade hold` prevents that.",
            format_duration(Duration::from_secs(ms.div_ceil(60_000) * 60))
        ),
    };
    format!(
        "{table}The cluster runs at feature level {level}. The upgrade to level {target} is not finished, so members \
         can roll back.\n{waits}{next}"
    )
}
