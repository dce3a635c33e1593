//! A standby against a source that is another state machine.

use kvorum_model::{AuthCommand, DeleteRangeRequest, Error, Event, KeyRange, Reply, Revision, Secret};

use super::*;
use crate::exchange::{Account, Accounts};
use crate::follow::{Following, Phase, Step};
use crate::{AuthChange, Founding, LeaseChange, Store};

type Machine = StateMachine<MemStore>;

fn standby() -> Machine {
    let mut machine = open(MemStore::lazy());
    let following = Some(Following::new(1, 0));
    machine
        .found(&Founding {
            following,
            ..Founding::default()
        })
        .unwrap();
    machine
}

fn reopened(machine: &Machine) -> Machine {
    machine.store().flush().unwrap();
    open(machine.store().crash())
}

fn state(machine: &Machine) -> Following {
    Following::clone(&machine.reader().view().following().unwrap())
}

fn send(machine: &mut Machine, part: &[u8]) -> crate::ApplyOutcome {
    let mut entry = entry(machine.applied().1 + 1, Command::Register);
    entry.payload = Payload::Command(
        LogEntry::new(Origin::default(), Command::StandbyPart(part.to_vec().into())).encode(),
    );
    machine.apply(&[entry]).unwrap()
}

fn step(machine: &mut Machine, step: Step) -> crate::ApplyOutcome {
    let part = step.parts(state(machine).sequence, usize::MAX).remove(0);
    send(machine, &part)
}

fn counts(machine: &mut Machine, next: Step) -> bool {
    step(machine, next).replies[0].result == Ok(Reply::Done)
}

fn events(source: &mut Machine, commands: Vec<Command>) -> Vec<Event> {
    let entries = (source.applied().1 + 1..)
        .zip(commands)
        .map(|(index, command)| entry(index, command));
    let outcome = source.apply(&entries.collect::<Vec<_>>()).unwrap();
    outcome
        .events
        .iter()
        .flat_map(|revision| revision.events.to_vec())
        .collect()
}

fn changes(events: Vec<Event>) -> Step {
    Step::Changes {
        leases: vec![(7, 60)],
        events,
    }
}

fn leased(key: &str) -> Command {
    let Command::Put(put) = put(key, "v") else {
        unreachable!()
    };
    Command::Put(PutRequest { lease: 7, ..put })
}

fn promote(machine: &mut Machine) -> crate::ApplyOutcome {
    let (revision, attempt): (Revision, _) = (machine.revision(), state(machine).attempts + 1);
    assert!(counts(machine, Step::Begin(attempt)) && counts(machine, Step::Proof { revision, hash: 0 }));
    step(machine, Step::Promote(attempt, revision))
}

#[test]
fn a_step_in_parts_survives_restarts_and_is_seen_whole() {
    let (mut source, mut machine) = (open(MemStore::lazy()), standby());
    let (range, prev_kv) = (KeyRange::prefix(b""), false);
    let all = Command::DeleteRange(DeleteRangeRequest { range, prev_kv });
    let long = "k".repeat(5000);
    let commands = vec![
        Command::LeaseGrant { id: 7, ttl_s: 60 },
        put("a", "1"),
        leased("b"),
        put("a", "2"),
        all,
        put(&long, "3"),
    ];
    let whole = changes(events(&mut source, commands));
    // A leader died after its first part.
    send(&mut machine, &whole.parts(0, 100)[0]);
    for part in whole.parts(1, 1000) {
        assert_eq!(machine.revision(), 1);
        send(&mut machine, &part);
        machine = reopened(&machine);
    }
    let hash = |machine: &Machine| machine.reader().view().hash_kv(0).unwrap();
    assert_eq!(
        (hash(&machine), machine.cluster().settings.key_bytes_max),
        (hash(&source), 8192)
    );
    // A late copy of the step, and one of a deposed leader.
    for part in whole
        .parts(1, 1000)
        .into_iter()
        .chain(Step::Compact(2).parts(3, 100))
    {
        assert!(send(&mut machine, &part).replies[0].result.is_err());
    }
    assert_eq!(
        (hash(&machine), state(&machine).phase),
        (hash(&source), Phase::Following)
    );
}

#[test]
fn a_revision_that_does_not_fit_stops_the_standby_and_changes_nothing() {
    let good = events(&mut open(MemStore::lazy()), vec![put("a", "1")]).remove(0);
    type Spoil = fn(&mut Event);
    let spoiled: [(Spoil, &str); 6] = [
        (|event| event.kv.key = "a".into(), "changes the key `a` twice"),
        (
            |event| event.kv.key = vec![b'k'; 32_001].into(),
            "a key of 32001 bytes",
        ),
        (|event| event.kv.version = 2, "another history"),
        (|event| event.kv.lease = 8, "another history"),
        (
            |event| event.kind = kvorum_model::EventKind::Delete,
            "another history",
        ),
        (|event| event.kv.mod_revision = 4, "revision 4 where 3 was due"),
    ];
    for (spoil, words) in spoiled {
        let (mut machine, mut bad) = (standby(), good.clone());
        bad.kv.key = "b".into();
        spoil(&mut bad);
        let whole = 1 + Revision::from(bad.kv.mod_revision != 2);
        assert!(!counts(&mut machine, changes(vec![good.clone(), bad])));
        let stopped = state(&machine);
        assert!(
            stopped.phase == Phase::Stopped && stopped.why.contains(words),
            "{stopped:?}"
        );
        assert_eq!(machine.revision(), whole);
        assert!(!counts(&mut machine, Step::Begin(1)));
    }
}

#[test]
fn nothing_is_written_expired_or_compacted_before_the_promotion() {
    let mut machine = standby();
    let copied = events(
        &mut open(MemStore::lazy()),
        vec![Command::LeaseGrant { id: 7, ttl_s: 60 }, leased("a")],
    );
    assert_eq!(step(&mut machine, changes(copied)).leases, []);
    assert!(counts(
        &mut machine,
        Step::Leases {
            granted: vec![(8, 5), (9, 5)],
            ended: vec![7, 9]
        }
    ));
    let role = Command::Auth(AuthCommand::RoleAdd { name: "r".into() });
    for command in [
        put("a", "1"),
        Command::Compact(2),
        Command::LeaseRevoke { id: 7, expiry: None },
        role,
    ] {
        assert_eq!(apply(&mut machine, command).result, Err(Error::PermissionDenied));
    }
    assert_eq!(
        (machine.leases(), machine.compaction_target(u64::MAX)),
        (vec![], None)
    );
    assert!(machine.reader().is_following());

    let granted = promote(&mut machine).leases;
    assert_eq!(
        granted,
        Vec::from_iter(machine.leases().into_iter().map(LeaseChange::Granted))
    );
    assert_eq!(
        Vec::from_iter(machine.leases().iter().map(|lease| (lease.id, lease.ttl_s))),
        [(7, 60), (8, 5)]
    );
    assert!(!machine.reader().is_following() && machine.compaction_target(u64::MAX).is_some());
    assert!(apply(&mut machine, put("a", "1")).result.is_ok());
    assert!(!counts(&mut machine, Step::Stop("late".into())));
}

#[test]
fn a_cancelled_promotion_never_succeeds() {
    let mut machine = standby();
    assert!(counts(&mut machine, Step::Begin(1)) && !state(&machine).has_cancelled(1));
    assert!(!counts(&mut machine, Step::Promote(1, 1)), "there is no proof");
    assert!(counts(&mut machine, Step::Proof { revision: 1, hash: 0 }));
    assert!(counts(&mut machine, Step::Trouble("no answer".into())) && state(&machine).has_cancelled(1));
    assert!(!counts(&mut machine, Step::Begin(1)) && !counts(&mut machine, Step::Promote(1, 1)));
    assert!(promote(&mut machine).replies[0].result.is_ok());
    assert!(state(&machine).has_cancelled(1) && !state(&machine).has_cancelled(2));
}

#[test]
fn accounts_are_replaced_and_old_tokens_end() {
    let accounts = |users: &[(&str, &'static str)], role: &str| {
        let account = |(name, hash): &(&str, &'static str)| {
            Account::new(name.to_string(), Some(Secret((*hash).into())), vec![role.into()])
        };
        Accounts {
            is_enabled: true,
            revision: 9,
            users: users.iter().map(account).collect(),
            roles: vec![(role.into(), Vec::new())],
            api_tokens: Vec::new(),
        }
    };
    let (mut machine, new) = (standby(), accounts(&[("a", "1"), ("b", "2")], "new"));
    step(
        &mut machine,
        Step::Accounts(accounts(&[("a", "1"), ("b", "1"), ("c", "1")], "old")),
    );
    let ended = step(&mut machine, Step::Accounts(new.clone())).auth;
    assert_eq!(ended[0], AuthChange::PermissionsAfter(machine.revision()));
    assert_eq!(
        ended[1..],
        ["b", "c"].map(|name| AuthChange::UserTokensEnd(name.into()))
    );
    assert_eq!(reopened(&machine).reader().view().auth().accounts(), new);
}
