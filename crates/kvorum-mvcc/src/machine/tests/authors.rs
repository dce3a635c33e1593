//! The authors of revisions: when they are recorded, how long they stay, and which sites get them.

use kvorum_model::{AuthCommand, Caller, DeleteRangeRequest, KeyRange, LeaseProof, Secret};

use super::auth::by;
use super::site::{cluster, commit, compact_all, copy_of, copy_page, install, order, snapshot_for};
use super::*;
use crate::inspect::{Inspector, Part, Scope, Span};
use crate::site::{Feed, Order};
use crate::{Author, FEATURE_LEVEL, SITES, SnapshotSink, Wanted};

type Machine = StateMachine<MemStore>;

/// This name does not fit into the head of a record.
const PIPELINE: &str = "the-pipeline-that-deploys-the-shop";
const VALUE: &str = "a value that ends behind the head of its record";

fn with_authentication(level: u32) -> Machine {
    let mut machine = cluster(1, level);
    for name in ["root", PIPELINE] {
        let add = AuthCommand::UserAdd {
            name: name.to_owned(),
            password: Secret::default(),
            no_password: true,
        };
        let grant = AuthCommand::UserGrantRole {
            name: name.to_owned(),
            role: "root".to_owned(),
        };
        commit(&mut machine, Command::Auth(add));
        commit(&mut machine, Command::Auth(grant));
    }
    commit(&mut machine, Command::Auth(AuthCommand::Enable));
    machine
}

fn run_as(machine: &mut Machine, user: &str, command: Command) {
    let caller = (user, machine.reader().view().auth().revision());
    let entry = by(machine.applied().1 + 1, Some(caller), command);
    machine.apply(&[entry]).unwrap().replies.remove(0).result.unwrap();
}

fn user(name: &str) -> Option<Author> {
    Some(Author::User(name.to_owned()))
}

/// Writes five revisions of `key`, and returns their authors.
fn write_history(machine: &mut Machine) -> Vec<Option<Author>> {
    run_as(machine, "root", put("key", VALUE));
    let delete = DeleteRangeRequest {
        range: KeyRange::prefix(b"key"),
        prev_kv: false,
    };
    run_as(machine, PIPELINE, Command::DeleteRange(delete));

    let internal = Some(("root", Caller::INTERNAL_REVISION));
    let entry = by(machine.applied().1 + 1, internal, put("key", VALUE));
    machine.apply(&[entry]).unwrap();

    run_as(machine, "root", Command::LeaseGrant { id: 5, ttl_s: 60 });
    let (term, granted) = machine.applied();
    let leased = PutRequest {
        key: "key".into(),
        value: VALUE.into(),
        lease: 5,
        ..PutRequest::default()
    };
    run_as(machine, PIPELINE, Command::Put(leased));
    let expiry = Some(LeaseProof { term, granted });
    commit(machine, Command::LeaseRevoke { id: 5, expiry });

    vec![
        user("root"),
        user(PIPELINE),
        None,
        user(PIPELINE),
        Some(Author::LeaseExpiry),
    ]
}

/// The authors of all kept changes, the oldest first.
fn authors(machine: &Machine) -> Vec<Option<Author>> {
    let inspector = Inspector::new(machine.reader().view());
    let mut authors = Vec::new();
    let mut next = Some(Bytes::new());
    while let Some(start) = next {
        let page = inspector
            .changes(&Scope::prefix(Bytes::new()), 0, &Part::new(0, start, 100))
            .unwrap();
        authors.extend(page.items.into_iter().map(|(_, version)| version.author));
        next = page.next;
    }
    authors
}

#[test]
fn authors_begin_at_level_8_and_change_neither_events_nor_the_hash() {
    let [mut old, mut new] = [SITES, FEATURE_LEVEL].map(with_authentication);
    write_history(&mut old);
    let expected = write_history(&mut new);
    assert_eq!(authors(&old), vec![None; 5]);
    assert_eq!(authors(&new), expected);

    let answers = |machine: &Machine| {
        let view = machine.reader().view();
        let events = view.history(1, 100, usize::MAX, |_, _, _| Wanted::WithPrevious);
        (events.unwrap(), view.hash_kv(0).unwrap())
    };
    assert_eq!(answers(&old), answers(&new));

    let part = Part::new(0, Bytes::new(), 1);
    let found =
        Inspector::new(new.reader().view()).differences(&Scope::key("key".into()), Span::new(2, None), &part);
    let difference = found.unwrap().items.remove(0);
    assert_eq!(difference.before.unwrap().author, user("root"));
    assert_eq!(difference.after.author, Some(Author::LeaseExpiry));
}

#[test]
fn write_without_authentication_does_not_inherit_the_last_author() {
    let mut machine = with_authentication(FEATURE_LEVEL);
    run_as(&mut machine, "root", put("key", "1"));
    run_as(&mut machine, "root", Command::Auth(AuthCommand::Disable));
    let mut restarted = copy_of(&machine);
    commit(&mut machine, put("key", "2"));
    commit(&mut restarted, put("key", "2"));
    assert_eq!(authors(&machine), [user("root"), None]);
    assert_eq!(machine.digest(), restarted.digest());
}

#[test]
fn live_version_keeps_its_author_after_a_compaction_a_snapshot_and_the_deletion_of_the_user() {
    let mut machine = with_authentication(FEATURE_LEVEL);
    run_as(&mut machine, PIPELINE, put("key", VALUE));
    run_as(&mut machine, "root", put("other", ""));
    let name = PIPELINE.to_owned();
    run_as(
        &mut machine,
        "root",
        Command::Auth(AuthCommand::UserDelete { name }),
    );
    run_as(&mut machine, "root", Command::Compact(3));
    while machine.remove_now().unwrap() {}

    let mut snapshot = machine.snapshot();
    let mut sink = SnapshotSink::new(MemStore::lazy()).unwrap();
    while let Some(frame) = snapshot.next_frame().unwrap() {
        sink.push(frame).unwrap();
    }
    let mut installed = sink.finish(Options::default()).unwrap();
    installed.maintenance(0).unwrap();

    let inspector = Inspector::new(installed.reader().view());
    let part = Part::new(0, Bytes::new(), 1);
    let (versions, _) = inspector.versions(&Scope::key("key".into()), &part).unwrap();
    assert_eq!(versions[0].author, user(PIPELINE));
    let folder = inspector.list(&Scope::prefix(Bytes::new()), &part).unwrap();
    assert_eq!(
        folder.children.items[0].metadata.unwrap().value_bytes,
        VALUE.len()
    );
}

#[test]
fn only_a_standby_from_level_8_on_gets_authors_from_snapshot_backlog_and_history() {
    for level in SITES..=FEATURE_LEVEL {
        let mut source = with_authentication(FEATURE_LEVEL);
        let mut standby = cluster(2, level);
        order(&mut standby, Order::Attach);
        order(&mut source, Order::Enrol(standby.reader().view().card()));

        let mut expected = write_history(&mut source);
        install(&mut standby, snapshot_for(&source, level));
        expected.extend(write_history(&mut source));
        compact_all(&mut source);
        assert_eq!(source.compacted(), source.revision());
        expected.extend(write_history(&mut source));
        copy_page(&source, &mut standby);

        if level == SITES {
            expected.fill(None);
        }
        assert_eq!(authors(&standby), expected);
        let [ours, theirs] = [&standby, &source].map(|machine| machine.reader().view().chain().unwrap());
        assert_eq!(ours, theirs);
    }
}
