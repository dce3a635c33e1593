//! `status`: shows the state of the members. Each member reports its own state.

mod quota;
pub(crate) mod sites;
mod spare;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use clap::Args;
use kvorum_api::condition::{self, Check, Condition};
use kvorum_api::member::report::unequal_members;
use kvorum_cli::advice;
use kvorum_cli::failure::{Code, Failure, user_message};
use kvorum_cli::help::example;
use kvorum_client::proto::v1::{self, Role, StatusResponse, Suffrage};
use kvorum_client::{Client, Error};
use kvorum_model::units::format_duration;
use kvorum_model::units::rounded_size;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::expiry::{self, Expiry};
use crate::member_text::id;
use crate::table::aligned;
use crate::{ClientArgs, Identity, Output, block_on};

/// Default time limit for the response of a member.
const ONE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that a member gets to apply what was committed when the others answered. It has no lag then.
const LAG_GRACE: Duration = Duration::from_millis(200);
const AWAITS_MEMBERS: &str = "waits for a majority of the initial members of its new cluster";

/// The highest commit index of each cluster, by its UUID.
type Commits = BTreeMap<bytes::Bytes, u64>;

/// Show the state of the members
#[derive(Args)]
#[command(before_help = example(&["kvorum status --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379"]))]
#[command(
    after_help = "Exit code 5 if a member does not answer, is partitioned from the quorum, has detected diverged logs, reports a differing digest, is a standby that has stopped, or is fenced, and if two sites claim to be the primary (split brain)."
)]
pub struct StatusArgs {
    /// Show the given endpoints only, not all members
    #[arg(long)]
    only: bool,
    /// Succeed only if the other members keep a quorum while this member stops [default: the member at the only endpoint]
    #[arg(long, value_name = "NAME", conflicts_with = "only")]
    can_stop: Option<Option<String>>,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// The status of one server, or the error of the request.
pub struct Answer {
    /// `host:port`, or `https://host:port`.
    pub endpoint: String,
    /// The server's status, or the error if the request failed.
    pub status: Result<StatusResponse, Error>,
}

/// How long a status request may take.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TimeLimit {
    /// The user's `--timeout`.
    Total(Duration),
    /// A default. Connecting, logging in and the request each get this time, so that a distant member does not pass for a dead one.
    EachStep(Duration),
}

impl TimeLimit {
    pub(crate) fn given_or(given: Option<Duration>, default: Duration) -> Self {
        given.map_or(TimeLimit::EachStep(default), TimeLimit::Total)
    }

    fn client(self, identity: &Identity, endpoint: &str) -> Result<Client, Failure> {
        let endpoints = vec![endpoint.to_owned()];
        Ok(match self {
            TimeLimit::Total(timeout) => identity.client(endpoints, timeout)?,
            TimeLimit::EachStep(timeout) => identity.client(endpoints, timeout)?.patient(),
        })
    }
}

/// Requests the status of several servers concurrently. Results are in the same order as `endpoints`.
pub async fn ask(
    endpoints: Vec<String>,
    identity: &Identity,
    timeout: Duration,
) -> Result<Vec<Answer>, Failure> {
    ask_within(endpoints, identity, TimeLimit::EachStep(timeout)).await
}

/// [`ask`] with any kind of limit.
pub(crate) async fn ask_within(
    endpoints: Vec<String>,
    identity: &Identity,
    limit: TimeLimit,
) -> Result<Vec<Answer>, Failure> {
    let asked = ask_with_clients(endpoints, identity, limit).await?;
    Ok(asked.into_iter().map(|(answer, _)| answer).collect())
}

/// Also returns the clients, which can ask again without another login.
pub(crate) async fn ask_with_clients(
    endpoints: Vec<String>,
    identity: &Identity,
    limit: TimeLimit,
) -> Result<Vec<(Answer, Client)>, Failure> {
    let mut asked = JoinSet::new();
    for (position, endpoint) in endpoints.into_iter().enumerate() {
        let client = limit.client(identity, &endpoint)?;
        client.accept_status_login();
        asked.spawn(async move {
            let status = client.status().await;
            (position, Answer { endpoint, status }, client)
        });
    }
    let mut answers = asked.join_all().await;
    answers.sort_by_key(|(position, ..)| *position);
    Ok(answers
        .into_iter()
        .map(|(_, answer, client)| (answer, client))
        .collect())
}

/// Whether the error comes from a running member that cannot answer now.
pub(crate) fn is_from_member(error: &Error) -> bool {
    let marks = ["etcdserver: ", "kvorum: "];
    matches!(error, Error::Unavailable { message } if marks.iter().any(|mark| message.contains(mark)))
}

pub(crate) fn answered(answers: &[Answer]) -> impl Iterator<Item = &StatusResponse> {
    answers.iter().filter_map(|answer| answer.status.as_ref().ok())
}

fn commits(answers: &[Answer]) -> Commits {
    let mut commits = Commits::new();
    for status in answered(answers) {
        let newest = commits.entry(status.cluster_uuid.clone()).or_default();
        *newest = status.commit_index.max(*newest);
    }
    commits
}

fn lag(status: &StatusResponse, commits: &Commits) -> u64 {
    let newest = commits.get(&status.cluster_uuid).copied().unwrap_or(0);
    newest.saturating_sub(status.applied_index)
}

/// Asks the members again that seem to lag. They may only have answered before the others, while the cluster took writes,
/// such as the logins of this command.
async fn confirm_lag(answers: &mut [Answer], clients: Vec<Client>, commits: &Commits) {
    let mut asked = JoinSet::new();
    for (position, client) in clients.into_iter().enumerate() {
        if answers[position]
            .status
            .as_ref()
            .is_ok_and(|status| lag(status, commits) > 0)
        {
            asked.spawn(async move {
                tokio::time::sleep(LAG_GRACE).await;
                (position, client.status().await)
            });
        }
    }
    for (position, status) in asked.join_all().await {
        if status.is_ok() {
            answers[position].status = status;
        }
    }
}

/// The state of a standby, and the position of the first member that answered.
async fn standby(answers: &[Answer], clients: &[Client]) -> Option<(usize, v1::FollowResponse)> {
    let position = answers.iter().position(|answer| answer.status.is_ok())?;
    let state = clients[position].follow_status().await.ok()?;
    (state.phase() != v1::FollowPhase::None).then_some((position, state))
}

/// The backup as each member sees it that has one, with the position of its answer.
async fn backups(answers: &[Answer], clients: &[Client]) -> Vec<(usize, v1::BackupStatus)> {
    let positions = (0..answers.len()).filter(|position| answers[*position].status.is_ok());
    let asked =
        positions.map(async |position| Some((position, clients[position].inspect().backup().await.ok()?)));
    let backups = futures_util::future::join_all(asked).await.into_iter().flatten();
    backups
        .filter(|(_, backup)| !backup.location.is_empty())
        .collect()
}

/// The certificate that expires first. `None` unless all members answer: a checkup would wait for the others, and lack their dates.
async fn earliest_expiry(answers: &[Answer], clients: &[Client], identity: &Identity) -> Option<Expiry> {
    let is_connected = |answer: &Answer| answer.status.as_ref().is_ok_and(|status| status.majority_contact);
    if !answers.iter().all(is_connected) || !other_members(answers).is_empty() {
        return None;
    }
    let mut members = Vec::new();
    for cluster in sites::clusters(answers) {
        members.extend(
            clients[*cluster.first()?]
                .inspect()
                .checkup(Default::default())
                .await
                .ok()?
                .members,
        );
    }
    expiry::earliest(&identity.tls, &members)
}

/// Prints the soft quota and one view of the backup, from the answers whose position `is_included`. Each site has its own.
fn print_quota_and_backup(
    out: &mut Output,
    quotas: &[(usize, v1::QuotaStatus)],
    backups: &[(usize, v1::BackupStatus)],
    is_included: impl Fn(usize) -> bool,
) -> Result<(), Failure> {
    for (_, quotas) in quotas.iter().filter(|(position, _)| is_included(*position)) {
        out.line(quota::describe(quotas).as_bytes())?;
    }
    let included = backups.iter().filter(|(position, _)| is_included(*position));
    // A failure on any member comes before the freshest view.
    let shown =
        included.min_by_key(|(_, backup)| (backup.error.is_empty(), backup.revision == 0, backup.age_ms));
    if let Some((_, backup)) = shown {
        out.line(crate::commands::backup::describe(backup).as_bytes())?;
    }
    Ok(())
}

/// Whether the member has never had a leader: its log has only the entry that it began with.
fn awaits_initial_members(status: &StatusResponse) -> bool {
    status.leader_id == 0 && status.last_index == 1 && status.members.len() > 1
}

/// Formats a client URL as an endpoint: `host:port`, or `https://host:port`.
pub(crate) fn host_port(url: &str) -> &str {
    url.strip_prefix("http://").unwrap_or(url).trim_end_matches('/')
}

/// Queries the members and prints their status.
pub fn run(args: StatusArgs) -> Result<(), Failure> {
    block_on(execute(args))
}

pub(crate) async fn execute(args: StatusArgs) -> Result<(), Failure> {
    let limit = TimeLimit::given_or(args.client.timeout, ONE_TIMEOUT);
    // Creating a client also checks the format of the endpoints.
    let endpoints = args.client.client(ONE_TIMEOUT)?.endpoints();
    if args.can_stop == Some(None) && endpoints.len() > 1 {
        return Err(Failure::usage(
            "--can-stop needs the name of a member, because there are several endpoints",
        ));
    }
    let identity = args.client.identity()?;
    let asked = ask_with_clients(endpoints, &identity, limit).await?;
    let (mut answers, mut clients): (Vec<Answer>, Vec<Client>) = asked.into_iter().unzip();
    let others = if args.only {
        Vec::new()
    } else {
        other_members(&answers)
    };
    let (started, not_started): (Vec<_>, Vec<_>) =
        others.iter().partition(|member| !member.client_urls.is_empty());
    let endpoints = started
        .iter()
        .map(|member| host_port(&member.client_urls[0]).to_owned());
    let endpoints = endpoints.filter(|endpoint| answers.iter().all(|answer| answer.endpoint != *endpoint));
    for (answer, client) in ask_with_clients(endpoints.collect(), &identity, limit).await? {
        answers.push(answer);
        clients.push(client);
    }
    let commits = commits(&answers);
    let sites = sites::ask(&answers, &clients).await;
    let standby = match sites.is_empty() {
        false => None,
        true => standby(&answers, &clients).await,
    };
    let (backups, quotas) = tokio::join!(backups(&answers, &clients), quota::ask(&answers, &clients));
    let expiry = earliest_expiry(&answers, &clients, &identity).await;
    confirm_lag(&mut answers, clients, &commits).await;
    let mut out = Output::start();
    if args.client.json() {
        let mut lines: Vec<Value> = answers.iter().map(to_json).collect();
        if let Some((position, state)) = &standby {
            lines[*position]["follow"] = crate::standby::to_json(state);
        }
        for site in &sites {
            lines[site.position]["site"] = crate::site::to_json(&site.state);
        }
        for (position, backup) in &backups {
            lines[*position]["backup"] = crate::commands::backup::to_json(backup);
        }
        for (position, quotas) in &quotas {
            lines[*position]["soft_quota"] = quota::to_json(quotas);
        }
        if let Some(expiry) = &expiry {
            lines[0]["first_certificate"] = json!({"name": expiry.place, "expires_ms": expiry.at_ms});
        }
        out.json(&lines)?;
    } else {
        let table = advice::text(&full_table(&answers, &commits, &not_started));
        std::io::Write::write_all(&mut out, table.as_bytes())?;
        if let Some((_, state)) = &standby {
            out.line(advice::text(&crate::standby::describe(state)).as_bytes())?;
        }
        for site in &sites {
            let mut state = crate::site::describe(&site.state);
            if sites.len() > 1 {
                state = advice::text_at(&state, &site.endpoints);
                out.line(format!("\n{}:", site.endpoints.join(",")).as_bytes())?;
            }
            out.line(advice::text(&state).as_bytes())?;
            print_quota_and_backup(&mut out, &quotas, &backups, |position| {
                site.endpoints.contains(&answers[position].endpoint)
            })?;
        }
        if sites.is_empty() {
            print_quota_and_backup(&mut out, &quotas, &backups, |_| true)?;
        }
        if let Some(expiry) = &expiry {
            out.line(expiry.describe().as_bytes())?;
        }
    }
    out.end()?;
    if let Some(clusters) = sites::unrelated_clusters(&answers, &sites) {
        eprintln!("warning: these members do not have the same data: {clusters}");
    } else if let Some(primaries) = sites::several_primaries(&sites) {
        let message = format!("split brain: {primaries} each claim to be the primary; run `kvorum doctor`");
        return Err(Failure::new(Code::Unavailable, message));
    }
    if let Some(difference) = unequal_members(answered(&answers)) {
        return Err(Failure::new(
            Code::Unavailable,
            format!("{difference}; run `kvorum doctor`"),
        ));
    }
    if let Some(name) = &args.can_stop {
        let verdict = spare::check(name.as_deref(), &answers, &commits);
        eprintln!("{}", verdict.map_err(|why| Failure::new(Code::Unavailable, why))?);
        return Ok(());
    }
    let failed = |answer: &Answer| answer.status.is_err();
    if answers.iter().any(failed) {
        // The output already has the error of each server, so this message does not repeat it.
        let refused = |answer: &Answer| {
            let error = answer.status.as_ref().err();
            error.is_some_and(|error| matches!(error, Error::Rejected { .. }) || is_from_member(error))
        };
        let message = match answers.iter().all(failed) {
            true if answers.iter().any(refused) => "no member returned its status; see the errors above",
            true => "no server answered; check --endpoints",
            false => "",
        };
        return Err(Failure::new(Code::Unavailable, message));
    }

    let has_stopped = standby.is_some_and(|(_, state)| state.phase() == v1::FollowPhase::Stopped)
        || sites.iter().any(|site| site.state.is_stopped);
    let mut conditions = answered(&answers).flat_map(condition::reported);
    match has_stopped || conditions.any(|present| present.condition.fails(Check::Status)) {
        true => Err(Failure::new(Code::Unavailable, "")),
        false => Ok(()),
    }
}

/// Explains why the cluster is not making progress; `None` if the responses show no cause.
pub fn diagnosis(answers: &[Answer]) -> Option<String> {
    let answered: Vec<(&str, &StatusResponse)> = answers
        .iter()
        .filter_map(|answer| Some((answer.endpoint.as_str(), answer.status.as_ref().ok()?)))
        .collect();
    let reported = |state: Condition| {
        answered.iter().find_map(|(endpoint, status)| {
            let line = state.reported_in(status)?;
            Some(format!(
                "{} ({endpoint}) reports: {line}; run `kvorum doctor`",
                status.name
            ))
        })
    };
    // If any member has a leader and reaches a majority, the cluster can make progress. Only a sole endpoint can be to blame then.
    if answered
        .iter()
        .any(|(_, status)| status.majority_contact && status.leader_id != 0)
    {
        return [Condition::DiskFull, Condition::CatchingUp, Condition::Shedding]
            .into_iter()
            .find_map(reported)
            .filter(|_| answered.len() == 1);
    }
    // Such a member is cut off, too, but starting other members does not help it.
    if let Some(conflict) = reported(Condition::OtherHistory).or_else(|| reported(Condition::FilesLost)) {
        return Some(conflict);
    }
    let (endpoint, status) = answered.first()?;
    Some(match status.majority_contact {
        _ if awaits_initial_members(status) => {
            format!("{} ({endpoint}) {AWAITS_MEMBERS}: start them", status.name)
        }
        false => format!(
            "{} ({endpoint}) is partitioned from the majority of the members: start those that are down, or point \
             --endpoints at members that can reach the majority",
            status.name
        ),
        true => format!(
            "{} ({endpoint}) has no leader: try again after the election",
            status.name
        ),
    })
}

/// The members that have not answered. The member list of each cluster comes from its response with the highest applied index.
fn other_members(answers: &[Answer]) -> Vec<v1::Member> {
    let mut clusters = sites::clusters(answers);
    // Members that have not applied their cluster's UUID yet still count as having answered.
    if clusters.len() <= 1 {
        clusters = vec![(0..answers.len()).collect()];
    }

    let mut others = Vec::new();
    for cluster in clusters {
        let statuses = || cluster.iter().filter_map(|at| answers[*at].status.as_ref().ok());
        let best = statuses().max_by_key(|status| status.applied_index);
        let members = best.into_iter().flat_map(|status| &status.members);
        others.extend(
            members
                .filter(|member| statuses().all(|status| status.member_id != member.id))
                .cloned(),
        );
    }
    others
}

/// The role of the member in one word.
pub fn role(status: &StatusResponse) -> &'static str {
    match (status.suffrage(), status.role()) {
        (Suffrage::Learner, _) => "learner",
        (_, Role::Leader) => "leader",
        (_, Role::Follower) => "follower",
        (_, Role::PreCandidate | Role::Candidate) => "candidate",
        (_, Role::Unspecified) => "unknown",
    }
}

/// The problems of a member.
pub fn notes(status: &StatusResponse) -> Vec<String> {
    // Such a member has no contact with a majority either, but not because of the network.
    if let Some(lost) = Condition::FilesLost.reported_in(status) {
        return vec![lost.to_string()];
    }
    let mut notes = Vec::new();
    if awaits_initial_members(status) {
        notes.push(format!("{AWAITS_MEMBERS}: start them"));
    } else if !status.majority_contact {
        notes.push("PARTITIONED from the majority: no writes, no linearizable reads".to_owned());
    } else if status.leader_id == 0 {
        notes.push("no leader known".to_owned());
    }
    // Skip the server's "cut off" error if `notes` already has the "PARTITIONED" note.
    let cut_off = Condition::CutOff
        .reported_in(status)
        .map(|present| present.to_string());
    let is_shown = |error: &&String| status.majority_contact || cut_off.as_ref() != Some(*error);
    notes.extend(status.errors.iter().filter(is_shown).cloned());
    notes
}

/// Formats the status as text: a table with a row per server, followed by the problems.
pub fn table(answers: &[Answer]) -> String {
    full_table(answers, &commits(answers), &[])
}

/// [`table`] with the lag behind `commits`, and with rows for members whose client address is unknown.
fn full_table(answers: &[Answer], commits: &Commits, not_started: &[&v1::Member]) -> String {
    let mut names: BTreeMap<&str, &str> = BTreeMap::new();
    for status in answered(answers) {
        for member in &status.members {
            names.extend(
                member
                    .client_urls
                    .iter()
                    .map(|url| (host_port(url), member.name.as_str())),
            );
        }
    }
    let header = [
        "NAME", "ENDPOINT", "ROLE", "TERM", "COMMIT", "APPLIED", "LAG", "REVISION", "KEYS", "SIZE", "UP",
        "VERSION", "LEVEL",
    ];
    let mut rows: Vec<Vec<String>> = vec![header.map(String::from).to_vec()];
    let mut remarks = String::new();
    for answer in answers {
        match &answer.status {
            Ok(status) => {
                let up = Duration::from_secs(status.uptime_ms / 1000);
                rows.push(vec![
                    status.name.clone(),
                    answer.endpoint.clone(),
                    role(status).to_owned(),
                    status.term.to_string(),
                    status.commit_index.to_string(),
                    status.applied_index.to_string(),
                    lag(status, commits).to_string(),
                    status.revision.to_string(),
                    status.keys.to_string(),
                    rounded_size(status.db_bytes),
                    format_duration(up),
                    status.version.clone(),
                    status.cluster_feature_level.to_string(),
                ]);
                for note in notes(status) {
                    // Writing to a string cannot fail.
                    let _ = writeln!(remarks, "{}: {note}", status.name);
                }
            }
            Err(error) => {
                let name = names.get(answer.endpoint.as_str()).copied();
                let about = error.to_string();
                let about = user_message(&about);
                let _ = match name {
                    None if about.contains(answer.endpoint.as_str()) => writeln!(remarks, "{about}"),
                    name => writeln!(remarks, "{}: {about}", name.unwrap_or(&answer.endpoint)),
                };
                let name = name.unwrap_or("-").to_owned();
                let state = match error {
                    Error::Rejected { .. } => "refuses",
                    // The full error is printed below the table.
                    _ if is_from_member(error) => "waiting",
                    _ => "unavailable",
                };
                rows.push(vec![name, answer.endpoint.clone(), state.to_owned()]);
            }
        }
    }
    // Without a leader, a running member cannot publish its address either.
    let has_leader = answered(answers).any(|status| status.leader_id != 0);
    for member in not_started {
        let name = Some(member.name.clone()).filter(|name| !name.is_empty());
        let name = name.unwrap_or_else(|| id(member.id));
        if has_leader {
            let _ = writeln!(
                remarks,
                "{name}: has never taken part; start it, or run `kvorum member remove {name}`"
            );
        }
        let state = if has_leader { "not started" } else { "unknown" };
        rows.push(vec![name, "-".to_owned(), state.to_owned()]);
    }
    if let Some(status) =
        answered(answers).find(|status| (1..status.feature_level).contains(&status.cluster_feature_level))
    {
        let level = status.feature_level;
        let _ = writeln!(
            remarks,
            "the upgrade to feature level {level} is not finished; see `kvorum upgrade status`"
        );
    }
    aligned(&rows) + &remarks
}

fn to_json(answer: &Answer) -> Value {
    let status = match &answer.status {
        Ok(status) => status,
        Err(error) => return json!({"endpoint": answer.endpoint, "error": error.to_string()}),
    };
    let members: Vec<Value> = status
        .members
        .iter()
        .map(crate::commands::member::to_json)
        .collect();
    let conditions: Vec<Value> = condition::reported(status)
        .iter()
        .map(|present| json!({"name": present.condition.row().name, "detail": present.detail}))
        .collect();

    json!({
        "endpoint": answer.endpoint,
        "version": status.version,
        "cluster_uuid": hex(&status.cluster_uuid),
        "cluster_id": id(status.cluster_id),
        "member_id": id(status.member_id),
        "name": status.name,
        "role": role(status),
        "term": status.term,
        "leader_id": id(status.leader_id),
        "majority_contact": status.majority_contact,
        "first_index": status.first_index,
        "last_index": status.last_index,
        "last_term": status.last_term,
        "persisted_index": status.persisted_index,
        "commit_index": status.commit_index,
        "applied_index": status.applied_index,
        "flushed_index": status.flushed_index,
        "revision": status.revision,
        "compact_revision": status.compact_revision,
        "keys": status.keys,
        "db_bytes": status.db_bytes,
        "db_bytes_in_use": status.db_bytes_in_use,
        "digest": hex(&status.digest),
        "sessions": status.sessions,
        "watchers": status.watchers,
        "pending_writes": status.pending_writes,
        "uptime_ms": status.uptime_ms,
        "feature_level": status.feature_level,
        "cluster_feature_level": status.cluster_feature_level,
        "errors": status.errors,
        "conditions": conditions,
        "members": members,
    })
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kvorum_api::condition::Occasion;

    use super::*;

    fn member(name: &str, role: Role, commit: u64, applied: u64) -> StatusResponse {
        let mut status = StatusResponse {
            name: name.to_owned(),
            term: 3,
            leader_id: 1,
            majority_contact: true,
            commit_index: commit,
            applied_index: applied,
            revision: 17,
            keys: 4,
            db_bytes: 20_000_000,
            uptime_ms: 61_000,
            version: "0.3.0".into(),
            feature_level: 5,
            cluster_feature_level: 4,
            ..Default::default()
        };
        status.set_role(role);
        status.set_suffrage(Suffrage::Voter);
        status
    }

    #[test]
    fn the_table_shows_lag_silence_and_cut_off_members() {
        let mut leader = member("node-1", Role::Leader, 120, 120);
        let gone = v1::Member {
            name: "node-3".into(),
            client_urls: vec!["http://h:7403".into()],
            ..Default::default()
        };
        leader.members.push(gone);
        let mut cut_off = member("node-2", Role::Candidate, 100, 99);
        cut_off.majority_contact = false;
        Condition::CutOff
            .with("writes wait")
            .add_to(&mut cut_off, Occasion::Status);
        Condition::DiskFull
            .with("writes are refused")
            .add_to(&mut cut_off, Occasion::Status);
        let answers = [
            Answer {
                endpoint: "h:7401".into(),
                status: Ok(leader),
            },
            Answer {
                endpoint: "h:7402".into(),
                status: Ok(cut_off),
            },
            Answer {
                endpoint: "h:7403".into(),
                status: Err(Error::Unavailable {
                    message: "cannot connect to h:7403: connection refused".into(),
                }),
            },
        ];
        let expected = "\
NAME    ENDPOINT  ROLE         TERM  COMMIT  APPLIED  LAG  REVISION  KEYS  SIZE     UP    VERSION  LEVEL
node-1  h:7401    leader          3     120      120    0        17     4  19.1MiB  1m1s  0.3.0        4
node-2  h:7402    candidate       3     100       99   21        17     4  19.1MiB  1m1s  0.3.0        4
node-3  h:7403    unavailable
node-2: PARTITIONED from the majority: no writes, no linearizable reads
node-2: the disk is full: writes are refused
node-3: cannot connect to h:7403: connection refused
the upgrade to feature level 5 is not finished; see `kvorum upgrade status`
";
        assert_eq!(table(&answers), expected);
        assert_eq!(diagnosis(&answers), None, "node-1 leads");
        let cut_off = diagnosis(&answers[1..]).unwrap();
        assert!(cut_off.starts_with("node-2 (h:7402) is partitioned"), "{cut_off}");
        assert_eq!(diagnosis(&answers[2..]), None, "nobody knows");
    }

    #[test]
    fn a_timeout_on_a_member_with_another_history_names_that() {
        let mut status = member("node-2", Role::Candidate, 100, 99);
        status.majority_contact = false;
        Condition::CutOff
            .with("writes wait")
            .add_to(&mut status, Occasion::Status);
        Condition::OtherHistory
            .with("node-1")
            .add_to(&mut status, Occasion::Status);
        let advice = diagnosis(&[Answer {
            endpoint: "h:7402".into(),
            status: Ok(status),
        }])
        .unwrap();
        assert!(
            advice.contains("another history") && !advice.contains("start those"),
            "{advice}"
        );
    }

    #[test]
    fn a_member_does_not_lag_behind_another_cluster() {
        let answers = [("a", 900), ("b", 7)].map(|(name, index)| {
            let mut status = member(name, Role::Leader, index, index);
            status.cluster_uuid = name.into();
            Answer {
                endpoint: name.into(),
                status: Ok(status),
            }
        });
        assert!(answered(&answers).all(|status| lag(status, &commits(&answers)) == 0));
    }

    #[test]
    fn a_server_that_is_not_there_is_told_of_once() {
        let answers = [Answer {
            endpoint: "h:1".into(),
            status: Err(Error::Unavailable {
                message: "cannot connect to h:1: connection refused".into(),
            }),
        }];
        let rows = table(&answers);
        assert!(rows.contains("\n-     h:1       unavailable\n"), "{rows}");
        assert_eq!(rows.matches("refused").count(), 1, "{rows}");
    }
}
