//! Checks what the endpoints lead to: one cluster, or each of several sites.

use std::time::Duration;

use kvorum_cli::advice;
use kvorum_cli::failure::{Failure, user_message};
use kvorum_client::proto::v1::finding::Severity;
use kvorum_client::proto::v1::{CheckupResponse, Finding, MemberReport, Suffrage};
use kvorum_client::{Client, Error};

use super::{PROBE_TIMEOUT, is_refused, name, no_answer, view};
use crate::commands::status::sites::{self, ListedSite};
use crate::commands::status::{self, Answer};
use crate::{ClientArgs, TIMEOUT};

/// Time limit for the status of an endpoint that may be in another region.
const REGION_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of all checkups.
#[derive(Default)]
pub(super) struct Examination {
    /// Whether any member could check its cluster.
    pub(super) has_checkup: bool,
    pub(super) is_auth_enabled: bool,
    /// The members whose views these are, one for each site.
    pub(super) viewers: Vec<String>,
    pub(super) members: Vec<MemberReport>,
    /// The names of the members that run, but wait for their cluster.
    pub(super) waiting: Vec<String>,
    pub(super) findings: Vec<Finding>,
}

pub(super) async fn examine(args: &ClientArgs) -> Result<Examination, Failure> {
    let client = args.client(TIMEOUT)?;
    if client.endpoints().len() == 1 {
        return examine_cluster(args, &client).await;
    }

    let identity = args.identity()?;
    let probe = status::TimeLimit::EachStep(PROBE_TIMEOUT);
    let asked = status::ask_with_clients(client.endpoints(), &identity, probe).await?;
    let (mut answers, mut clients): (Vec<Answer>, Vec<Client>) = asked.into_iter().unzip();
    let may_span_sites = sites::clusters(&answers).len() > 1 || !strays(&answers).is_empty();
    let mut listed = match may_span_sites {
        true => sites::ask(&answers, &clients).await,
        false => Vec::new(),
    };

    // Connecting and logging in at another region may take longer than a probe.
    let may_be_slow = |answer: &Answer| answer.status.is_err() && !is_refused(answer);
    if !listed.is_empty() && strays(&answers).into_iter().any(may_be_slow) {
        let slow: Vec<usize> = (0..answers.len())
            .filter(|&at| may_be_slow(&answers[at]))
            .collect();
        let endpoints = slow.iter().map(|&at| answers[at].endpoint.clone()).collect();
        let patience = status::TimeLimit::given_or(args.timeout, REGION_TIMEOUT);
        let asked = status::ask_with_clients(endpoints, &identity, patience).await?;
        for (at, again) in slow.into_iter().zip(asked) {
            (answers[at], clients[at]) = again;
        }
        listed = sites::ask(&answers, &clients).await;
    }

    let mut all = Examination::default();
    if listed.is_empty() {
        all = examine_cluster(args, &client).await?;
    } else {
        all.findings.extend(strays(&answers).into_iter().map(no_answer));
    }
    for site in &listed {
        let client = identity.client(site.endpoints.clone(), args.timeout.unwrap_or(TIMEOUT))?;
        let one = examine_cluster(args, &client).await?;
        all.has_checkup |= one.has_checkup;
        all.is_auth_enabled |= one.is_auth_enabled;
        all.viewers.extend(one.viewers);
        all.members.extend(one.members);
        all.waiting.extend(one.waiting);
        all.findings
            .extend(one.findings.into_iter().map(|finding| at_site(finding, site)));
    }

    let conflict = match sites::unrelated_clusters(&answers, &listed) {
        Some(clusters) => Some(several_clusters(clusters)),
        None => sites::several_primaries(&listed).map(several_primaries),
    };
    all.findings.splice(..0, conflict);
    Ok(all)
}

async fn examine_cluster(args: &ClientArgs, client: &Client) -> Result<Examination, Failure> {
    client.accept_status_login();
    let mut checkup = match client.inspect().checkup(Default::default()).await {
        Ok(checkup) => view::of_majority(args, client.endpoints(), checkup).await?,
        Err(Error::Unavailable { .. }) => {
            let answers = status::ask(client.endpoints(), &args.identity()?, PROBE_TIMEOUT).await?;
            return Ok(Examination {
                findings: answers.iter().map(no_answer).collect(),
                ..Examination::default()
            });
        }
        Err(error) => return Err(error.into()),
    };

    let waiting = add_own_reasons(args, &mut checkup).await?;
    advise_recovery(&mut checkup, &waiting);

    let has_answered = |report: &&MemberReport| {
        report
            .member
            .as_ref()
            .is_some_and(|member| member.id == checkup.member_id)
    };
    let viewers = checkup.members.iter().filter(has_answered).map(name).collect();
    Ok(Examination {
        has_checkup: true,
        is_auth_enabled: checkup.is_auth_enabled,
        viewers,
        members: checkup.members,
        waiting,
        findings: checkup.findings,
    })
}

/// A member looks down to its peers if it is partitioned, or waits, as with a damaged log or during a recovery. Its client port tells
/// these apart. Returns the names of the members that wait.
async fn add_own_reasons(args: &ClientArgs, checkup: &mut CheckupResponse) -> Result<Vec<String>, Failure> {
    let identity = args.identity()?;
    let members = &checkup.members;
    let down = checkup
        .findings
        .iter_mut()
        .filter(|finding| finding.code == "member-down");
    let asked = down.map(async |finding: &mut Finding| {
        let member = members
            .iter()
            .flat_map(|report| &report.member)
            .find(|member| member.name == finding.member)?;
        let endpoint = status::host_port(member.client_urls.first()?).to_owned();
        let answer = status::ask(vec![endpoint], &identity, PROBE_TIMEOUT)
            .await
            .ok()?
            .pop()?;
        if answer
            .status
            .as_ref()
            .is_ok_and(|status| status.member_id == member.id)
        {
            finding.problem = format!("{} runs, but is cut off from other members.", member.name);
            finding.cause = format!(
                "It answers clients, but its peers cannot reach it at {}.",
                member.peer_addresses.join(", ")
            );
            finding.advice = "Repair the network between the members.".to_owned();
            return None;
        }
        let refusal = answer.status.err().filter(status::is_from_member)?;
        finding.problem = format!("{} runs, but takes no part in the cluster.", member.name);
        finding.cause = user_message(&refusal.to_string()).to_owned();
        finding.advice = "Do what its message says, or read its log.".to_owned();
        Some(member.name.clone())
    });
    let waiting = futures_util::future::join_all(asked).await;
    Ok(waiting.into_iter().flatten().collect())
}

/// If so many voters wait that the others are no quorum, starting members cannot help.
fn advise_recovery(checkup: &mut CheckupResponse, waiting: &[String]) {
    let members = checkup.members.iter().flat_map(|report| &report.member);
    let voters = members.filter(|member| member.suffrage() == Suffrage::Voter);
    let lost = voters
        .clone()
        .filter(|voter| waiting.contains(&voter.name))
        .count();
    let no_leader = checkup
        .findings
        .iter_mut()
        .find(|finding| finding.code == "no-leader");
    if let Some(finding) = no_leader
        && lost > 0
        && 2 * lost >= voters.count()
    {
        finding.command = "kvorum recover".to_owned();
    }
}

/// The failed endpoints that no responding cluster advertises. A whole site may be down, which no checkup would show.
fn strays(answers: &[Answer]) -> Vec<&Answer> {
    let is_advertised = |endpoint: &str| {
        status::answered(answers)
            .flat_map(|status| &status.members)
            .flat_map(|member| &member.client_urls)
            .any(|url| status::host_port(url) == endpoint)
    };
    answers
        .iter()
        .filter(|answer| answer.status.is_err() && !is_advertised(&answer.endpoint))
        .collect()
}

/// Members of two sites may have the same names, and a repair needs the endpoints of only one site.
fn at_site(finding: Finding, site: &ListedSite) -> Finding {
    Finding {
        problem: format!("In {}: {}", site.name(), finding.problem),
        cause: advice::text_at(&finding.cause, &site.endpoints),
        advice: advice::text_at(&finding.advice, &site.endpoints),
        command: advice::command_at(&finding.command, &site.endpoints),
        ..finding
    }
}

fn several_primaries(sites: String) -> Finding {
    Finding {
        code: "several-primaries".to_owned(),
        severity: Severity::Critical.into(),
        member: String::new(),
        problem: format!("Split brain: {sites} each claim to be the primary."),
        cause: "The old primary was not fenced after a failover, or two standbys were promoted.".to_owned(),
        advice: "Keep all clients away from the site that you give up. Restore the link between the sites, and check again.".to_owned(),
        command: "kvorum status".to_owned(),
    }
}

fn several_clusters(clusters: String) -> Finding {
    Finding {
        code: "several-clusters".to_owned(),
        severity: Severity::Critical.into(),
        member: String::new(),
        problem: format!("The endpoints belong to different clusters: {clusters}."),
        cause: "An address is wrong, or old data directories were started after a restore.".to_owned(),
        advice: "Clients with these endpoints write to either. Find out which one has the right data, and stop the other.".to_owned(),
        command: "kvorum status".to_owned(),
    }
}
