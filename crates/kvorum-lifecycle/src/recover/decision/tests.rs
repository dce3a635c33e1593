use std::collections::{BTreeMap, BTreeSet};

use kvorum_backup::{Membership, Point};
use kvorum_datadir::recovery::history::History;
use kvorum_datadir::recovery::journal::Dataset;
use kvorum_datadir::recovery::protocol::{Position, Role, Seats};
use kvorum_options::StartMode;

use super::*;
use crate::recover::evidence::{BackupWriter, FoundBackup, Occupant, OldAddress};
use crate::recover::survey::{Presumed, voters};
use crate::recover::{AccountChoice, Consent, Given};
use crate::recovery::message::{Data, Inspection, ReplicaReport, Report, RunningReport, SiteReport};
use crate::recovery::policy::Policy;

const CLUSTER: Uuid = 1;

/// At first, the members a, b and c have lost their disks, and the source is the last state in their backup.
struct Scene {
    discover: &'static str,
    request: Request,
    reports: Vec<Report>,
    backup: OwnBackup,
    source: SourceState,
    policies: BTreeMap<String, Policy>,
    backed_up: Option<Policy>,
    /// What answers at the stored addresses that the settings no longer have.
    occupant: Occupant,
    writer: BackupWriter,
}

/// Revision 6.
fn early() -> History {
    History::blank(CLUSTER).then(1, 5)
}

/// Revision 26.
fn last() -> History {
    early().then(2, 20)
}

fn seats() -> Seats {
    voters(
        ["a", "b", "c"]
            .map(|name| (name.to_owned(), format!("{name}:1")))
            .into(),
    )
}

fn dataset(history: History) -> Dataset {
    Dataset {
        cluster: history.cluster,
        last: Position {
            term: history.term.unwrap(),
            index: history.index,
        },
        revision: history.revision,
        revision_max: None,
        aside: None,
        history: Some(history),
    }
}

fn inspection(policy: Policy) -> Inspection {
    Inspection {
        policy: Some(policy),
        obstacle: None,
    }
}

impl Scene {
    fn new() -> Scene {
        let reports = seats().into_iter().map(|(name, seat)| {
            let mut report = Report {
                token: MemberOptions::default().cluster_token,
                data_dir: "/data".to_owned(),
                peers: ["a".to_owned()].into(),
                supported_level: FEATURE_LEVEL,
                ..Report::default()
            };
            report.standing.name = name;
            report.standing.address = seat.address;
            report
        });
        Scene {
            discover: "a=a:1,b=b:1,c=c:1",
            request: Request::default(),
            reports: reports.collect(),
            backup: OwnBackup::Found(Box::new(FoundBackup {
                owner: CLUSTER,
                history: Some(last()),
                is_restorable: true,
                ..FoundBackup::default()
            })),
            source: SourceState {
                history: last(),
                feature_level: FEATURE_LEVEL,
                seats: seats(),
                size: Some(3),
                is_from_own_backup: true,
                ..SourceState::default()
            },
            policies: BTreeMap::new(),
            backed_up: None,
            occupant: Occupant::Nobody,
            writer: BackupWriter::Absent,
        }
    }

    /// The member a has kept its disk.
    fn with_survivor(history: History) -> Scene {
        let mut scene = Scene::new();
        scene.reports[0].standing.cluster = Some(CLUSTER);
        scene.reports[0].data = Data::Usable(Box::new(ReplicaReport {
            dataset: dataset(history),
            term: 2,
            feature_level: FEATURE_LEVEL,
            seats: seats(),
            size: Some(3),
            running: None,
        }));
        scene.policies.insert("a".to_owned(), Policy::default());
        scene
    }

    /// The member a leads, and the operator has chosen the early state.
    fn with_leader(history: History, has_foreign_backup: bool) -> Scene {
        let mut scene = Scene::with_survivor(history);
        scene.reports[0].standing.has_leader = true;
        if let Data::Usable(replica) = &mut scene.reports[0].data {
            replica.running = Some(RunningReport {
                leads: true,
                is_ready: true,
                has_auth: false,
                client_urls: Vec::new(),
                sites: SiteReport::default(),
                has_foreign_backup,
                reserve_bytes: 0,
            });
        }
        scene.choose(early());
        scene
    }

    fn choose(&mut self, history: History) {
        self.request.from = Some(Given::Location("/backup".to_owned()));
        self.source.history = history;
    }

    fn move_members_from(&mut self, first: usize) {
        for report in &mut self.reports[first..] {
            report.standing.address.insert_str(0, "new-");
        }
    }

    fn found(&mut self) -> &mut FoundBackup {
        let OwnBackup::Found(found) = &mut self.backup else {
            panic!("no backup")
        };
        found
    }

    fn options(&self) -> MemberOptions {
        let mut options = MemberOptions::default();
        options.name = "a".to_owned();
        options.backup.to = "/backup".to_owned();
        options.start.mode = StartMode::Discover(self.discover.parse().unwrap());
        options
    }

    fn survey(&self) -> Survey {
        let options = self.options();
        let take = |presumed| {
            let mut survey = Survey {
                reports: self.reports.clone(),
                ..Survey::default()
            };
            survey.find_seats(&options, &presumed);
            survey
        };
        let first = take(Presumed::of(&options));
        take(members::presume(&options, &first, &self.backup, &self.source))
    }

    fn decide(self) -> Result<Plan, String> {
        let survey = self.survey();
        let occupant = self.occupant;
        let unasked = members::unasked(&survey, &self.source).into_iter();
        let evidence = Evidence {
            options: &self.options(),
            request: &self.request,
            survey: &survey,
            backup: &self.backup,
            source: &self.source,
            inspections: self
                .policies
                .into_iter()
                .map(|(name, policy)| (name, inspection(policy)))
                .collect(),
            backed_up: self.backed_up,
            old_addresses: unasked
                .map(|(name, address)| OldAddress {
                    name,
                    address,
                    occupant,
                })
                .collect(),
            sites: Vec::new(),
            writer: self.writer,
        };
        decide(&evidence, 99)
    }

    #[track_caller]
    fn plans(self, consent: Consent, expected: &[&str]) -> Plan {
        let plan = self.decide().unwrap();
        let text = plan.lines.join("\n");
        assert_eq!(plan.consent, consent, "{text}");
        for words in expected {
            assert!(text.contains(words), "{words:?} is not in:\n{text}");
        }
        plan
    }

    #[track_caller]
    fn refuses_even_with_force(mut self, expected: &str) {
        self.request.force = true;
        let refusal = self.decide().map(|plan| plan.lines).unwrap_err();
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn ordinary_losses_need_no_flag_and_keep_the_location() {
    let mut ahead = Scene::with_survivor(last().then(3, 1));
    ahead.source.history = last().then(3, 1);
    ahead.source.is_from_own_backup = false;
    for scene in [
        Scene::new(),
        Scene::with_survivor(early()),
        ahead,
        Scene::with_leader(last(), false),
    ] {
        let survey = scene.survey();
        assert_eq!(location::must_watch(&survey, &scene.backup), !survey.has_leader());
        let plan = scene.plans(Consent::Plain, &["Authentication is off"]);
        assert!(
            plan.keeps_backup && !plan.lines.concat().contains("warning"),
            "{:?}",
            plan.lines
        );
    }
}

#[test]
fn no_flag_overrides_a_living_writer() {
    for mut scene in [Scene::new(), Scene::with_survivor(last())] {
        scene.writer = BackupWriter::Alive;
        scene.refuses_even_with_force("an empty backup-to of their own");
    }
}

#[test]
fn location_that_cannot_be_watched_is_a_doubt_unless_it_is_empty() {
    let mut scene = Scene::new();
    scene.writer = BackupWriter::Unknown("the bucket is full".to_owned());
    assert!(
        !scene
            .plans(Consent::Informed, &["the bucket is full"])
            .keeps_backup
    );

    for (backup, consent) in [
        (OwnBackup::Unreadable, Consent::Informed),
        (OwnBackup::Empty, Consent::Plain),
    ] {
        let mut scene = Scene::new();
        scene.choose(last());
        scene.backup = backup;
        scene.plans(consent, &[]);
    }
}

#[test]
fn rehearsal_leaves_the_location_that_one_member_has_kept() {
    let mut scene = Scene::new();
    scene.choose(last());
    scene.backup = OwnBackup::Empty;
    scene.reports[2].backup_to = "/production".to_owned();
    assert!(
        scene
            .plans(Consent::Informed, &["c in /production"])
            .recovery
            .origin
            .leaves_backup
    );
}

#[test]
fn rehearsal_never_gets_the_right_to_the_location_of_its_source() {
    for backup in [OwnBackup::Empty, OwnBackup::NotConfigured] {
        let mut scene = Scene::new();
        scene.choose(last());
        scene.source.point = Some(Point::default());
        scene.backup = backup;
        assert!(scene.plans(Consent::Plain, &[]).recovery.origin.leaves_backup);
    }
}

#[test]
fn member_that_has_not_tried_the_rename_is_a_doubt() {
    let mut scene = Scene::with_survivor(last());
    scene.policies.clear();
    scene.plans(Consent::Informed, &["a has not shown in time"]);
}

#[test]
fn cluster_with_a_leader_leaves_a_disputed_location() {
    let mut noticed = Scene::with_leader(last(), false);
    noticed.found().takeover = Some("two histories".to_owned());
    let mut replaced = Scene::with_leader(last(), false);
    replaced.found().owner = 2;
    replaced.found().predecessors.push(CLUSTER);
    let reported = Scene::with_leader(last(), true);
    let diverged = Scene::with_leader(early().then(3, 50), false);
    for mut scene in [noticed, replaced, reported, diverged] {
        scene.request.force = true;
        let plan = scene.decide().unwrap();
        assert!(plan.recovery.origin.leaves_backup && !plan.keeps_backup);
    }
}

#[test]
fn member_that_could_not_run_the_successor_is_refused() {
    let mut mixed = Scene::new();
    mixed.reports[1].supported_level = 0;
    mixed.refuses_even_with_force("b runs an older version");
}

#[test]
fn replacements_at_new_addresses_vote_and_need_force_if_the_old_ones_could_be_a_quorum() {
    for (first_moved, occupant, consent) in [
        (1, Occupant::Nobody, Consent::Forced),
        (2, Occupant::Nobody, Consent::Plain),
        (1, Occupant::EmptyMember, Consent::Plain),
        (0, Occupant::Participant, Consent::Plain),
    ] {
        for mut scene in [Scene::new(), Scene::with_survivor(last())] {
            scene.move_members_from(first_moved);
            scene.occupant = occupant;
            let seats = scene.plans(consent, &[]).recovery.seats;
            assert!(seats.values().all(|seat| seat.role == Role::Voter));
            assert_eq!(seats["c"].address, "new-c:1");
        }
    }

    let mut scene = Scene::with_survivor(last());
    scene.move_members_from(2);
    scene.reports.remove(1);
    scene.plans(Consent::Forced, &["b at b:1, c at c:1", "split brain"]);
}

#[test]
fn lost_members_need_no_force() {
    let mut scene = Scene::with_survivor(last());
    scene.reports.truncate(1);
    scene.request.lost = vec!["b".to_owned(), "c".to_owned()];
    let plan = scene.plans(Consent::Plain, &["split brain"]);
    assert_eq!(plan.recovery.seats["b"].role, Role::Newcomer);
}

#[test]
fn member_at_its_old_address_stops_a_replacement_but_not_a_copy() {
    let mut scene = Scene::with_survivor(last());
    scene.move_members_from(2);
    scene.occupant = Occupant::Member;
    scene.refuses_even_with_force("c still runs at its old address c:1");

    let mut copy = Scene::new();
    copy.choose(last());
    copy.request.force = true;
    copy.backup = OwnBackup::Empty;
    copy.move_members_from(0);
    copy.occupant = Occupant::Member;
    assert!(
        copy.plans(Consent::Plain, &["a separate copy"])
            .recovery
            .replaces
            .is_empty()
    );
}

#[test]
fn size_comes_from_the_source_and_an_earlier_one_does_not_excuse_a_silent_majority() {
    for (source, consent) in [(last(), Consent::Plain), (early(), Consent::Forced)] {
        let mut scene = Scene::new();
        scene.discover = "a=a:1,b=b:1,c=c:1,d=d:1,e=e:1,f=f:1,g=g:1";
        scene.choose(source);
        let recovery = scene.plans(consent, &["has a, b, c."]).recovery;
        assert_eq!((recovery.seats, recovery.origin.size), (seats(), Some(3)));
    }

    let mut grown = Scene::new();
    grown.choose(early());
    grown.source.size = Some(1);
    assert_eq!(grown.plans(Consent::Plain, &[]).recovery.origin.size, Some(3));
}

#[test]
fn last_members_in_the_backup_outrank_those_of_an_earlier_source() {
    let mut scene = Scene::new();
    scene.choose(early());
    scene.reports.truncate(1);
    scene.source.set_last_members(Membership {
        voters: [("a".to_owned(), "a:1".to_owned())].into(),
        size: Some(1),
        ..Membership::default()
    });
    let recovery = scene.plans(Consent::Plain, &["cluster has a."]).recovery;
    assert_eq!(recovery.origin.size, Some(1));
}

#[test]
fn unapplied_end_of_a_survivors_log_is_not_dropped_in_silence() {
    let mut scene = Scene::with_survivor(last());
    scene.choose(last());
    if let Data::Usable(replica) = &mut scene.reports[0].data {
        replica.dataset.last.index += 1;
    }
    scene.plans(Consent::Plain, &["the log of a goes on after revision 26"]);
}

#[test]
fn writes_of_another_history_are_a_doubt_whichever_revision_is_higher() {
    Scene::with_survivor(early().then(3, 1)).plans(
        Consent::Informed,
        &["a may have writes", "--from /data` on the machine of a"],
    );

    let mut scene = Scene::with_survivor(early().then(3, 50));
    scene.source.history = early().then(3, 50);
    scene.source.is_from_own_backup = false;
    scene.plans(
        Consent::Informed,
        &[
            "the backup may have writes",
            "revision 26 (last write 1970",
            "--from /backup`",
        ],
    );
}

#[test]
fn only_writes_of_one_history_are_counted() {
    Scene::with_leader(last(), false).plans(Consent::Plain, &["discards 20 later writes"]);

    let mut scene = Scene::with_leader(early().then(3, 50), true);
    scene.choose(last());
    let plan = scene.plans(Consent::Plain, &["discarded, up to revision 56 (a)."]);
    assert!(!plan.lines.concat().contains("later write"));

    let of_clone = Scene::with_leader(early(), true).plans(Consent::Plain, &["They stay there."]);
    assert!(!of_clone.lines.concat().contains("discard"));
}

#[test]
fn working_cluster_on_old_disks_is_led_to_its_backup() {
    for (history, expected) in [
        (
            early().then(3, 0),
            "backup has writes that the cluster lacks, up to revision 26",
        ),
        (early().then(3, 50), "`kvorum recover --from /backup`"),
        (last().then(3, 1), "needs no recovery"),
    ] {
        let scene = Scene::with_leader(history, false);
        let refusal = needless(&scene.options(), &scene.survey(), &scene.backup);
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn displaced_cluster_is_warned_of_the_data_of_its_copy() {
    let mut scene = Scene::with_leader(last(), true);
    scene.found().owner = 2;
    scene.found().predecessors.push(CLUSTER);
    scene.found().takeover = Some("two histories".to_owned());
    let refusal = needless(&scene.options(), &scene.survey(), &scene.backup);
    assert!(refusal.contains("recover nothing"), "{refusal}");

    let mut lost = Scene::new();
    lost.move_members_from(0);
    lost.source.takeover = Some("two histories".to_owned());
    let refusal = lost.decide().map(|plan| plan.lines).unwrap_err();
    assert!(refusal.starts_with("two histories"), "{refusal}");
}

fn grants(holders: &[(&str, &str)]) -> BTreeMap<String, BTreeSet<String>> {
    let holders = holders.iter();
    holders
        .map(|&(name, grant)| (name.to_owned(), [grant.to_owned()].into()))
        .collect()
}

#[test]
fn plan_names_users_permissions_and_settings() {
    let mut scene = Scene::with_leader(last(), false);
    let present = Policy {
        has_auth: true,
        users: grants(&[("ann", "app"), ("new", "app")]),
        roles: grants(&[("app", "read")]),
        passwords: [("ann".to_owned(), 1)].into(),
        settings: [("history".to_owned(), "1h".to_owned())].into(),
        ..Policy::default()
    };
    scene.policies.insert("a".to_owned(), present);
    scene.source.policy = Policy {
        has_auth: false,
        users: grants(&[("ann", "root"), ("leaver", "root")]),
        roles: grants(&[("app", "write")]),
        passwords: [("ann".to_owned(), 2)].into(),
        settings: [("history".to_owned(), "5m".to_owned())].into(),
        ..Policy::default()
    };
    let token = |name: &str, byte| kvorum_model::ApiToken {
        hash: kvorum_model::TokenHash([byte; 32]),
        user: "ann".to_owned(),
        name: name.to_owned(),
        created_ms: 0,
        expires_ms: 1,
    };
    scene.source.policy.accounts.api_tokens = vec![token("kept", 1), token("stolen", 2)];
    scene.policies.get_mut("a").unwrap().accounts.api_tokens = vec![token("kept", 1), token("next", 3)];
    let expected = [
        "users come back: leaver (root)",
        "API tokens come back: stolen of ann",
        "API tokens vanish: next of ann",
        "users vanish: new (app)",
        "roles of the user ann come back: root",
        "permissions of the role app come back: write",
        "permissions of the role app vanish: read",
        "passwords that they have in the source: ann",
        "history changes from 1h to 5m",
        "authentication is on now, and would be off",
    ];
    scene.plans(Consent::Plain, &expected);

    for mut scene in [Scene::new(), Scene::with_survivor(early())] {
        scene.choose(early());
        scene.source.policy.users = grants(&[("leaver", "root")]);
        scene.source.policy.roles = grants(&[("app", "write")]);
        scene.plans(
            Consent::Plain,
            &[
                "were not read",
                "has the users leaver (root)",
                "the roles app (write)",
            ],
        );
    }
}

/// A policy with one administrator, whose accounts have this revision.
fn policy_of(user: &str, revision: u64) -> Policy {
    let mut policy = Policy {
        has_auth: true,
        users: grants(&[(user, "root")]),
        ..Policy::default()
    };
    policy.accounts.revision = revision;
    policy
}

#[test]
fn other_accounts_than_the_newest_need_a_choice_that_ends_all_tokens() {
    let mut of_leader = Scene::with_leader(last(), false);
    of_leader.policies.insert("a".to_owned(), policy_of("new", 9));
    let mut of_backup = Scene::new();
    of_backup.choose(early());
    of_backup.backed_up = Some(policy_of("new", 9));
    for mut scene in [of_leader, of_backup] {
        let source = policy_of("leaver", 4);
        scene.source.policy = source.clone();
        scene.request.force = true;
        let plan = scene.plans(Consent::Plain, &["come back: leaver", "`--accounts newest`"]);
        assert!(
            plan.accounts
                .resolve(&source, None)
                .unwrap_err()
                .contains("--accounts")
        );
        for choice in [AccountChoice::Newest, AccountChoice::Source] {
            let accounts = plan.accounts.resolve(&source, Some(choice)).unwrap();
            assert_eq!(accounts.unwrap().revision, 10);
        }
    }
}

#[test]
fn accounts_need_no_choice_unless_later_ones_are_known() {
    let mut behind = Scene::with_survivor(early());
    behind.policies.insert("a".to_owned(), policy_of("old", 2));
    let mut unread = Scene::new();
    unread.choose(early());
    let bootstrapped = Scene::with_leader(last(), false);
    for mut scene in [Scene::new(), behind, unread, bootstrapped] {
        scene.source.policy = policy_of("ann", 4);
        assert!(scene.plans(Consent::Plain, &[]).accounts.differing.is_none());
    }

    let mut unread = Scene::new();
    unread.choose(early());
    unread.request.accounts = Some(AccountChoice::Newest);
    unread.refuses_even_with_force("`--accounts source`");
}

#[test]
fn way_back_names_the_newest_directory_of_each_history_that_was_just_set_aside() {
    let of_earlier_recovery = History::blank(7).then(7, 500);
    let mut scene = Scene::new();
    scene.reports[2].kept = Some(dataset(of_earlier_recovery.clone()));
    let before = scene.survey();
    for (kept, expected) in [
        ([early(), last(), of_earlier_recovery], ""),
        ([last().then(3, 1), last().then(3, 9), last()], "b"),
        ([last().then(3, 9), last().then(3, 9), early().then(4, 1)], "ac"),
    ] {
        for (report, history) in scene.reports.iter_mut().zip(kept) {
            report.kept = Some(dataset(history));
        }
        let ways = losses::ways_back(&before, &scene.request, &last(), &scene.reports);
        let names: String = ways
            .iter()
            .map(|(report, _)| report.standing.name.as_str())
            .collect();
        assert_eq!(names, expected);
    }
}
