//! What a standby reads about its source, and its steps as the state machine reads and applies them.

use kvorum_model::{Command, Event, EventKind, KeyValue, LogEntry, Origin, Secret};
use kvorum_mvcc::exchange::{Account, Accounts};
use kvorum_mvcc::follow::{Following, Step};
use kvorum_mvcc::{Founding, MemStore, Options, StateMachine, Store};
use kvorum_standby::fuzzing;

use crate::stored::apply;
use crate::{Target, texts};

pub(crate) const TARGETS: &[Target] = &[
    Target {
        name: "standby-step",
        examples,
        check,
        rounds: 3000,
    },
    Target {
        name: "source-position",
        examples: || vec![[&[1][..], &3u64.to_le_bytes(), &70u64.to_le_bytes()].concat()],
        check: fuzzing::position,
        rounds: 1000,
    },
    Target {
        name: "source-metrics",
        examples: || texts(&[METRICS]),
        check: |input| str::from_utf8(input).is_ok_and(fuzzing::metrics),
        rounds: 3000,
    },
    Target {
        name: "source-status",
        examples: || texts(&["memberID:7 alarm:CORRUPT ", "alarm:CORRUPT", "3.4.23", "3.5.15"]),
        check: |input| str::from_utf8(input).is_ok_and(fuzzing::status),
        rounds: 1000,
    },
    Target {
        name: "source-url",
        examples: || texts(&["http://127.0.0.1:2379", "https://[::1]:2379", "unix://etcd:2379"]),
        check: |input| str::from_utf8(input).is_ok_and(fuzzing::url),
        rounds: 1000,
    },
];

const METRICS: &str = r#"HTTP/1.0 200 OK

etcd_mvcc_db_total_size_in_bytes 2.048e+09
etcd_server_id{server_id="8e9e05c52164694d"} 1
etcd_server_quota_backend_bytes 2.147483648e+09
etcd_server_version{server_version="3.5.21"} 1
"#;

fn event(kind: EventKind, mod_revision: i64) -> Event {
    let kv = KeyValue {
        key: "key".into(),
        create_revision: mod_revision,
        mod_revision,
        version: 1,
        value: "value".into(),
        lease: 7,
    };
    let prev_kv = None;
    Event { kind, kv, prev_kv }
}

fn examples() -> Vec<Vec<u8>> {
    let mut accounts = Accounts::default();
    accounts.roles.push(("role".to_owned(), Vec::new()));
    let password = Some(Secret("hash".into()));
    accounts
        .users
        .push(Account::new("user".to_owned(), password, vec!["role".to_owned()]));
    let events = vec![
        event(EventKind::Put, 2),
        event(EventKind::Delete, 3),
        event(EventKind::Put, 4),
    ];
    let steps = [
        Step::Changes {
            leases: vec![(7, 60)],
            events,
        },
        Step::Leases {
            granted: vec![(7, 60)],
            ended: vec![7, 8],
        },
        Step::Compact(1),
        Step::Accounts(accounts),
        Step::Contact {
            revision: 1,
            lag_ms: 2,
        },
        Step::Trouble("why".to_owned()),
        Step::Begin(1),
    ];
    steps
        .iter()
        .map(|step| step.parts(0, usize::MAX)[0].to_vec())
        .collect()
}

/// Whatever a step does, the store opens again with the same state.
fn check(input: &[u8]) -> bool {
    let mut machine = StateMachine::open(MemStore::new(), Options::default()).unwrap();
    let founding = Founding {
        following: Some(Following::new(1, 0)),
        ..Founding::default()
    };
    machine.found(&founding).unwrap();
    let results = apply(
        &mut machine,
        &LogEntry::new(Origin::default(), Command::StandbyPart(input.to_vec().into())).encode(),
    );
    machine.store().flush().unwrap();
    let opened = StateMachine::open(machine.store().crash(), Options::default()).unwrap();
    let (view, opened) = (machine.reader().view(), opened.reader().view());
    assert_eq!(
        (view.following(), view.auth()),
        (opened.following(), opened.auth())
    );
    results[0].is_ok()
}
