//! Finds out whether a standby could take over, before it has to. Each member of both sites asks the other site, because any of
//! them may lead next. The results are conditions of the member, and change no replicated state.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use kvorum_api::activity::now_ms;
use kvorum_api::condition::Condition;
use kvorum_api::member::site::{LAG_MAX_MS, duplicate_of, last_contact, site_name};
use kvorum_api::time::rfc_3339;
use kvorum_mvcc::site::{Call, Other, Relation, Role, Site, SiteId, SiteInfo};
use tokio::time::sleep;

use super::Leader;
use super::copier::{Remote, check_source};
use super::dialer::{Inspection, Round, address};
use crate::Failure;

const INTERVAL: Duration = Duration::from_secs(5);
/// The time limit of each call to a member.
const PATIENCE: Duration = Duration::from_secs(3);
/// A problem is reported when it has lasted longer than a restart or an election.
const GRACE: Duration = Duration::from_secs(30);
/// The pause after a rehearsal that has passed. Each one costs the primary new connections and logins.
const REHEARSAL_INTERVAL: Duration = Duration::from_secs(300);
/// A member of a standby is reported when it has missed the primary in so many rounds in which its leader has reached it.
const MISSED_ROUNDS_MAX: u32 = 3;

/// What a member of the primary remembers about one standby.
struct StandbyRecord {
    /// The last answer, or else the first question.
    silent_since: Instant,
    /// The same moment as a Unix time, for people.
    silent_since_ms: u64,
    has_answered: bool,
    healthy_at: Instant,
}

impl StandbyRecord {
    fn new(now: Instant) -> StandbyRecord {
        StandbyRecord {
            silent_since: now,
            silent_since_ms: now_ms(),
            has_answered: false,
            healthy_at: now,
        }
    }

    /// Takes the answers of one round, by URL. Returns what is to be reported.
    fn update(&mut self, standby: &Other, round: &Round, now: Instant) -> Option<String> {
        let members: Vec<&Inspection> = round
            .values()
            .flatten()
            .filter(|member| member.card.id == standby.id)
            .collect();
        let problem = if members.is_empty() {
            Some(absence(standby, round))
        } else {
            self.silent_since = now;
            self.silent_since_ms = now_ms();
            self.has_answered = true;
            members.into_iter().find_map(obstacle)
        };
        let Some(problem) = problem else {
            self.healthy_at = now;
            return None;
        };

        let contact = match self.has_answered {
            true => last_contact(self.silent_since_ms),
            false => format!(
                "no contact since at least {}",
                rfc_3339(self.silent_since_ms / 1000)
            ),
        };
        let name = site_name(standby.id, &standby.urls);
        (now.duration_since(self.healthy_at) >= GRACE).then(|| format!("{name} {problem} ({contact})"))
    }
}

fn absence(standby: &Other, round: &Round) -> String {
    let failures = round
        .iter()
        .filter(|(url, _)| standby.urls.iter().any(|own| address(own) == address(url)))
        .filter_map(|(_, answer)| answer.as_ref().err());
    match failures.max_by_key(|failure| failure.kind) {
        Some(failure) => format!("cannot be reached: {}", failure.why),
        None => "does not answer at these URLs".to_owned(),
    }
}

/// Why the standby with this member could not take over.
fn obstacle(member: &Inspection) -> Option<String> {
    let blocking = member.conditions.iter().find(|present| {
        present.condition == Condition::StandbyNotPromotable || present.condition.row().alarm.is_some()
    });
    let site = &member.site;
    match member.card.role {
        Role::Fenced { .. } => Some("is fenced, and has not rejoined".to_owned()),
        Role::Writer | Role::Sealed { .. } => Some("is no standby any more, and may take writes".to_owned()),
        Role::Standby if site.is_stopped => Some(format!("has stopped copying: {}", site.trouble)),
        Role::Standby if !site.trouble.is_empty() => Some(format!("cannot copy: {}", site.trouble)),
        Role::Standby if site.lag_ms > LAG_MAX_MS => Some(format!("is {} s behind", site.lag_ms / 1000)),
        Role::Standby => blocking.map(|present| format!("cannot be promoted: {present}")),
    }
}

/// Whether a member of a standby reaches the primary as well as its leader does.
#[derive(Default)]
struct Reach {
    /// [`Site::complete_ms`] in the last round. It changes whenever the leader completes its copy.
    complete_ms: u64,
    missed_rounds: u32,
}

impl Reach {
    /// Takes the answers of the primary's members in one round. Returns what is to be reported.
    fn update(&mut self, site: &Site, own: SiteId, round: &Round) -> Option<String> {
        let has_leader_copied =
            std::mem::replace(&mut self.complete_ms, site.complete_ms) != site.complete_ms;
        let failures: Option<Vec<String>> = round
            .values()
            .map(|answer| match answer {
                Ok(member) => check_source(site, own, &member.card)
                    .err()
                    .map(|why| why.to_string()),
                Err(failure) => Some(failure.why.clone()),
            })
            .collect();
        let Some(why) = failures.and_then(|failures| failures.into_iter().next()) else {
            self.missed_rounds = 0;
            return None;
        };

        // A primary that no member reaches is reported as lag.
        self.missed_rounds = self.missed_rounds.saturating_add(has_leader_copied.into());
        (self.missed_rounds >= MISSED_ROUNDS_MAX).then(|| {
            format!("replication would stop if this member became the leader: {why}; check its --standby-of, its credentials and its network")
        })
    }
}

/// Describes two primaries with one ID. A primary finds two such standbys when they enrol.
fn duplicate_primary(own: &SiteInfo, round: &Round) -> Option<String> {
    let cards = round.values().flatten().map(|member| &member.card).chain([own]);
    let primaries: Vec<&SiteInfo> = cards.filter(|card| card.role.is_source()).collect();
    primaries
        .iter()
        .find_map(|one| primaries.iter().find_map(|other| duplicate_of(one, other)))
}

impl Leader<'_> {
    /// Keeps the conditions about sites up to date, whether or not this member leads.
    pub(super) async fn monitor(&self) -> Infallible {
        loop {
            let role = self.site().role;
            let watch = async {
                match role {
                    Role::Writer => self.monitor_standbys().await,
                    Role::Standby => self.monitor_switchover().await,
                    Role::Sealed { .. } | Role::Fenced { .. } => std::future::pending().await,
                }
            };
            let changed = async {
                while self.site().role == role {
                    sleep(crate::PAUSE).await;
                }
            };
            tokio::select! {
                never = watch => match never {},
                () = changed => {}
            }

            self.handle.noted().set(Condition::StandbyUnavailable, None);
            self.handle.noted().set(Condition::StandbyNotPromotable, None);
            self.handle.site_links().set_standby_silence(Duration::ZERO);
        }
    }

    async fn monitor_standbys(&self) -> Infallible {
        let mut records: BTreeMap<SiteId, StandbyRecord> = BTreeMap::new();
        loop {
            // The sites that may take writes have findings of their own.
            let mut standbys = self.site().others;
            standbys.retain(|other| matches!(other.relation, Relation::Settled | Relation::Unknown));
            records.retain(|id, _| standbys.iter().any(|standby| standby.id == *id));

            let urls: Vec<String> = standbys.iter().flat_map(|standby| standby.urls.clone()).collect();
            let round = self.dialer.inspect_all(&urls, PATIENCE).await;
            if let Some(duplicate) = duplicate_primary(&self.feed().card(), &round) {
                self.handle.report_duplicate_site(duplicate);
            }

            let now = Instant::now();
            let mut problems = Vec::new();
            for standby in &standbys {
                let record = records
                    .entry(standby.id)
                    .or_insert_with(|| StandbyRecord::new(now));
                problems.extend(record.update(standby, &round, now));
            }
            let silence = records
                .values()
                .map(|record| now.duration_since(record.silent_since))
                .max();
            self.handle
                .site_links()
                .set_standby_silence(silence.unwrap_or_default());
            self.handle.noted().set(Condition::StandbyUnavailable, problems);
            sleep(self.pace.of(INTERVAL)).await;
        }
    }

    async fn monitor_switchover(&self) -> Infallible {
        let mut rehearse_at = Instant::now();
        let mut has_failed = false;
        let mut failed_rehearsal = None;
        let mut reach = Reach::default();
        loop {
            sleep(self.pace.of(INTERVAL)).await;
            let round = self.inspect_primary(PATIENCE).await;
            self.find_duplicate(&round);

            // The primary cannot call a standby before the first copy has opened its ports.
            let site = self.site();
            if !site.has_data() {
                continue;
            }
            if Instant::now() >= rehearse_at {
                let failure = self.rehearse(&site).await.err();
                let lasting = failure.as_ref().filter(|_| has_failed);
                let contact = last_contact(site.complete_ms);
                failed_rehearsal = lasting.map(|why| format!("a switchover would fail: {why} ({contact})"));
                has_failed = failure.is_some();
                rehearse_at = Instant::now() + if has_failed { GRACE } else { REHEARSAL_INTERVAL };
            }
            let missed_primary = reach.update(&site, self.feed().card().id, &round);
            let detail = missed_primary.or_else(|| failed_rehearsal.clone());
            self.handle.noted().set(Condition::StandbyNotPromotable, detail);
        }
    }

    async fn rehearse(&self, site: &Site) -> Result<(), Failure> {
        let own = self.feed().card();
        let urls = self.handle.site_links().primary_urls(site);
        let found = self
            .dialer
            .find(urls, |card| check_source(site, own.id, card))
            .await;
        let (primary, _) = found.map_err(|failure| Failure::Trouble(failure.why))?;
        primary.call(Call::Rehearse(own)).await.map(drop)
    }

    /// Asks all members of the primary, because a second standby may have enrolled at any of them.
    pub(super) async fn inspect_primary(&self, patience: Duration) -> Round {
        let site = self.site();
        let urls = self.handle.site_links().primary_urls(&site);
        self.dialer.inspect_all(urls, patience).await
    }

    /// Looks for two live sites with one ID in the answers of the primary, and reports them.
    pub(super) fn find_duplicate(&self, round: &Round) -> Option<String> {
        let reported = round
            .values()
            .flatten()
            .filter(|member| member.card.role.is_source())
            .flat_map(|member| &member.conditions)
            .find(|present| present.condition == Condition::DuplicateSite)
            .map(|present| present.detail.clone());
        let duplicate = reported.or_else(|| duplicate_primary(&self.feed().card(), round))?;
        self.handle.report_duplicate_site(duplicate.clone());
        Some(duplicate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(url: &str, change: impl Fn(&mut Inspection)) -> Round {
        let mut member = Inspection::default();
        member.card.id = 7;
        member.card.role = Role::Standby;
        member.card.urls = vec![url.to_owned()];
        change(&mut member);
        Round::from([(url.to_owned(), Ok(member))])
    }

    #[test]
    fn lasting_problem_of_a_standby_is_reported_until_it_ends() {
        let standby = Other {
            id: 7,
            urls: vec!["b:1".to_owned()],
            relation: Relation::Settled,
        };
        let healthy = round("b:1", |_| {});
        for (words, faulty) in [
            ("does not answer", Round::new()),
            ("does not answer", round("b:1", |member| member.card.id = 8)),
            (
                "has stopped",
                round("b:1", |member| member.site.is_stopped = true),
            ),
            (
                "behind",
                round("b:1", |member| member.site.lag_ms = LAG_MAX_MS + 1),
            ),
            (
                "fenced",
                round("b:1", |member| member.card.role = Role::Fenced { branch: 1 }),
            ),
            (
                "quota",
                round("b:1", |member| member.conditions.push(Condition::Quota.with(""))),
            ),
        ] {
            let start = Instant::now();
            let mut record = StandbyRecord::new(start);
            assert_eq!(record.update(&standby, &healthy, start), None);
            assert_eq!(record.update(&standby, &faulty, start + INTERVAL), None);
            let report = record.update(&standby, &faulty, start + GRACE).expect(words);
            assert!(
                report.contains(words) && report.contains("last contact"),
                "{report}"
            );
            assert_eq!(record.update(&standby, &healthy, start + 2 * GRACE), None);
        }
    }

    #[test]
    fn member_that_misses_the_primary_is_reported_only_while_its_leader_copies() {
        const OWN: SiteId = 1;
        let missed = round("a:1", |_| {});
        let mut site = Site::default();
        let mut reach = Reach::default();
        for _ in 0..=MISSED_ROUNDS_MAX {
            assert_eq!(reach.update(&site, OWN, &missed), None);
        }
        for number in 1..=MISSED_ROUNDS_MAX {
            site.complete_ms += 1;
            assert_eq!(
                reach.update(&site, OWN, &missed).is_some(),
                number == MISSED_ROUNDS_MAX
            );
        }

        let mut reached = round("a:2", |member| member.card.role = Role::Writer);
        reached.extend(missed);
        assert_eq!(reach.update(&site, OWN, &reached), None);
    }

    #[test]
    fn copy_of_the_primary_is_a_duplicate_and_a_new_member_is_not() {
        let primary = |urls: [&str; 2]| SiteInfo {
            id: 7,
            urls: urls.map(str::to_owned).into(),
            ..SiteInfo::default()
        };
        let answers = round("a:1", |member| member.card.role = Role::Writer);
        assert_eq!(duplicate_primary(&primary(["a:1", "a:2"]), &answers), None);
        assert!(duplicate_primary(&primary(["c:1", "c:2"]), &answers).is_some());
    }
}
