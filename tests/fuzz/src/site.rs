//! What sites send each other and their clients, and the orders and steps that follow from it.

use kvorum_model::{Command, LogEntry, Origin, PutRequest, Setting};
use kvorum_mvcc::follow::{Provenance, SiteStep, Step};
use kvorum_mvcc::site::{Call, Feed, Order, Page, Position, Progress, Reign, Seal, SiteInfo, Wish};
use kvorum_mvcc::{Author, FEATURE_LEVEL, MemStore, Options, StateMachine, Store};
use kvorum_proto::site_claim::{EXPECTATION, Expectation, SiteClaim};
use tonic::Status;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};

use crate::stored::{apply, keyed_put};
use crate::{Target, texts};

pub(crate) const TARGETS: &[Target] = &[
    Target {
        name: "site-call",
        examples: calls,
        check: call,
        rounds: 1000,
    },
    Target {
        name: "site-page",
        examples: pages,
        check: page,
        rounds: 1000,
    },
    Target {
        name: "site-claim",
        examples: || texts(&["2 0 0 0 1", "ffffffff 1 1 4d 3 100000000 ffffffffffffffff"]),
        check: claim,
        rounds: 5000,
    },
    Target {
        name: "site-expectation",
        examples: || texts(&["1 100000000", "2", "3 6"]),
        check: expectation,
        rounds: 5000,
    },
];

const WISH: Wish = Wish {
    copied: Position {
        site: 0,
        index: 0,
        term: 0,
        mark: 0,
    },
    revision: 1,
    auth_revision: 0,
    is_auth_enabled: false,
    handover_from: None,
    leases: Some(0),
};

type Machine = StateMachine<MemStore>;

fn commit(machine: &mut Machine, command: Command) {
    apply(machine, &LogEntry::new(Origin::default(), command).encode());
}

fn step(machine: &mut Machine, step: Step) {
    let sequence = machine
        .reader()
        .view()
        .following()
        .map_or(0, |following| following.sequence);
    commit(
        machine,
        Command::StandbyPart(step.parts(sequence, usize::MAX).remove(0)),
    );
}

fn cluster(uuid: u128) -> Machine {
    let mut machine = StateMachine::open(MemStore::new(), Options::default()).unwrap();
    let name = Command::ClusterInit {
        uuid,
        election_timeout_ms: 1000,
    };
    commit(&mut machine, name);
    commit(
        &mut machine,
        Command::ClusterSetting(Setting::FeatureLevel(FEATURE_LEVEL)),
    );
    machine
}

fn caller() -> SiteInfo {
    SiteInfo {
        id: 2,
        urls: vec!["http://b:2379".to_owned()],
        ..SiteInfo::default()
    }
}

fn empty_source() -> Machine {
    let mut machine = cluster(1);
    step(&mut machine, Step::Order(Order::Enrol(caller())));
    machine
}

fn source() -> Machine {
    let mut machine = empty_source();
    let put = PutRequest {
        key: "key".into(),
        value: "value".into(),
        ..PutRequest::default()
    };
    commit(&mut machine, Command::Put(put));
    apply(&mut machine, &keyed_put().encode());
    machine
}

fn calls() -> Vec<Vec<u8>> {
    let seal = Seal {
        reign: Reign::id_of(1, 0),
        successor: Reign::id_of(2, 1),
    };
    let mut successor = caller();
    for id in [seal.reign, seal.successor] {
        successor.lineage.push(Reign {
            id,
            branch: 1,
            ..Reign::default()
        });
    }
    let calls = [
        Call::Describe,
        Call::Enrol(caller()),
        Call::Seal(seal),
        Call::Announce(successor),
    ];
    calls.iter().map(|call| call.encode().to_vec()).collect()
}

fn call(input: &[u8]) -> bool {
    let mut machine = source();
    if let Some(wish) = Wish::decode(input) {
        machine.reader().view().answer(&wish, FEATURE_LEVEL).unwrap();
    }
    let Some(call) = Call::decode(input) else {
        return false;
    };
    if let Some(order) = call.order(1) {
        step(&mut machine, Step::Order(order));
    }
    force_and_reopen(machine);
    true
}

/// A page without authors, one with them, and a handover.
fn pages() -> Vec<Vec<u8>> {
    let mut page = source().reader().view().answer(&WISH, FEATURE_LEVEL).unwrap();
    let plain = page.encode().to_vec();
    if let Progress::Changes(changes) = &mut page.progress {
        changes.authors = vec![(2, Author::User("alice".to_owned())), (3, Author::LeaseExpiry)];
    }
    let wish = Wish {
        handover_from: Some(Default::default()),
        ..WISH
    };
    let handover = source().reader().view().answer(&wish, FEATURE_LEVEL).unwrap();
    vec![plain, page.encode().to_vec(), handover.encode().to_vec()]
}

fn page(input: &[u8]) -> bool {
    let Some(page) = Page::decode(input) else {
        return false;
    };
    let (mut standby, source) = (cluster(2), empty_source().reader().view());
    step(&mut standby, Step::Order(Order::Attach));
    let mut number = 0;
    let mut stage = |frame| {
        step(&mut standby, Step::Site(SiteStep::Stage(number, frame)));
        number += 1;
        true
    };
    source.frames(FEATURE_LEVEL, &mut stage).unwrap();
    let card = source.card();
    step(
        &mut standby,
        Step::Site(SiteStep::Install(Provenance { card, unix_ms: 1 })),
    );
    step(&mut standby, Step::Site(SiteStep::Adopt(page.card)));
    match page.progress {
        Progress::Changes(changes) => step(&mut standby, Step::Site(SiteStep::Copy(changes))),
        Progress::Handover(handover) => step(&mut standby, Step::Site(SiteStep::Handover(handover))),
        Progress::Gap | Progress::None => {}
    }
    force_and_reopen(standby);
    true
}

/// Whatever another site has said, this one can take over, and its store opens again with the same state.
fn force_and_reopen(mut machine: Machine) {
    let force = Order::Force {
        attempt: 1,
        unix_ms: 2,
        is_detached: false,
    };
    step(&mut machine, Step::Order(force));
    assert!(!machine.reader().is_following());
    machine.store().flush().unwrap();
    let opened = StateMachine::open(machine.store().crash(), Options::default()).unwrap();
    assert_eq!(
        opened.reader().view().following(),
        machine.reader().view().following()
    );
}

fn claim(input: &[u8]) -> bool {
    let Ok(value) = AsciiMetadataValue::try_from(input) else {
        return false;
    };
    let mut status = Status::unavailable("");
    status.metadata_mut().insert("kvorum-site-claim", value);

    let Some(claim) = SiteClaim::of(&status) else {
        return false;
    };
    assert_eq!(SiteClaim::of(&claim.refusal()), Some(claim));
    true
}

fn expectation(input: &[u8]) -> bool {
    let expectation = Expectation::parse(input);
    let mut metadata = MetadataMap::new();
    expectation.add_to(&mut metadata);
    let value = metadata.get(EXPECTATION).unwrap();
    assert_eq!(Expectation::parse(value.as_encoded_bytes()), expectation);

    // A malformed header is read as the expectation that no site meets.
    expectation != Expectation::NoSite
}
