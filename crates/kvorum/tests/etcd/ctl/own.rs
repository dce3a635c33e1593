//! `kvorum etcdctl` beside etcd's own: the intended differences, and what needs two commands at once.

use kvorum_client::proto::etcd::{AuthenticateRequest, auth_client::AuthClient};
use tokio::net::TcpListener;

use super::As::Text;
use super::{Left, Row, Side, own_etcdctl};
use crate::cluster::{Cluster, Member, PATIENCE, turn};
use crate::place::{Words, command, settings};
use crate::program::{Ran, eventually};

/// A member that also listens on the Unix socket `$FILE.sock`, with `kvorum etcdctl` and with etcd's own.
async fn start() -> (Cluster, Side, Side) {
    let (turn, dir) = (
        turn().await,
        tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
    );
    let mut member = Member::new("m1", dir.path(), &[]);
    let mut start = settings(&member, &[("m1".into(), member.peer.clone())], &[]);
    let urls = format!("http://{},unix://{}/f.sock", member.client, dir.path().display());
    start.push(("listen-client-urls".into(), urls));
    member.start_as(command(dir.path(), Words::Flags, &start));
    member.wait_for_status().await;
    member.client().get("ready").await.unwrap();
    let own = Side::of(own_etcdctl(dir.path()), &member.client, dir.path(), "f").await;
    let reference = own.with_reference();
    (Cluster::of(vec![member], dir, turn), own, reference)
}

impl Side {
    async fn left(&self, args: &str, stdin: &str) -> Left {
        let mut running = self.start(args).await;
        running.write(stdin).await;
        running.end(&Text).await
    }

    /// The output of a command that must succeed.
    async fn done(&self, args: &str) -> String {
        let left = self.left(args, "").await;
        assert_eq!(left.code, Some(0), "{args}: {left:?}");
        left.stdout
    }

    async fn wait_for(&self, args: &str, is_expected: impl Fn(&str) -> bool) {
        eventually(args, PATIENCE, async || {
            is_expected(&self.done(args).await).then_some(())
        })
        .await;
    }
}

/// The differences of `docs/reference/etcdctl.md` that one command shows: the command, then the exit code of `kvorum etcdctl` and
/// a part of its output, then the exit code of etcd's own.
const INTENDED: &[(Row, i32, &str, i32)] = &[
    (Row("version", "", Text), 0, "API version: 3.6", 0),
    (Row("check perf --load=none", "", Text), 1, "kvorum bench", 4),
    (Row("completion bash", "", Text), 1, "not supported", 0),
    (Row("user", "", Text), 1, "requires a subcommand", 0),
    (Row("user nonsense", "", Text), 1, "unknown command", 0),
    (Row("endpoint health --endpoints=", "", Text), 2, "is empty", 0),
    (Row("ETCDCTL_WRITE_OUT=table get k -w simple", "", Text), 0, "", 1),
    (Row("ETCDCTL_HEX=maybe get k", "", Text), 1, "true or false", 0),
    (Row("get k --cert=", "", Text), 0, "", 128),
    (Row("get k --user=root", "secret\n", Text), 0, "", 0),
    (Row("get k --max-recv-bytes=1", "", Text), 0, "", 1),
    (Row("txn", "lease(\"k\") = \"0\"\n\n\n\n", Text), 0, "SUCCESS", 2),
    (
        Row("txn", "\nput k \"a b\n\n\n", Text),
        3,
        "quote is not closed",
        0,
    ),
    (
        Row("user add a --interactive=false", "", Text),
        128,
        "password",
        0,
    ),
    (
        Row("user add b", "one\nother\n", Text),
        128,
        "passwords are different",
        128,
    ),
    (Row("lease revoke 10e1 -w protobuf", "", Text), 0, "", 1),
    (
        Row("snapshot save $FILE --endpoints=:$PORT,:$PORT", "", Text),
        0,
        "Snapshot saved",
        5,
    ),
    (Row("snapshot status $FILE -w json", "", Text), 0, "{\"hash\":", 0),
];

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn the_intended_differences_of_etcdctl_still_differ() {
    let (_cluster, own, reference) = start().await;
    for (row, code, text, their_code) in INTENDED {
        let (ours, theirs) = (own.run(row).await, reference.run(row).await);
        let both = format!("{}\n{ours:?}\n{theirs:?}", row.0);
        assert_eq!(
            (ours.code, theirs.code),
            (Some(*code), Some(*their_code)),
            "{both}"
        );
        assert!(ours.stdout.contains(text) || ours.stderr.contains(text), "{both}");
        assert_ne!(ours, theirs, "{}", row.0);
    }
    for (side, corner) in [(own, '+'), (reference, '┌')] {
        let mut table = tokio::process::Command::new(&side.etcdctl);
        table.args(["member", "list", "-w", "table", "--endpoints", &side.endpoint]);
        assert!(Ran::of(table).await.stdout.starts_with(corner));
    }
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn both_etcdctls_wait_for_the_lock_and_the_leadership_of_the_other() {
    let (_cluster, own, reference) = start().await;
    for (first, second) in [(&own, &reference), (&reference, &own)] {
        for args in ["lock name", "elect name value"] {
            let mut holder = first.start(args).await;
            let key = holder.lines(1).await;
            let keys = "get name/ --prefix --keys-only";
            let mut waiter = second.start(args).await;
            own.wait_for(keys, |keys| keys.matches("name/").count() == 2)
                .await;
            let staying = own.done(keys).await;
            let quitter = second.start(args).await;
            own.wait_for(keys, |keys| keys.matches("name/").count() == 3)
                .await;
            let quit = quitter.terminate().await;
            assert_eq!((quit.code, &*quit.stdout), (Some(1), ""), "{args}: {quit:?}");
            assert_eq!(quit.stderr, "Error: context canceled\n");
            // etcd's own leaves its key to the lease if the signal comes before it has read the answer to its write.
            for left in own.done(keys).await.lines().filter(|key| !staying.contains(key)) {
                assert!(std::ptr::eq(second, &reference), "{args} left {left}");
                own.done(&format!("del {left}")).await;
            }
            assert_eq!(holder.terminate().await.code, Some(0));
            let next = waiter.lines(1).await;
            assert!(next.starts_with("name/") && next != key, "{next}");
            assert_eq!(waiter.terminate().await.code, Some(0));
            assert_eq!(own.done(keys).await, "");
        }
    }
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn etcdctl_ends_when_its_lease_is_revoked() {
    let (_cluster, own, reference) = start().await;
    let check = async |side: &Side, name: &str| {
        let mut holder = side.start(&format!("lock {name} --ttl=9")).await;
        let key = holder.lines(2).await;
        let lease = key.trim().split_once('/').unwrap().1;
        let mut keeper = side.start(&format!("lease keep-alive {lease}")).await;
        let renewal = format!("lease {lease:0>16} keepalived with TTL(9)\n");
        assert_eq!(keeper.lines(2).await, renewal.repeat(2));
        own.done(&format!("lease revoke {lease}")).await;
        let (held, kept) = tokio::join!(holder.end(&Text), keeper.end(&Text));
        assert_eq!((held.code, &*held.stderr), (Some(1), "Error: session expired\n"));
        assert!(
            kept.code == Some(0) && kept.stdout.ends_with(" expired or revoked.\n"),
            "{kept:?}"
        );
    };
    tokio::join!(check(&own, "own"), check(&reference, "reference"));
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn etcdctl_takes_watches_from_its_input() {
    let (_cluster, own, reference) = start().await;
    for format in ["simple", "json"] {
        let args = format!("watch --interactive -w {format}");
        let mut both = [own.start(&args).await, reference.start(&args).await];
        let mut printed = [String::new(), String::new()];
        let [progress, event] = if format == "json" { [2, 2] } else { [1, 4] };
        for (watch, printed) in both.iter_mut().zip(&mut printed) {
            watch
                .write("watch --prefix \"a\\x62\" -- echo ran\nprogress\n")
                .await;
            *printed = watch.lines(progress).await;
        }
        own.done("put abc 1").await;
        for (mut watch, printed) in both.into_iter().zip(&mut printed) {
            *printed += &watch.lines(event).await;
            assert_eq!(watch.end(&Text).await.code, Some(3));
        }
        assert_eq!(printed[0], printed[1]);
        assert!(printed[0].starts_with("progress notify: ") && printed[0].ends_with("\nran\n"));
    }
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn etcdctl_mirrors_keys_and_then_their_changes() {
    let (_cluster, own, reference) = start().await;
    for key in ["from/a", "from/b", "other"] {
        own.done(&format!("put {key} 1")).await;
    }
    let mirror = "make-mirror 127.0.0.1:$PORT --prefix=from/";
    let _mirrors = [
        own.start(&format!("{mirror} --dest-prefix=own/")).await,
        reference.start(&format!("{mirror} --dest-prefix=ref/")).await,
        own.start(&format!("{mirror} --no-dest-prefix --rev=3 --max-txn-ops=1"))
            .await,
        // The watch must begin at the revision of the copy, even if that has no keys.
        own.start("make-mirror 127.0.0.1:$PORT --prefix=from/c --dest-prefix=late")
            .await,
    ];
    for to in ["own", "ref"] {
        let expected = format!("{to}/a\n1\n{to}/b\n1\n");
        own.wait_for(&format!("get {to} --prefix"), |found| found == expected)
            .await;
    }
    own.left("txn", "\ndel from/a\nput from/c 2\n\n\n").await;
    for (range, expected) in [
        ("own own0", "own/b\n1\nown/c\n2\n"),
        ("ref ref0", "ref/b\n1\nref/c\n2\n"),
        ("a d", "b\n1\nc\n2\n"),
        ("late", "late\n2\n"),
    ] {
        own.wait_for(&format!("get {range}"), |found| found == expected)
            .await;
    }
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn etcdctl_uses_a_socket_a_stream_and_a_token() {
    let (cluster, own, reference) = start().await;
    // More than fits into one part of a stream.
    for key in 0..12 {
        let client = cluster.members[0].client();
        client
            .put(format!("large/{key}"), vec![b'x'; 500_000])
            .await
            .unwrap();
    }
    let whole = reference.done("get large --prefix -w json").await;
    let streamed = "get large --prefix -w json --stream --endpoints=unix://$FILE.sock";
    assert!(whole.len() > 8_000_000 && own.done(streamed).await == whole);

    // As a chart's start script does it. The password is the whole line, where etcdctl takes its first word.
    let added = own
        .left("user add root --interactive=false", "two words\r\n")
        .await;
    assert_eq!(added.stdout, "User root created\n");
    assert_eq!(own.left("user add twice", "same\nsame\n").await.code, Some(0));
    own.done("auth enable").await;
    let (name, password) = ("root".to_owned(), "two words".to_owned());
    let mut auth = AuthClient::new(own.channel.clone());
    let login = auth.authenticate(AuthenticateRequest { name, password }).await;
    let token = login.unwrap().into_inner().token;
    for side in [own, reference] {
        assert_eq!(
            side.done(&format!("put k v --auth-jwt-token={token}")).await,
            "OK\n"
        );
        assert_eq!(
            side.done("user get twice --user=twice:same").await,
            "User: twice\nRoles:\n"
        );
    }
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn etcdctl_reports_a_server_that_does_not_answer() {
    let (_cluster, own, reference) = start().await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap();
    let flags = format!("--endpoints={address} --command-timeout=200ms --dial-timeout=200ms");
    for (args, code) in [
        ("put k v", 1),
        ("get k --user=root:secret", 2),
        ("endpoint health", 1),
        ("endpoint status -w json", 1),
        ("snapshot save $FILE", 5),
    ] {
        let args = format!("{args} {flags}");
        let (ours, theirs) = tokio::join!(own.left(&args, ""), reference.left(&args, ""));
        assert_eq!(
            (ours.code, theirs.code),
            (Some(code), Some(code)),
            "{args}: {ours:?} {theirs:?}"
        );
        assert_eq!(ours.stdout, theirs.stdout, "{args}");
        assert!(
            ours.stderr.contains("context deadline exceeded"),
            "{args}: {ours:?}"
        );
    }
}
