//! What is wrong with a cluster: findings from the reports of its members. `docs/reference/doctor.md` lists them.

mod backup;
mod conditions;
mod sites;
mod space;

use kvorum_api::condition::Condition;
use kvorum_api::member::report::unequal_members;
use kvorum_model::shell::word;
use kvorum_model::units::rounded_size;
use kvorum_proto::kvorum::v1::finding::Severity::{self, Critical, Warning};
use kvorum_proto::kvorum::v1::member_report::Reach;
use kvorum_proto::kvorum::v1::{Finding, MemberReport, Role, SiteStatus, StatusResponse, Suffrage};

const FSYNC_P50_MAX_US: u64 = 50_000;
const FSYNC_P99_MAX_US: u64 = 1_000_000;
const ENTRIES_BEHIND_MAX: u64 = 50_000;
/// A round trip may take a fifth of the election timeout, and at least this.
const ROUND_TRIP_NORMAL_MS: u64 = 50;
const CLOCK_DIFFERENCE_MAX_MS: u64 = 1000;
const HOUR_MS: u64 = 3_600_000;
/// As in the log's warning and in `deploy/alerts.yaml`.
const CERTIFICATE_LEFT_MIN_MS: u64 = 14 * 24 * HOUR_MS;
const HOURS_LEFT_MIN: u64 = 24;
const DISK_FREE_MIN_BYTES: u64 = 512 << 20;
/// Revisions that may be kept without automatic compaction: if none was ever made, and if clients make them.
const NEVER_COMPACTED_MAX: i64 = 10_000;
const UNCOMPACTED_MAX: i64 = 1_000_000;

/// What the answering member knows.
#[derive(Clone, Debug, Default)]
pub(super) struct Cluster<'a> {
    pub reports: &'a [MemberReport],
    pub own_id: u64,
    pub now_ms: u64,
    pub is_auth_enabled: bool,
    /// Whether the reports lack what the caller may not learn about keys.
    pub are_keys_hidden: bool,
    pub is_following: bool,
    pub site: SiteStatus,
    pub election_timeout_ms: u64,
    /// The learners that become voters by themselves.
    pub joining: Vec<u64>,
    /// Of an unfinished upgrade: the members that run an older version, and whether it is held.
    pub upgrade: Option<(Vec<u64>, bool)>,
    /// Of a cluster that looks after itself: the names that it wants.
    pub wanted: Option<&'a [String]>,
}

fn finding(code: &str, severity: Severity, [problem, cause, advice, command]: [&str; 4]) -> Option<Finding> {
    Some(Finding {
        code: code.to_owned(),
        severity: severity.into(),
        member: String::new(),
        problem: problem.to_owned(),
        cause: cause.to_owned(),
        advice: advice.to_owned(),
        command: command.to_owned(),
    })
}

fn name(report: &MemberReport) -> &str {
    report.member.as_ref().map_or("", |member| &member.name)
}

fn id(report: &MemberReport) -> u64 {
    report.member.as_ref().map_or(0, |member| member.id)
}

fn is_learner(report: &MemberReport) -> bool {
    report
        .member
        .as_ref()
        .is_some_and(|member| member.suffrage() == Suffrage::Learner)
}

fn span(ms: u64) -> String {
    match ms / 1000 {
        ..120 => format!("{:.1} s", ms as f64 / 1000.0),
        seconds @ 120..7200 => format!("{} minutes", seconds / 60),
        seconds @ 7200..172_800 => format!("{} hours", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

impl Cluster<'_> {
    /// The most severe first.
    pub fn findings(&self) -> Vec<Finding> {
        let of_cluster = [
            self.no_leader(),
            self.unequal(),
            self.no_compaction(),
            self.unfinished_upgrade(),
            self.even_voters(),
            self.absent_members(),
            self.open_access(),
            backup::apart(self.reports),
            backup::stale(self.reports),
            backup::unverified(self.reports),
        ];
        let mut findings: Vec<Finding> = of_cluster
            .into_iter()
            .chain(sites::findings(&self.site))
            .flatten()
            .collect();

        // A condition and a measurement may find the same, and several members may report one condition. The first finding stays.
        for found in self
            .reports
            .iter()
            .flat_map(|report| self.of_member(report))
            .flatten()
        {
            let is_same = |other: &Finding| {
                other.code == found.code
                    && other.member == found.member
                    && (!found.member.is_empty() || other.problem == found.problem)
            };
            if !findings.iter().any(is_same) {
                findings.push(found);
            }
        }
        findings.sort_by_key(|finding| (-finding.severity, !finding.member.is_empty()));
        space::once_for_all_members(findings)
    }

    fn of_member(&self, report: &MemberReport) -> Vec<Option<Finding>> {
        let named = |found: Option<Finding>| {
            Some(Finding {
                member: name(report).to_owned(),
                ..found?
            })
        };
        let Some(status) = &report.status else {
            return vec![named(self.member_down(report))];
        };

        // Only the measurement of the quota says more than its condition, so only it comes first.
        let mut findings = vec![
            named(space::quota(report, status)),
            named(space::ignored_quota(report)),
        ];
        findings.extend(self.conditions(report));
        let measured = [
            slow_disk(report),
            self.slow_member(report, status),
            self.slow_network(report),
            self.clock(report),
            self.certificate(report),
            disk_space(report),
            slow_watchers(report),
            backup::failing(report),
            backup::unset(report, self.reports),
            self.idle_learner(report, status),
        ];
        findings.extend(measured.map(named));
        findings
            .iter_mut()
            .flatten()
            .for_each(|found| space::explain(found, report, status, self.are_keys_hidden));
        findings
    }

    fn statuses(&self) -> impl Iterator<Item = &StatusResponse> {
        self.reports.iter().flat_map(|report| &report.status)
    }

    fn names(&self, is_meant: impl Fn(&MemberReport) -> bool) -> String {
        let names: Vec<&str> = self
            .reports
            .iter()
            .filter(|report| is_meant(report))
            .map(name)
            .collect();
        names.join(", ")
    }

    fn voters(&self) -> impl Iterator<Item = &MemberReport> {
        self.reports.iter().filter(|report| !is_learner(report))
    }

    fn leader(&self) -> Option<&StatusResponse> {
        let leaders = self.statuses().filter(|status| status.role() == Role::Leader);
        leaders.max_by_key(|status| status.term)
    }

    fn no_leader(&self) -> Option<Finding> {
        if self
            .statuses()
            .any(|status| status.leader_id != 0 && status.majority_contact)
        {
            return None;
        }
        let all = self.voters().count();
        let up = self
            .voters()
            .filter(|report| report.reach() != Reach::Unreachable)
            .count();
        let own = self.names(|report| id(report) == self.own_id);
        let lost = self.names(|report| conditions::has(report, Condition::FilesLost));
        let without_quorum = self.advice_without_quorum();
        let (cause, advice) = match 2 * up > all {
            _ if !lost.is_empty() => (
                format!("A member that has lost its files does not vote: {lost}."),
                "Save a snapshot from each such member before you stop it.",
            ),
            true => (
                "An election is in progress, or the members cannot reach each other.".to_owned(),
                "An election takes a few seconds. If it lasts, read the members' logs.",
            ),
            false => (
                format!(
                    "{own} reaches only {up} of {all} voters, itself included, and a leader needs {}. If the others run, they may have one without it.",
                    all / 2 + 1
                ),
                without_quorum.as_str(),
            ),
        };
        let cause = match self.own_doubt() {
            Some(doubt) => format!("{cause} It refuses local reads, too: {doubt}."),
            None => cause,
        };
        let problem = format!("{own} finds no leader, so writes and linearizable reads fail there.");
        // If so many voters wait that the others are no quorum, starting members cannot help.
        let waiting = self.voters().filter(|report| !report.waits_for.is_empty());
        let command = match 2 * waiting.count() >= all.max(1) {
            true => "kvorum recover",
            false => "kvorum status",
        };
        finding("no-leader", Critical, [&problem, &cause, advice, command])
    }

    fn advice_without_quorum(&self) -> String {
        let waiting = self
            .wanted
            .map_or("", |_| " Running members log what they are waiting for.");
        let source = match self.reports.iter().find_map(|report| report.backup.as_ref()) {
            Some(backup) => format!(
                "the newer of the surviving data and the backup in {}",
                backup.location
            ),
            None => "the surviving data, which may lack the latest writes".to_owned(),
        };
        format!(
            "Start the missing members, or repair the network.{waiting} If their data is lost, run `kvorum recover` on a member's \
             machine. It continues from {source}."
        )
    }

    fn member_down(&self, report: &MemberReport) -> Option<Finding> {
        let (name, member) = (name(report), report.member.as_ref()?);
        if report.reach() != Reach::Unreachable {
            return None;
        }
        let severity = if is_learner(report) { Warning } else { Critical };
        if !report.waits_for.is_empty() {
            let texts: [&str; 4] = [
                &format!("{name} runs, but takes no part in the cluster."),
                &report.waits_for,
                "Do what its message says, or read its log.",
                "kvorum status",
            ];
            return finding("member-down", severity, texts);
        }
        if member.client_urls.is_empty() && is_learner(report) {
            let texts: [&str; 4] = [
                &format!("The learner {name} has never started."),
                "It was added, but no process has joined under its name.",
                "Start it, or remove it.",
                &format!("kvorum member remove {}", word(name)),
            ];
            return finding("idle-learner", Warning, texts);
        }
        let own = self.names(|report| id(report) == self.own_id);
        let (state, advice) = match self.wanted {
            Some(_) => (
                "is stopped, hangs or waits for its cluster",
                "If it is stopped, start it. If it runs, its log says what it is waiting for. If its data is lost, start it with an empty directory.",
            ),
            None => (
                "is stopped or hangs",
                "Start it, or repair the network. If its data is lost, see `kvorum member replace --help`.",
            ),
        };
        let texts: [&str; 4] = [
            &format!("{name} does not answer."),
            &*format!(
                "It {state}, or {own} cannot reach it at {}.",
                member.peer_addresses.join(", ")
            ),
            advice,
            "kvorum status",
        ];
        finding("member-down", severity, texts)
    }

    fn unequal(&self) -> Option<Finding> {
        let replace = match self.wanted {
            Some(_) => "restart it with an empty one. It rejoins by itself",
            None => "run `kvorum member replace NAME` for it",
        };
        let texts = [
            &format!("{}.", unequal_members(self.statuses())?),
            "One of them has run on an old copy of its data, or its store is damaged.",
            &format!("Find the member that differs from the majority, keep its directory, and {replace}."),
            "kvorum etcdctl endpoint hashkv --cluster --endpoints MEMBER",
        ];
        finding("other-history", Critical, texts)
    }

    fn slow_member(&self, report: &MemberReport, status: &StatusResponse) -> Option<Finding> {
        let behind = self.leader()?.commit_index.saturating_sub(status.applied_index);
        if behind <= ENTRIES_BEHIND_MAX || conditions::has(report, Condition::MergeDebt) {
            return None;
        }
        let texts = [
            &format!("{} is {behind} entries behind the leader.", status.name),
            "It is catching up after a pause, or its disk, processor or network is too slow for the load.",
            "Read its log, and look for a client that overloads it.",
            "kvorum top",
        ];
        finding("slow-member", Warning, texts)
    }

    fn slow_network(&self, report: &MemberReport) -> Option<Finding> {
        let (ms, timeout_ms) = (report.round_trip_us / 1000, self.election_timeout_ms);
        if ms <= ROUND_TRIP_NORMAL_MS.max(timeout_ms / 5) {
            return None;
        }
        let own = self.names(|report| id(report) == self.own_id);
        let texts = [
            &format!("A round trip from {own} to {} takes {ms} ms.", name(report)),
            &*format!(
                "Writes wait for these round trips, and with an election timeout of {timeout_ms} ms they can cause leader elections."
            ),
            "Check the network and the load of both hosts. Members that are far apart need an election timeout of ten round trips.",
            "kvorum status",
        ];
        finding("slow-network", Warning, texts)
    }

    /// Compares with the median, so that the member with the wrong clock is named whichever member answers.
    fn clock(&self, report: &MemberReport) -> Option<Finding> {
        let answered = self.reports.iter().filter(|report| report.status.is_some());
        let mut clocks: Vec<i64> = answered.map(|report| report.clock_ahead_ms).collect();
        clocks.sort_unstable();
        let median = clocks[clocks.len() / 2];
        let difference_ms = report.clock_ahead_ms.abs_diff(median);
        if difference_ms <= CLOCK_DIFFERENCE_MAX_MS {
            return None;
        }
        let side = if report.clock_ahead_ms > median {
            "ahead of"
        } else {
            "behind"
        };
        let texts = [
            &format!(
                "The clock of {} is {} {side} the others.",
                name(report),
                span(difference_ms)
            ),
            "Its host does not synchronize its clock. The data is safe, but times of revisions, tokens and certificates are affected.",
            "Turn on time synchronization on that host.",
            "timedatectl set-ntp true",
        ];
        finding("clock", Warning, texts)
    }

    fn certificate(&self, report: &MemberReport) -> Option<Finding> {
        let first = report
            .certificates
            .iter()
            .min_by_key(|certificate| certificate.expires_ms)?;
        let (severity, when) = match first.expires_ms.checked_sub(self.now_ms) {
            Some(CERTIFICATE_LEFT_MIN_MS..) => return None,
            Some(left_ms) => (Warning, format!("expires in {}", span(left_ms))),
            None => (Critical, "has expired".to_owned()),
        };
        let texts = [
            &format!("A certificate of {} {when}: {}.", name(report), first.name),
            "New connections fail once a certificate has expired.",
            "Replace the file. The member reads it again without a restart. On the machine with its CA, `kvorum cert --replace` renews the certificates of all members and clients.",
            "kvorum cert --help",
        ];
        finding("certificate", severity, texts)
    }

    fn no_compaction(&self) -> Option<Finding> {
        let status = self.statuses().max_by_key(|status| status.revision)?;
        let kept = status.revision - status.compact_revision;
        let kept_max = if status.compact_revision == 0 {
            NEVER_COMPACTED_MAX
        } else {
            UNCOMPACTED_MAX
        };
        if kept <= kept_max || self.is_following || self.reports.iter().any(|report| report.compacts) {
            return None;
        }
        let texts = [
            &format!("The history has {kept} revisions, and nothing compacts it."),
            "Automatic compaction is off, so the store grows with each write.",
            "Run `kvorum settings set history 24h` (with etcd's flags: --auto-compaction-retention), or compact regularly.",
            &format!("kvorum compact {}", status.revision - NEVER_COMPACTED_MAX / 10),
        ];
        finding("no-compaction", Warning, texts)
    }

    fn unfinished_upgrade(&self) -> Option<Finding> {
        let (older, is_held) = self.upgrade.as_ref()?;
        let older = self.names(|report| older.contains(&id(report)));
        let [cause, advice, command] = match is_held {
            _ if !older.is_empty() => [
                &format!("Not all members run the newest version: {older}."),
                "Upgrade the remaining members, one at a time.",
                "kvorum upgrade status",
            ],
            true => [
                "It is held.",
                "Finish it once you no longer need to roll back.",
                "kvorum upgrade finish",
            ],
            false => [
                "It finishes by itself 24 hours after the last member was upgraded.",
                "Finish it now if you no longer need to roll back.",
                "kvorum upgrade finish",
            ],
        };
        let problem = "The upgrade is not finished, so the new features are off.";
        finding("unfinished-upgrade", Warning, [problem, cause, advice, command])
    }

    fn idle_learner(&self, report: &MemberReport, status: &StatusResponse) -> Option<Finding> {
        let is_in_sync = self.leader()?.commit_index <= status.applied_index + ENTRIES_BEHIND_MAX;
        if !is_learner(report) || !is_in_sync || self.joining.contains(&id(report)) {
            return None;
        }
        let texts = [
            &format!("The learner {} has caught up, but does not vote.", name(report)),
            "A learner stays one until it is promoted, and does not count towards the quorum.",
            "Promote it, unless it is meant to serve only local reads.",
            &format!("kvorum member promote {}", word(name(report))),
        ];
        finding("idle-learner", Warning, texts)
    }

    fn even_voters(&self) -> Option<Finding> {
        let voters = self.voters().count();
        if voters % 2 == 1 {
            return None;
        }
        let texts: [&str; 4] = [
            &format!("The cluster has {voters} voters, an even number."),
            &*format!(
                "It survives no more failures than one of {}, and has one more member that can fail.",
                voters.saturating_sub(1)
            ),
            "Add a voter, or remove one.",
            self.wanted
                .map_or("kvorum member list", |_| "kvorum cluster resize --help"),
        ];
        finding("even-voters", Warning, texts)
    }

    fn absent_members(&self) -> Option<Finding> {
        let wanted = self.wanted?;
        let absent = wanted
            .iter()
            .filter(|wanted| self.reports.iter().all(|report| name(report) != *wanted));
        let absent = absent.map(String::as_str).collect::<Vec<_>>().join(", ");
        let texts = [
            &*format!(
                "The size of the cluster is {}, but these members have not joined: {absent}.",
                wanted.len()
            ),
            "They are not started, or they wait for something.",
            "Start them and read their logs, or make the cluster smaller.",
            "kvorum cluster resize --help",
        ];
        finding("absent-members", Warning, texts).filter(|_| !absent.is_empty())
    }

    fn open_access(&self) -> Option<Finding> {
        let exposed = self.names(|report| report.is_exposed);
        if self.is_auth_enabled || exposed.is_empty() {
            return None;
        }
        let texts = [
            "Anybody who can reach the cluster can read and delete all keys.",
            &format!(
                "Authentication is off, and clients from other hosts need no certificate on: {exposed}."
            ),
            "Add the user root and run `kvorum auth enable`, or require client certificates.",
            "kvorum user add root",
        ];
        finding("open-access", Warning, texts)
    }
}

fn slow_disk(report: &MemberReport) -> Option<Finding> {
    if report.fsync_p50_us <= FSYNC_P50_MAX_US && report.fsync_p99_us <= FSYNC_P99_MAX_US {
        return None;
    }
    let (median, slowest) = (report.fsync_p50_us / 1000, report.fsync_p99_us / 1000);
    let texts = [
        &format!(
            "The disk of {} is slow: an fsync takes {median} ms, and one in 100 takes {slowest} ms.",
            name(report)
        ),
        "The disk is throttled, failing, or busy with other work. Each write waits for the disks of a majority.",
        "Look at the disk's load on that host, and give the member an SSD of its own.",
        "iostat -x 1",
    ];
    finding("slow-disk", Warning, texts)
}

/// How long it takes the store to grow by so many bytes, in ms, if that is soon.
fn soon(report: &MemberReport, bytes: u64) -> Option<u64> {
    let growth = u64::try_from(report.growth_bytes_per_hour)
        .ok()
        .filter(|growth| *growth > 0)?;
    (bytes / growth < HOURS_LEFT_MIN).then(|| (bytes as f64 / growth as f64 * HOUR_MS as f64) as u64)
}

fn disk_space(report: &MemberReport) -> Option<Finding> {
    let free = Some(report.disk_free_bytes).filter(|free| *free > 0)?;
    let cause = match soon(report, free) {
        Some(ms) => format!("At the store's present growth it is full in {}.", span(ms)),
        None if free < DISK_FREE_MIN_BYTES => "With a full disk, the member refuses writes.".to_owned(),
        None => return None,
    };
    let problem = format!("The disk of {} has {} left.", name(report), rounded_size(free));
    finding(
        "disk-space",
        Warning,
        [&problem, &cause, "Free space, or enlarge the disk.", "kvorum du"],
    )
}

fn slow_watchers(report: &MemberReport) -> Option<Finding> {
    let streams = match report.slow_watchers {
        0 => return None,
        1 => "1 watch stream".to_owned(),
        count => format!("{count} watch streams"),
    };
    let texts = [
        &format!(
            "{} has {streams} with a client that does not keep up.",
            name(report)
        ),
        "The client hangs, or handles events too slowly. It sees old data, and a compaction will end its watch.",
        "Find the client, and restart it or let it watch fewer keys.",
        "kvorum top",
    ];
    finding("slow-watchers", Warning, texts)
}

#[cfg(test)]
mod tests {
    use kvorum_api::condition::{Occasion, Scope};
    use kvorum_proto::kvorum::v1::{Certificate, Member};

    use super::*;

    fn healthy() -> Vec<MemberReport> {
        let report = |(id, name): (u64, &str)| MemberReport {
            member: Some(Member {
                id,
                name: name.to_owned(),
                client_urls: vec![format!("http://{name}")],
                suffrage: Suffrage::Voter.into(),
                ..Member::default()
            }),
            reach: Reach::Answered.into(),
            status: Some(StatusResponse {
                name: name.to_owned(),
                role: if id == 1 { Role::Leader } else { Role::Follower }.into(),
                leader_id: 1,
                majority_contact: true,
                commit_index: 100_000,
                applied_index: 99_000,
                revision: 90_000,
                db_bytes: 1 << 30,
                db_bytes_in_use: 1 << 30,
                ..StatusResponse::default()
            }),
            quota_bytes: 2 << 30,
            disk_free_bytes: 100 << 30,
            compacts: true,
            ..MemberReport::default()
        };
        [(1, "a"), (2, "b"), (3, "c")].map(report).into()
    }

    /// The findings after a change of b's report.
    fn findings(change: impl FnOnce(&mut MemberReport)) -> Vec<Finding> {
        let mut reports = healthy();
        change(&mut reports[1]);
        findings_of(&reports)
    }

    fn findings_of(reports: &[MemberReport]) -> Vec<Finding> {
        let cluster = Cluster {
            reports,
            own_id: 2,
            now_ms: 1000 * HOUR_MS,
            election_timeout_ms: 1000,
            ..Cluster::default()
        };
        cluster.findings()
    }

    fn codes(change: impl FnOnce(&mut MemberReport)) -> String {
        codes_of(findings(change))
    }

    fn codes_of(findings: Vec<Finding>) -> String {
        let codes = findings
            .into_iter()
            .map(|found| format!("{} {}", found.code, found.member));
        codes.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn each_limit_is_passed_by_one() {
        let expires = |ms| {
            vec![Certificate {
                name: String::new(),
                expires_ms: 1000 * HOUR_MS + ms,
            }]
        };
        for more in [0, 1] {
            let expect =
                |code: &str, found: String| assert_eq!(found, format!("{code} b").repeat(more as usize));
            expect("slow-disk", codes(|b| b.fsync_p50_us = FSYNC_P50_MAX_US + more));
            expect("slow-disk", codes(|b| b.fsync_p99_us = FSYNC_P99_MAX_US + more));
            expect("slow-network", codes(|b| b.round_trip_us = (200 + more) * 1000));
            expect("clock", codes(|b| b.clock_ahead_ms = -1000 - more as i64));
            expect(
                "certificate",
                codes(|b| b.certificates = expires(CERTIFICATE_LEFT_MIN_MS - more)),
            );
            expect(
                "disk-space",
                codes(|b| b.disk_free_bytes = DISK_FREE_MIN_BYTES - more),
            );
            expect(
                "slow-member",
                codes(|b| b.status.as_mut().unwrap().applied_index = 50_000 - more),
            );
        }
    }

    #[test]
    fn a_backup_must_be_fresh_verified_and_writable() {
        let found = |age_ms, verified_age_ms, error: &str| {
            let mut reports = healthy();
            for report in &mut reports {
                let backup = report.backup.insert(Default::default());
                (backup.revision, backup.age_ms, backup.verified_age_ms) = (7, age_ms, verified_age_ms);
            }
            reports[1].backup.as_mut().unwrap().error = error.to_owned();
            codes_of(findings_of(&reports))
        };
        assert_eq!(found(60_000, 192 * HOUR_MS, ""), "");
        assert_eq!(found(60_001, 1, ""), "backup-stale ");
        assert_eq!(found(0, 0, ""), "backup-unverified ");
        assert_eq!(found(0, 192 * HOUR_MS + 1, ""), "backup-unverified ");
        assert_eq!(found(0, 1, "it is full"), "backup-failing b");
    }

    #[test]
    fn running_member_without_the_backup_of_the_others_is_found() {
        let mut reports = healthy();
        reports[0].backup = Some(Default::default());
        (reports[2].status, reports[2].reach) = (None, Reach::Unreachable.into());
        assert_eq!(codes_of(findings_of(&reports)), "member-down c, backup-unset b");
    }

    fn add(report: &mut MemberReport, condition: Condition) {
        condition
            .with("its {details}")
            .add_to(report.status.as_mut().unwrap(), Occasion::Checkup);
    }

    #[test]
    fn each_condition_has_one_finding_with_its_details() {
        for condition in Condition::all().filter(|condition| condition.row().scope != Scope::Election) {
            let found = findings(|b| add(b, condition));
            assert_eq!(found.len(), 1, "{condition:?}: {found:?}");
            assert!(format!("{found:?}").contains("its {details}"), "{found:?}");
        }
        assert_eq!(codes(|b| add(b, Condition::NoLeader)), "");
    }

    #[test]
    fn member_that_rejoins_by_itself_needs_no_replacement_by_hand() {
        let mut reports = healthy();
        Condition::all().for_each(|condition| add(&mut reports[1], condition));
        for status in reports.iter_mut().flat_map(|report| &mut report.status) {
            status.cluster_uuid = vec![1].into();
            status.digest = status.name.clone().into();
        }
        (reports[2].status, reports[2].reach) = (None, Reach::Unreachable.into());
        let replacements = |wanted: Option<&[String]>| {
            let cluster = Cluster {
                reports: &reports,
                own_id: 2,
                wanted,
                ..Cluster::default()
            };
            let mut findings = cluster.findings();
            findings.retain(|found| found.advice.contains("member replace"));
            codes_of(findings)
        };
        assert_eq!(
            replacements(None),
            "other-history , digest-differs b, member-down c"
        );
        assert_eq!(replacements(Some(&["a", "b", "c"].map(String::from))), "");
    }

    #[test]
    fn a_differing_digest_and_late_merges_are_no_slow_member() {
        assert_eq!(codes(|b| add(b, Condition::DigestDiffers)), "digest-differs b");
        let merging = codes(|b| {
            b.status.as_mut().unwrap().applied_index = 1;
            for condition in [Condition::Behind, Condition::Paced, Condition::MergeDebt] {
                add(b, condition);
            }
        });
        assert_eq!(merging, "merge-debt b");
    }

    #[test]
    fn a_disk_with_few_inodes_is_found() {
        use kvorum_api::condition::{Condition, Occasion};

        let warning = Condition::LowDisk.with("/data has 7 inodes left");
        assert_eq!(
            codes(|b| warning.add_to(b.status.as_mut().unwrap(), Occasion::Checkup)),
            "disk-space b"
        );
    }

    #[test]
    fn quota_names_the_time_until_it_is_reached() {
        assert_eq!(codes(|b| b.growth_bytes_per_hour = 1 << 20), "");
        let found = findings(|b| b.growth_bytes_per_hour = 256 << 20);
        assert_eq!(
            found[0].cause,
            "It grows by 256MiB an hour, and reaches the quota in 4 hours."
        );
    }

    #[test]
    fn a_quota_that_all_members_reach_is_found_once() {
        let mut reports = healthy();
        for report in &mut reports {
            report.quota_bytes = 1 << 30;
        }
        let found = findings_of(&reports);
        assert!(found[0].cause.ends_with("The same holds for b, c."), "{found:?}");
        assert_eq!(codes_of(found), "quota a");
    }

    #[test]
    fn a_member_that_waits_is_not_called_stopped() {
        let found = findings(|b| {
            (b.status, b.reach) = (None, Reach::Unreachable.into());
            b.waits_for = "its directory is empty".to_owned();
        });
        assert_eq!(found[0].problem, "b runs, but takes no part in the cluster.");
        assert_eq!(found[0].cause, "its directory is empty");
    }

    #[test]
    fn an_unreachable_member_is_down() {
        let silent = |reach: Reach| codes(|b| (b.status, b.reach) = (None, reach.into()));
        assert_eq!(silent(Reach::Unreachable), "member-down b");
    }
}
