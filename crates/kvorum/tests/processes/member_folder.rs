//! With etcd's flags, what happens to `member/` happens to the member. If the data is beside that folder, the member refuses.

use tempfile::TempDir;
use tokio::process::Command;

use crate::cluster::{Cluster, Member, PATIENCE, turn};
use crate::lost_files::shell;
use crate::place::settings;
use crate::program::{Ran, command, eventually, run};

/// Turns the directory `data` into one that version 0.6.0 has left.
pub const TO_OLD_ROOT: &str = "mv data/member/kvorum/* data; rm -r data/member/kvorum";

/// The command of `member`, with these members in `--initial-cluster`.
pub fn as_etcd(member: &Member, all: &[&Member]) -> Command {
    let all: Vec<_> = all
        .iter()
        .map(|member| (member.name.clone(), member.peer.clone()))
        .collect();
    let flags = settings(member, &all, &[]);
    let mut etcd = command(["etcd"]);
    etcd.args(flags.iter().map(|(flag, value)| format!("--{flag}={value}")));
    etcd
}

/// A stopped cluster of one, in the directory `data`.
pub struct Machine(Cluster);

impl Machine {
    pub async fn new() -> Machine {
        let turn = turn().await;
        let dir = TempDir::new().unwrap();
        Machine(Cluster::of(vec![Member::new("data", dir.path(), &[])], dir, turn))
    }

    pub fn command(&self) -> Command {
        let member = &self.0.members[0];
        as_etcd(member, &[member])
    }

    /// Runs the member, which must have this many keys, and adds one.
    pub async fn serves_as(&mut self, command: Command, keys: u64) {
        let member = &mut self.0.members[0];
        member.start_as(command);
        member.wait_for_status().await;
        member.client().put(format!("key-{keys}"), "v").await.unwrap();
        assert_eq!(member.local_records("key-").await.len() as u64, keys + 1);
        self.0.wait_for_setup().await;
        // Only its record tells a later version which release it has run.
        let client = self.0.members[0].client();
        eventually("the member has published its record", PATIENCE, async || {
            let listed = client.members().await.ok()?.members.pop()?;
            (listed.feature_level > 0 && !listed.client_urls.is_empty()).then_some(())
        })
        .await;
        self.0.members[0].kill().await;
    }

    pub async fn serves(&mut self, keys: u64) {
        self.serves_as(self.command(), keys).await;
    }

    pub async fn shell(&self, script: &str) {
        shell(self.0.dir.path(), script).await;
    }

    /// Expects a refusal that changes no file but the lock.
    async fn refuses_force(&self, why: &str) {
        self.shell("touch before").await;
        let mut forced = self.command();
        forced.arg("--force-new-cluster");
        Ran::of(forced).await.failed(1, &[why]);
        self.shell(r#"test -z "$(find data -type f -newer before ! -name lock)""#)
            .await;
    }

    /// Expects a refusal, and runs the command that follows `way` in it.
    pub async fn follow(&self, way: &str) {
        let refused = Ran::of(self.command()).await;
        refused.failed(1, &[way]);
        let (_, advice) = refused.stderr.rsplit_once(way).unwrap();
        self.shell(advice.split('`').nth(1).unwrap()).await;
    }
}

#[tokio::test]
async fn member_folder_has_the_member_and_kept_data_is_in_nobodys_way() {
    let mut machine = Machine::new().await;
    machine.serves(0).await;
    machine.shell("test ! -e data/member/snap; mv data/member saved; mkdir -p data/before-force-7 data/etcd-backup/member").await;
    machine
        .shell("cp saved/kvorum/identity data/before-force-7")
        .await;
    machine.serves(0).await;

    // A mistaken start of etcd leaves an empty database.
    machine
        .shell("rm -r data/member; mv saved data/member; mkdir data/member/snap; touch data/member/snap/db")
        .await;
    machine.serves(1).await;
    machine.shell("test ! -e data/member/snap/db").await;

    let member = &machine.0.members[0];
    let data = format!("--data-dir={}", member.data_dir.display());
    let file = member.log.with_extension("snapshot");
    let file = file.to_str().unwrap();
    run(&["snapshot", "save", file, &data]).await;
    machine.shell("rm -r data/member").await;
    run(&["etcdutl", "snapshot", "restore", file, &data]).await;
    machine
        .shell("mv data/member saved; rm -r data/before-force-7 data/etcd-backup; rmdir data; mkdir data; mv saved data/member")
        .await;
    machine.serves(2).await;
}

#[tokio::test]
async fn old_root_without_its_member_folder_is_refused_with_both_ways_on() {
    let mut machine = Machine::new().await;
    machine.serves(0).await;
    machine.shell(TO_OLD_ROOT).await;
    machine.serves(1).await;
    machine.shell("rm -r data/member").await;
    machine.refuses_force("was not reset").await;
    machine.follow("to keep the data").await;
    machine.serves(2).await;

    machine.shell("rm -r data/member").await;
    machine.follow("to reset the member").await;
    machine.serves(0).await;
}

#[tokio::test]
async fn marker_without_data_and_two_identities_are_refused() {
    let mut machine = Machine::new().await;
    machine.serves(0).await;
    machine.serves(1).await;
    machine.shell("mv data/member/kvorum first").await;
    machine.refuses_force("holds only the marker").await;
    // A mistaken start of etcd leaves an empty database.
    machine
        .shell("mkdir data/member/snap; touch data/member/snap/db")
        .await;
    machine.follow("to start without the data").await;
    machine.serves(0).await;

    machine.shell("mv first/* data").await;
    machine.follow("to use the other").await;
    machine.serves(2).await;

    machine.shell("mv data/set-aside-1 data/member/kvorum").await;
    machine.follow("to use the one in the folder").await;
    machine.serves(1).await;
}

#[tokio::test]
async fn deletion_of_only_etcds_folders_is_refused_with_both_ways_on() {
    let mut machine = Machine::new().await;
    machine.serves(0).await;
    for (way, keys) in [("to keep the data", 1), ("to reset the member", 0)] {
        machine.shell("rm -rf data/member/snap data/member/wal").await;
        machine.follow(way).await;
        machine.serves(keys).await;
    }
}

#[tokio::test]
async fn copy_without_its_empty_directories_starts() {
    let mut machine = Machine::new().await;
    machine.serves(0).await;
    machine
        .shell("find data/member -type d -empty -print -delete | grep tables")
        .await;
    machine.serves(1).await;
}
