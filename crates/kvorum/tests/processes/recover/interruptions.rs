//! Recoveries that meet a power failure, a second operator, or an old cluster that comes back.

use std::process::Stdio;

use rustix::process::Signal;

use super::*;

/// Lets a recovery on n0 get as far as the agreement of n1, and then cuts the power of all machines.
async fn interrupt(cluster: &mut Cluster) {
    // A member that cannot write this file does not stop.
    let obstacle = cluster.members[2].data_dir.join("recovery/attend");
    std::fs::create_dir_all(&obstacle).unwrap();
    let mut command = recover(&cluster.members[0], "--at 2 --yes");
    let mut process = command
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    cluster.members[1].wait_for_log("agreed to a recovery").await;
    process.kill().await.unwrap();
    kill(&mut cluster.members).await;
    std::fs::remove_dir(obstacle).unwrap();
}

/// Kills n0, and decides a recovery on its machine. The others wait for its start.
async fn decide_on_stopped_host(cluster: &mut Cluster) {
    cluster.members[0].kill().await;
    // If n0 was the leader, the command could begin during the election, and would then give way to the new leader.
    cluster.leader().await;
    recovers(&cluster.members[0], "--at 2 --yes", &["n0 is stopped. Start it"]).await;
}

#[tokio::test]
async fn members_withdraw_or_finish_by_themselves_after_a_power_failure() {
    let mut cluster = running(3, Formation::InitialCluster).await;
    put(&cluster, 0, "second").await;
    interrupt(&mut cluster).await;
    restart(&mut cluster.members[1..]).await;
    let doctor = try_run(&["doctor", "--endpoints", &cluster.members[1].client]).await;
    assert!(doctor.stdout.contains("a recovery is unfinished"), "{doctor:?}");

    // An outage of more than a minute ends the proposal in the same way.
    std::fs::remove_file(cluster.members[0].data_dir.join("recovery/proposal")).unwrap();
    cluster.members[0].start();
    all_have(&cluster, "second").await;
    assert!(!cluster.members.iter().any(has_set_aside));

    interrupt(&mut cluster).await;
    restart(&mut cluster.members).await;
    all_have(&cluster, "first").await;
}

#[tokio::test]
async fn another_member_finishes_after_the_host_has_decided_and_died() {
    let mut cluster = running(3, Formation::Discover).await;
    put(&cluster, 0, "second").await;
    decide_on_stopped_host(&mut cluster).await;
    assert!(has_set_aside(&cluster.members[0]));

    recovers(
        &cluster.members[1],
        "--at 2 --yes",
        &["the recovery of revision 2 by n0", "serves with n1, n2."],
    )
    .await;
    has(&cluster.members[2], "first").await;
    done(&cluster.members[2], "put key third").await;
    cluster.members[0].start();
    all_have(&cluster, "third").await;
}

#[tokio::test]
async fn of_two_operators_at_most_one_succeeds() {
    let cluster = running(3, Formation::Discover).await;
    put(&cluster, 0, "second").await;
    put(&cluster, 0, "third").await;
    let one = asking(&cluster.members[0], "--at 2").await;
    let other = asking(&cluster.members[2], "--at 3").await;
    refuses(
        &cluster.members[0],
        "--at 2 --yes",
        "is recovering this member already",
    )
    .await;

    let (one, other) = tokio::join!(one.answer("y"), other.answer("y"));
    let expected = match (one.0, other.0) {
        (Some(0), Some(1)) => "first",
        (Some(1), Some(0)) => "second",
        (Some(1), Some(1)) => "third",
        _ => panic!("{one:?} {other:?}"),
    };
    all_have(&cluster, expected).await;
    for member in &cluster.members {
        assert_eq!(has_set_aside(member), expected != "third");
        assert!(!member.data_dir.join("set-aside-2").exists());
    }
}

#[tokio::test]
async fn command_changes_nothing_if_a_leader_is_elected_while_it_watches_the_backup() {
    let mut cluster = running(3, Formation::InitialCluster).await;
    kill(&mut cluster.members).await;
    restart(&mut cluster.members[1..2]).await;
    let mut terminal = Terminal::start(recover(&cluster.members[0], "--at 2"));
    terminal.wait_for("Checking that no cluster writes").await;

    // On a busy machine, the election could otherwise take longer than the watch.
    terminal.signal(Signal::STOP);
    cluster.members[2].start();
    put(&cluster, 1, "second").await;
    terminal.signal(Signal::CONT);

    let (code, screen) = terminal.end().await;
    assert!(
        code == Some(1) && screen.contains("has a leader again, so nothing was changed"),
        "{screen}"
    );
    has(&cluster.members[2], "second").await;
    assert!(!cluster.members.iter().any(has_set_aside));
}

#[tokio::test]
async fn command_withdraws_if_the_old_cluster_regains_a_leader() {
    let mut cluster = running(3, Formation::InitialCluster).await;
    kill(&mut cluster.members).await;
    lose_disks(&cluster.members[1..2]);
    restart(&mut cluster.members[..2]).await;
    let terminal = asking(&cluster.members[0], "").await;

    cluster.members[2].start();
    cluster.members[0].client().put("key", "second").await.unwrap();
    let (code, screen) = terminal.answer("y").await;
    assert!(
        code == Some(1) && screen.contains("n0 has a leader again"),
        "{screen}"
    );
    has(&cluster.members[0], "second").await;
    assert!(!cluster.members.iter().any(has_set_aside));
}

#[tokio::test]
async fn repeated_command_keeps_the_writes_of_a_recovery_that_finishes_meanwhile() {
    let mut cluster = running(3, Formation::InitialCluster).await;
    decide_on_stopped_host(&mut cluster).await;

    let terminal = asking(&cluster.members[1], "--at 2").await;
    cluster.members[0].start();
    cluster.members[1].client().put("key", "second").await.unwrap();
    let (code, screen) = terminal.answer("y").await;
    assert!(
        code == Some(1) && screen.contains("has a leader again"),
        "{screen}"
    );
    all_have(&cluster, "second").await;

    kill(&mut cluster.members).await;
    restart(&mut cluster.members[1..2]).await;
    refuses(&cluster.members[0], "--at 2 --yes", "already recovered").await;
}

#[tokio::test]
async fn command_waits_while_a_running_member_sets_its_data_aside() {
    let mut cluster = running(1, Formation::InitialCluster).await;
    recovers(&cluster.members[0], "--at 2 --yes", &[]).await;
    kill(&mut cluster.members).await;
    remove_present_data(&cluster.members[0].data_dir);
    restart(&mut cluster.members).await;

    // The step is too short to aim at. With this journal, the member reports it until its next round.
    let member = &cluster.members[0];
    let path = member.data_dir.join("recovery/journal");
    let journal = std::fs::read_to_string(&path).unwrap();
    let (heading, before) = journal.split_once('\n').unwrap();
    let (format, _) = heading.rsplit_once(' ').unwrap();
    let json = before.replace(r#""is_switching": false"#, r#""is_switching": true"#);
    assert_ne!(json, before);
    let checksum = crc32c::crc32c(json.as_bytes());
    let draft = cluster.dir.path().join("journal");
    std::fs::write(&draft, format!("{format} {checksum:08x}\n{json}")).unwrap();
    std::fs::rename(draft, path).unwrap();

    recovers(member, "--yes", &["serves with n0."]).await;
    has(member, "first").await;
}
