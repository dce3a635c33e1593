//! `promote`: lets a standby take over from its source.

use std::time::{Duration, Instant};

use clap::Args;
use kvorum_cli::advice;
use kvorum_cli::failure::{Code, Failure};
use kvorum_cli::help::example;
use kvorum_client::proto::v1::{
    FollowPhase, FollowResponse, OtherSite, SiteAction, SiteChangeRequest, SiteRelation, SiteRole, SiteStatus,
};
use kvorum_client::{Client, Error};

use crate::{ClientArgs, LONG_TIMEOUT, Output, TIMEOUT, run_client, site, standby};

const POLL: Duration = Duration::from_millis(20);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// A leader reports each second. After so long without a report, it does not work on the promotion.
const SILENCE_MS: u64 = 15_000;
/// How long the command waits for the former writer to confirm the switch.
const CONFIRMATION: Duration = Duration::from_secs(3);
/// The default time limit of `--check`, which waits for a hash on both sides.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Promote a standby to primary (switchover or failover)
#[derive(Args)]
#[command(before_help = example(&["kvorum promote --endpoints 10.0.0.4:2379", "kvorum promote --force"]))]
#[command(
    after_help = "A switchover stops the primary's writes, copies the last changes, and compares the two clusters. \
                  If that fails, the primary takes writes again. A kvorum primary then becomes the standby. \
                  The promotion continues if this command is interrupted."
)]
pub struct PromoteArgs {
    /// Only check what a promotion needs. A member of etcd applies no write while it computes HashKV for that
    #[arg(long, group = "way")]
    check: bool,
    /// Fail over from a lost kvorum primary; writes that were not yet replicated are lost
    #[arg(long, group = "way")]
    force: bool,
    /// With --force: continue although a certificate or login was rejected. Stop the primary first
    #[arg(long, requires = "force")]
    ignore_rejection: bool,
    /// Become an independent copy of a kvorum primary, as for a disaster recovery drill. The primary keeps running
    #[arg(long, group = "way")]
    detach: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Promotes a standby, and waits for the result.
///
/// # Errors
/// The promotion is refused or cancelled, or its result is unknown.
pub fn run(args: PromoteArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), async {
        if args.force || args.detach {
            return force(&args).await;
        }
        let client = args.client.client(TIMEOUT)?;
        if args.check {
            let leader = leader(&args.client, &client).await?;
            let leader = leader.with_timeout(args.client.timeout.unwrap_or(CHECK_TIMEOUT));
            let state = leader.standby_check().await.map_err(refusal)?;
            print(&args.client, &leader, &state).await?;
            if !args.client.json() {
                let mut out = Output::start();
                out.line("The check has passed: this standby can be promoted.".as_bytes())?;
                out.end()?;
            }
            return Ok(());
        }
        print(&args.client, &client, &switch(&client).await?).await
    })
}

async fn switch(client: &Client) -> Result<FollowResponse, Failure> {
    let unknown = |why: &dyn std::fmt::Display| {
        let text = format!(
            "{why}; the primary may refuse writes until this cluster works again; `kvorum status` then shows the result"
        );
        Failure::new(Code::Unknown, text)
    };
    let known_primary = primary_of(client).await;
    let mut state = match client.follow_promote().await {
        Err(Error::Unknown { message }) => return Err(unknown(&message)),
        begun => begun.map_err(refusal)?,
    };

    // A standby that has just started may only now have found its primary. A fast switchover may already be over.
    if let Some(primary) = primary_of(client).await.or(known_primary) {
        eprintln!("demoting the primary, {primary}");
    }

    let (attempt, mut reported) = (state.promotions, Instant::now());
    // Another member may answer that has not applied the beginning yet.
    while state.phase() == FollowPhase::Promoting || state.promotions < attempt {
        if state.contact_age_ms > SILENCE_MS {
            return Err(unknown(&"no leader carries out the promotion"));
        }
        if reported.elapsed() >= REPORT_INTERVAL {
            reported = Instant::now();
            eprintln!("still copying and comparing, at revision {}", state.revision);
        }
        tokio::time::sleep(POLL).await;
        state = client.follow_status().await.map_err(|error| unknown(&error))?;
    }
    match state.phase() {
        FollowPhase::Promoted => Ok(state),
        _ => Err(Failure::error(format!(
            "the promotion was cancelled: {}; if it had stopped the primary's writes, this cluster resumes them as soon as it reaches the primary",
            state.why
        ))),
    }
}

/// The name of the primary, if this cluster is a standby of another site.
async fn primary_of(client: &Client) -> Option<String> {
    let status = client.site_status().await.ok()?;
    (status.role() == SiteRole::Standby).then(|| site::writer(&status))
}

async fn force(args: &PromoteArgs) -> Result<(), Failure> {
    let client = args.client.client(LONG_TIMEOUT)?;
    let action = if args.detach {
        SiteAction::Detach
    } else {
        SiteAction::Force
    };
    let mut request = SiteChangeRequest {
        action: action.into(),
        dry_run: true,
        promotions: client.site_status().await?.promotions,
        ..SiteChangeRequest::default()
    };
    let before = client.change_site_with(request, args.ignore_rejection).await?;
    if before.role() == SiteRole::Writer {
        eprintln!("nothing to do: this cluster is no standby");
        return site::print(&args.client, &before);
    }
    let question = if args.detach {
        "Detach this cluster?"
    } else {
        "Force a failover?"
    };
    site::confirm(&cost(&before, args.detach), question, args.yes).await?;
    request.dry_run = false;
    let mut after = client.change_site_with(request, args.ignore_rejection).await?;
    after.complete_ms = before.complete_ms;
    site::print(&args.client, &after)
}

/// What the operator must know before a switch without the source.
fn cost(before: &SiteStatus, is_detached: bool) -> String {
    let writer = site::writer(before);
    let is_replaced = before.complete_ms == 0;
    let data = match is_replaced {
        true => format!("This cluster was replaced by {writer}, and has none of its writes."),
        false => format!(
            "This cluster has all writes before {}, at revision {}. Later writes of {writer} may be missing.",
            site::completeness(before),
            before.revision
        ),
    };
    let old_site = match is_replaced {
        _ if is_detached => "This cluster will never copy or fence that site again.",
        true => "If that site returns, BOTH TAKE WRITES until you choose one. Keep the clients away from it.",
        false => {
            "If that site still runs, BOTH TAKE WRITES until this one reaches it. Stop it, or keep the clients away from it."
        }
    };
    let is_writer = |other: &&OtherSite| !is_detached && other.relation() == SiteRelation::Rival;
    let rivals = before.others.iter().filter(is_writer).map(|rival| {
        format!(
            "\nANOTHER SITE TAKES THE WRITES ALREADY: {}. To copy it instead, name it in --standby-of.",
            site::name(rival)
        )
    });
    let rivals: String = rivals.collect();
    let space = match before.lacks_space {
        true => {
            "\nTHIS CLUSTER WILL REFUSE PUTS, because it has reached its quota or filled a disk; see `kvorum doctor`."
        }
        false => "",
    };
    format!(
        "{data}\nRevisions jump by more than a billion, the history is dropped, and watchers start over.\n{old_site}{rivals}{space}"
    )
}

fn refusal(error: Error) -> Failure {
    match error {
        Error::Rejected {
            code: kvorum_client::Code::Unimplemented,
            ..
        } => Failure::usage(
            "this server is no standby; point --endpoints at the kvorum that runs with --standby-of",
        ),
        error => error.into(),
    }
}

/// A client for the leader alone. The given endpoints come first, because advertised URLs may be unreachable from here.
async fn leader(args: &ClientArgs, client: &Client) -> Result<Client, Failure> {
    let status = client.status().await.map_err(refusal)?;
    let leading = status
        .members
        .into_iter()
        .filter(|member| member.id == status.leader_id);
    let advertised = leading.flat_map(|member| member.client_urls);
    let identity = args.identity()?;
    for endpoint in client.endpoints().into_iter().chain(advertised) {
        let candidate = identity.client(vec![endpoint], TIMEOUT)?;
        let own = candidate.status().await;
        if own.is_ok_and(|own| own.member_id == status.leader_id) {
            return Ok(candidate);
        }
    }
    Err(Failure::new(
        Code::Unavailable,
        "cannot reach the leader, which does the check; see `kvorum status`, and name it in --endpoints",
    ))
}

async fn print(args: &ClientArgs, client: &Client, state: &FollowResponse) -> Result<(), Failure> {
    let site = client
        .site_status()
        .await
        .ok()
        .filter(|site| site.role() != SiteRole::None);
    if let Some(mut site) = site {
        let until = Instant::now() + CONFIRMATION;
        let is_settled = |site: &SiteStatus| {
            state.phase() != FollowPhase::Promoted
                || site.role() == SiteRole::Writer
                    && site
                        .others
                        .iter()
                        .all(|other| other.relation() != SiteRelation::Replaced)
        };
        while !is_settled(&site) && Instant::now() < until {
            tokio::time::sleep(POLL).await;
            site = client.site_status().await.unwrap_or(site);
        }
        return site::print(args, &site);
    }
    let mut out = Output::start();
    match args.json() {
        true => out.json(&standby::to_json(state))?,
        false => out.line(advice::text(&standby::describe(state)).as_bytes())?,
    }
    out.end()
}
