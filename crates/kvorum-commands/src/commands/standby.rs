//! `standby`: shows the sites, and repairs what a forced switch has left.

mod changes;

use clap::{Args, Subcommand};
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_client::proto::v1::{
    OtherSite, SiteAction, SiteChangeRequest, SiteRelation, SiteRole, SiteStatus,
};

use self::changes::ChangesArgs;
use crate::table::aligned_left_from;
use crate::{ClientArgs, LONG_TIMEOUT, Output, TIMEOUT, run_client, site};

/// Show the sites, and repair them after a failover
#[derive(Args)]
#[command(before_help = example(&["kvorum standby changes --export lost.jsonl", "kvorum standby rejoin"]))]
pub struct StandbyArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// List the sites that this one knows
    List {
        #[command(flatten)]
        client: ClientArgs,
    },
    /// List the keys that a fenced site has changed and the new primary lacks
    Changes(ChangesArgs),
    /// Drop this site's data, and become a standby of the primary
    Rejoin(Asked),
    /// Resolve a split brain: fence this site in favour of the other primary
    Yield(Asked),
    /// Forget a site that is gone for good, or was detached
    Forget {
        /// ID of the site
        #[arg(value_parser = parse_id)]
        site: u32,
        #[command(flatten)]
        asked: Asked,
    },
}

#[derive(Args)]
struct Asked {
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    client: ClientArgs,
}

fn parse_id(text: &str) -> Result<u32, String> {
    u32::from_str_radix(text, 16).map_err(|_| "give the ID that `kvorum standby list` shows".to_owned())
}

/// Runs a `standby` command.
///
/// # Errors
/// The action does not fit the state of the sites, or the user does not confirm it.
pub fn run(args: StandbyArgs) -> Result<(), Failure> {
    match args.action {
        Action::List { client } => run_client(client.clone(), list(client)),
        Action::Changes(args) => run_client(args.client.clone(), changes::run(args)),
        Action::Rejoin(asked) => run_client(asked.client.clone(), change(asked, SiteAction::Rejoin, 0)),
        Action::Yield(asked) => run_client(asked.client.clone(), change(asked, SiteAction::Yield, 0)),
        Action::Forget { site, asked } => {
            run_client(asked.client.clone(), change(asked, SiteAction::Forget, site))
        }
    }
}

async fn list(args: ClientArgs) -> Result<(), Failure> {
    let client = args.client(TIMEOUT)?;
    let status = client.site_status().await?;
    if args.json() || status.role() == SiteRole::None {
        return site::print(&args, &status);
    }
    let own = site::to_json(&status)["role"]
        .as_str()
        .unwrap_or_default()
        .replace("writer", "primary");
    let mut rows = vec![
        ["SITE", "STATE", "URLS"].map(str::to_owned).to_vec(),
        vec![format!("{:08x}", status.id), own, "(this cluster)".to_owned()],
    ];
    for other in &status.others {
        let state = match other.relation() {
            _ if other.id == status.writer => "primary",
            SiteRelation::Settled => "standby, when last seen",
            SiteRelation::Unknown => "unknown",
            SiteRelation::Replaced => "not fenced yet",
            SiteRelation::Rival => "also primary (split brain)",
        };
        rows.push(vec![
            format!("{:08x}", other.id),
            state.to_owned(),
            other.urls.join(","),
        ]);
    }
    let mut out = Output::start();
    std::io::Write::write_all(&mut out, aligned_left_from(0, &rows).as_bytes())?;
    out.end()
}

async fn change(asked: Asked, action: SiteAction, other: u32) -> Result<(), Failure> {
    let client = asked.client.client(LONG_TIMEOUT)?;
    let mut request = SiteChangeRequest {
        action: action.into(),
        dry_run: true,
        other,
        ..SiteChangeRequest::default()
    };
    let planned = client.change_site(request).await?;
    let is_harmless = |site: &OtherSite| {
        site.id == other && matches!(site.relation(), SiteRelation::Settled | SiteRelation::Unknown)
    };
    if !planned.others.iter().any(is_harmless) {
        confirm(&planned, action, asked.yes).await?;
    }
    request.dry_run = false;
    if action != SiteAction::Forget {
        request.other = planned.writer;
    }
    site::print(&asked.client, &client.change_site(request).await?)
}

async fn confirm(planned: &SiteStatus, action: SiteAction, yes: bool) -> Result<(), Failure> {
    let writer = site::writer(planned);
    let way_to_keep = match planned.role() {
        SiteRole::Fenced => "kvorum standby changes --export FILE",
        _ => "kvorum snapshot save FILE --allow-stale",
    };
    let (cost, question) = match action {
        SiteAction::Rejoin => (
            format!(
                "All keys, leases and users of this cluster will be replaced by those of {writer}. What only this cluster has is \
                 then LOST: keep it first with `{way_to_keep}`."
            ),
            "Drop this cluster's data?",
        ),
        SiteAction::Yield => (
            format!(
                "This cluster will take no more writes, in favour of {writer}. It keeps its data. To become a standby later, it \
                 needs empty directories if its revision is not below that site's."
            ),
            "Fence this cluster?",
        ),
        _ => (
            "If that site returns with its disks, it will take writes beside this one.".to_owned(),
            "Forget it?",
        ),
    };
    site::confirm(&cost, question, yes).await
}
