//! What is read from a backup under hard conditions, and from one that 0.3.0 has written.

use super::*;
use crate::discovery::roster;

/// Written by 0.3.0 with [`KEY`]: a base, `role add app`, `put k v` (revision 2), `role delete app`, and a second base.
fn released_backup(dir: &Path) -> [String; 2] {
    let objects: Value = serde_json::from_str(include_str!("written-by-0.3.0.json")).unwrap();
    for (name, hex) in objects.as_object().unwrap() {
        let hex = hex.as_str().unwrap();
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let path = dir.join("backup").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, (0..hex.len()).step_by(2).map(byte).collect::<Vec<u8>>()).unwrap();
    }
    fs::write(dir.join("key"), KEY).unwrap();
    [
        format!("{}/backup", text(dir)),
        format!("--backup-key-file={}/key", text(dir)),
    ]
}

#[tokio::test]
async fn a_backup_of_0_3_0_has_the_roles_of_a_revision_and_of_its_end() {
    let dir = scratch();
    let [from, key] = released_backup(dir.path());
    run(&["backup", "verify", "--all", &from, &key]).await;
    for (name, at, has_role) in [("revision", &["--at=2"][..], true), ("newest", &[], false)] {
        let mut member = Member::new(name, dir.path(), &[]);
        let target = ["--name", name, "--data-dir", text(&member.data_dir)];
        run(&[&["restore", &from, &key][..], &target, at].concat()).await;
        member.start();
        assert_eq!(records(&member.client(), 0).await[0].value, "v");
        let roles = run(&["role", "list", "--endpoints", &member.client]).await;
        assert_eq!(roles.contains("app"), has_role, "{name}: {roles}");
    }
}

#[tokio::test]
async fn a_member_founds_nothing_until_it_can_read_its_initial_backup() {
    let mut cluster = roster(1, &[]).await;
    let dir = cluster.dir.path();
    let member = &mut cluster.members[0];
    member
        .settings
        .push(format!("--initial-backup={}/backup", text(dir)));
    member
        .settings
        .push(format!("--founded-file={}/founded", text(dir)));
    let fails = async |member: &mut Member, words: &str| {
        member.start();
        assert!(!member.ended(PATIENCE).await.success());
        member.wait_for_log(words).await;
        assert!(!member.data_dir.join("identity").exists());
    };
    fails(member, "there is no backup").await;
    let [_, key] = released_backup(dir);
    fails(member, "is encrypted").await;
    member.settings.push(key);
    member.start();
    assert_eq!(records(&member.client(), 0).await[0].value, "v");
}

#[tokio::test]
async fn undo_needs_no_history_and_brings_the_largest_value_back() {
    let dir = scratch();
    let to = dir.path().join("backup");
    let cluster = Cluster::start(1, &["--backup-to", text(&to)]).await;
    let member = &cluster.members[0];
    let writer = member.client();
    let delete = async |key| run(&["del", key, "--endpoints", &member.client]).await;
    wait_for_backup(member, 1).await;
    // A put has 10 bytes beside its key and value.
    let largest = "x".repeat(kvorum_model::limits::REQUEST_BYTES_MAX - "largest".len() - 10);
    assert!(writer.put("largest", format!("{largest}x")).await.is_err());
    for key in [
        "changed later",
        "deleted later",
        "only changed later",
        "only deleted later",
    ] {
        put(&writer, key, "good").await;
    }
    let good = put(&writer, "largest", &largest).await;
    delete("largest").await;
    put(&writer, "changed later", "bad").await;
    let planned = put(&writer, "deleted later", "bad").await;
    delete("deleted later").await;
    delete("only deleted later").await;
    put(&writer, "changed later", "later").await;
    let last = put(&writer, "only changed later", "later").await;
    writer.compact(last, false).await.unwrap();
    wait_for_backup(member, planned).await;

    let words = format!(
        "undo --since {good} --plan-rev {planned} --yes --force --endpoints {}",
        member.client
    );
    let words: Vec<&str> = words.split(' ').chain(["--from", text(&to), ""]).collect();
    try_run(&words).await.failed(1, &["2 keys not reverted"]);
    let values: Vec<_> = records(&writer, 0).await.into_iter().map(|kv| kv.value).collect();
    assert!(values == ["later", &largest, "later"]);
}
