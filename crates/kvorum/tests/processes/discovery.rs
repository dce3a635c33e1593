//! Members with `--discover`: what they do to real directories, and what they tell operators. The simulator tests their decisions.

mod disks;

use std::path::Path;

use crate::cluster::{Cluster, Member, PATIENCE, SHORT_TIMERS, client, turn};
use crate::program::{eventually, run, try_run};

/// Members `n0`, `n1`, ... that know each other, and are not started.
pub async fn roster(count: usize, settings: &[&str]) -> Cluster {
    let (turn, dir) = (
        turn().await,
        tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
    );
    let settings = [settings, &SHORT_TIMERS].concat();
    let mut members: Vec<Member> = (0..count)
        .map(|n| Member::new(&format!("n{n}"), dir.path(), &settings))
        .collect();
    let list: Vec<String> = members
        .iter()
        .map(|member| format!("{}={}", member.name, member.peer))
        .collect();
    members
        .iter_mut()
        .for_each(|member| member.settings.push(format!("--discover={}", list.join(","))));
    Cluster::of(members, dir, turn)
}

async fn lose_volume(member: &mut Member) {
    member.kill().await;
    std::fs::remove_dir_all(&member.data_dir).unwrap();
    std::fs::remove_file(&member.log).unwrap();
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[tokio::test]
async fn members_found_replace_themselves_leave_and_come_back() {
    let mut cluster = roster(3, &["--preferred-leaders", "n2"]).await;
    let all = cluster.endpoints(0).join(",");
    let operate = async |words: &[&str]| run(&[words, &["--endpoints", &all]].concat()).await;
    cluster.members[0].start();
    cluster.members[1].start();
    let early = try_run(&["cluster", "found", "--wait", "1s", "--endpoints", &all]).await;
    assert_ne!(early.code, Some(0), "{early:?}");
    cluster.members[0].wait_for_log("no answer from n2").await;
    let refused = try_run(&[
        "put",
        "k",
        "v",
        "--timeout",
        "1s",
        "--endpoints",
        &cluster.members[0].client,
    ])
    .await;
    assert!(
        refused.error().contains("n0 is waiting: no answer from n2"),
        "{refused:?}"
    );
    cluster.members[2].start();
    operate(&["cluster", "found"]).await;
    operate(&["put", "k", "v"]).await;

    let former = cluster.members[1].wait_for_status().await.member_id;
    lose_volume(&mut cluster.members[1]).await;
    cluster.members[1].start();
    assert_ne!(cluster.members[1].wait_for_status().await.member_id, former);
    let members = &mut cluster.members;
    eventually("n2 leads", PATIENCE, async || {
        let status = members[2].status().await?;
        (status.leader_id == status.member_id).then_some(())
    })
    .await;

    assert_eq!(operate(&["cluster", "resize", "1"]).await, "The size is 1.\n");
    for member in &mut cluster.members[1..] {
        assert_eq!(member.ended(PATIENCE).await.code(), Some(1));
    }
    operate(&["put", "alone", "v"]).await;
    // A removed member waits for its cluster. It can say why only if its log got the removal before a peer reported it.
    cluster.members[0].kill().await;
    cluster.members[1].start();
    let knows_removal = eventually("n1 waits", PATIENCE, async || {
        let log = cluster.members[1].wait_for_log("this member was removed").await;
        let (_, since_removal) = log.rsplit_once("this member was removed")?;
        let knows_removal = since_removal.contains("n1 was removed from a cluster that does not answer");
        (knows_removal || since_removal.contains("no leader for")).then_some(knows_removal)
    })
    .await;
    cluster.members[0].start();
    // If the log of n2 lacks its removal, only a running n0 keeps it from starting, and from being told once more.
    cluster.members[0].wait_for_status().await;
    if !knows_removal {
        assert_eq!(cluster.members[1].ended(PATIENCE).await.code(), Some(1));
        cluster.members[1].start();
    }
    cluster.members[2].start();
    for member in &mut cluster.members[1..] {
        member.wait_for_log("the size of the cluster is 1").await;
    }
    let too_many = try_run(&["cluster", "resize", "4", "--endpoints", &all]).await;
    too_many.failed(1, &["at most 3"]);
    operate(&["cluster", "resize", "3"]).await;
    for member in &mut cluster.members {
        member.wait_for_status().await;
    }
    assert_eq!(cluster.check_agreement().await[0].keys, 2);
    cluster.members[1].wait_for_log("the cluster has all of it").await;
    assert!(!cluster.members[1].data_dir.join("set-aside-1").exists());

    for member in &mut cluster.members[1..] {
        lose_volume(member).await;
    }
    // While n0 leads, it may begin to replace one of them, which then no longer counts as a voter.
    eventually("n0 has no leader", PATIENCE, async || {
        (cluster.members[0].status().await?.leader_id == 0).then_some(())
    })
    .await;
    cluster.members[1..].iter_mut().for_each(Member::start);
    cluster.members[1]
        .wait_for_log("the cluster has no leader; its data is on n0 (revision 3, ")
        .await;
    cluster.members[0]
        .wait_for_log("the quorum is lost, because these members have no data: n1, n2")
        .await;
}

#[tokio::test]
async fn members_that_remember_a_cluster_found_another_only_on_request() {
    let mut cluster = roster(2, &[]).await;
    let (all, snapshot) = (cluster.endpoints(0).join(","), cluster.dir.path().join("backup"));
    for member in &mut cluster.members {
        let file = member.data_dir.with_extension("founded");
        member.settings.push(format!("--founded-file={}", text(&file)));
        member.start();
    }
    let store = client(&cluster.endpoints(0));
    store.put("k", "v").await.unwrap();
    cluster.members[0].wait_for_log("an even number of members").await;
    run(&["snapshot", "save", text(&snapshot), "--endpoints", &all]).await;

    // The second volume is from an earlier installation, and stays until the operator deletes it.
    lose_volume(&mut cluster.members[0]).await;
    cluster.members[1].kill().await;
    for member in &mut cluster.members {
        let anew = [
            "--cluster-token=new",
            "--initial-revision-bump=1000",
            "--initial-snapshot",
            text(&snapshot),
        ];
        member.settings.extend(anew.map(str::to_owned));
        member.start();
    }
    cluster.members[0]
        .wait_for_log("n1 has the data of another installation")
        .await;
    cluster.members[1]
        .wait_for_log("with the cluster-token `kvorum`")
        .await;
    lose_volume(&mut cluster.members[1]).await;
    cluster.members[1].start();
    cluster.members[0]
        .wait_for_log("a cluster existed, but no member has its data")
        .await;
    run(&["cluster", "found", "--endpoints", &all]).await;
    cluster.members[1].wait_for_status().await;
    let status = &cluster.check_agreement().await[0];
    assert_eq!((status.keys, status.revision), (1, 1002));

    for member in &mut cluster.members {
        lose_volume(member).await;
    }
    cluster.members.iter_mut().for_each(Member::start);
    cluster.members[0]
        .wait_for_log("a cluster with the cluster-token `new` existed")
        .await;
}

#[tokio::test]
async fn an_old_directory_that_has_met_its_successor_stays_out() {
    let mut cluster = roster(2, &["--cluster-size", "1"]).await;
    let (first, all) = (cluster.members[0].client.clone(), cluster.endpoints(0).join(","));
    cluster.members.iter_mut().for_each(Member::start);
    run(&["cluster", "found", "--endpoints", &first]).await;
    run(&["cluster", "resize", "2", "--endpoints", &first]).await;
    cluster.members[1].wait_for_status().await;
    // After a clean stop with nothing in doubt, it can answer without a leader.
    cluster.wait_for_setup().await;
    cluster.members[1].terminate();
    cluster.members[1].end(PATIENCE).await;
    lose_volume(&mut cluster.members[0]).await;
    cluster.members[0].start();
    run(&["cluster", "found", "--endpoints", &first]).await;
    run(&["cluster", "resize", "2", "--endpoints", &first]).await;
    cluster.members[1].start();
    cluster.members[1].wait_for_log("n0 runs another cluster").await;
    let doctor = try_run(&["doctor", "--endpoints", &first]).await;
    assert!(doctor.stdout.contains("have not joined: n1"), "{doctor:?}");

    for member in &mut cluster.members {
        member.kill().await;
    }
    cluster.members[1].start();
    cluster.members[1]
        .wait_for_log("has run here, with the same cluster-token")
        .await;
    std::fs::remove_file(cluster.members[1].data_dir.join(".met-another-cluster")).unwrap();
    cluster.members[1].wait_for_status().await;
    cluster.members[0].start();
    cluster.members[0].wait_for_status().await;
    let status = try_run(&["status", "--endpoints", &all]).await;
    assert!(status.stderr.contains("do not have the same data"), "{status:?}");
    eventually("doctor finds both clusters", PATIENCE, async || {
        let doctor = try_run(&["doctor", "--endpoints", &all]).await;
        doctor.stdout.contains("different clusters").then_some(())
    })
    .await;
}

#[tokio::test]
async fn auth_apply_writes_only_differences() {
    let cluster = Cluster::start(1, &["--bcrypt-cost", "4"]).await;
    let (dir, endpoint) = (cluster.dir.path(), cluster.endpoints(0)[0]);
    let apply = async |password: &str, access: &str| {
        let accounts = format!(
            "[users.root]\npassword-file = 'root'\n[users.app]\npassword-file = 'app'\nroles = ['r']\n\
             [roles.r]\npermissions = [{access}]\n"
        );
        for (name, content) in [("root", "secret\n"), ("app", password), ("users.toml", &accounts)] {
            std::fs::write(dir.join(name), content).unwrap();
        }
        run(&[
            "auth",
            "apply",
            text(&dir.join("users.toml")),
            "--endpoints",
            endpoint,
        ])
        .await
    };
    let puts = async |user: &str, key: &str| {
        try_run(&["put", key, "v", "--user", user, "--endpoints", endpoint])
            .await
            .code
            == Some(0)
    };
    let of_prefix = "{ access = 'readwrite', prefix = 'app/' }";
    assert!(
        apply("one", of_prefix)
            .await
            .ends_with("turned authentication on\n")
    );
    assert!(puts("app:one", "app/k").await && !puts("app:one", "k").await);
    assert_eq!(apply("one", of_prefix).await, "nothing to change\n");
    let changes = apply("two", "{ access = 'write', key = 'k' }").await;
    assert_eq!(
        changes,
        "set the permissions of the role r\nset the password of app\n"
    );
    assert!(puts("app:two", "k").await && !puts("app:two", "app/k").await && !puts("app:one", "k").await);
    let by_hand = try_run(&[
        "cluster",
        "resize",
        "3",
        "--user",
        "root:secret",
        "--endpoints",
        endpoint,
    ])
    .await;
    by_hand.failed(1, &["not started with --discover"]);
}
