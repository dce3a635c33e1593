//! A recovery beside full disks and damaged files, and what an interrupted command leaves.

use std::os::unix::fs::FileExt;

use super::*;
use crate::damage::{can_mount, with_mount};

/// Three members without a backup, which are not started.
async fn without_backup() -> Cluster {
    let mut cluster = members(3, Formation::Discover).await;
    for member in &mut cluster.members {
        member
            .settings
            .retain(|setting| !setting.starts_with("--backup-to"));
    }
    cluster
}

/// The arguments of the last advised command that begins with these words.
fn advised(refused: &Ran, words: &str, file: &Path) -> String {
    let (_, rest) = refused.stderr.rsplit_once(&format!("`kvorum {words} ")).unwrap();
    rest.split('`')
        .next()
        .unwrap()
        .replace("FILE", file.to_str().unwrap())
}

fn advised_save(refused: &Ran, file: &Path) -> Command {
    command(format!("snapshot save {}", advised(refused, "snapshot save", file)).split(' '))
}

fn has_stage(data_dir: &Path) -> bool {
    let mut entries = data_dir.join("recovery").read_dir().unwrap();
    entries.any(|entry| entry.unwrap().path().is_dir())
}

/// A small file system that outlasts its member. It exists only in the mount namespace of a sleeping process.
struct SmallDisk {
    holder: tokio::process::Child,
    /// The path by which the test reaches it.
    outside: PathBuf,
}

impl SmallDisk {
    async fn mount(dir: &Path, mebibytes: u64) -> SmallDisk {
        let arguments = format!("-t tmpfs -o size={mebibytes}m tmpfs");
        let holder = with_mount(&arguments, dir, std::process::Command::new("sleep").arg("600"))
            .spawn()
            .unwrap();
        let outside = PathBuf::from(format!("/proc/{}/root{}", holder.id().unwrap(), dir.display()));
        eventually("the disk is mounted", PATIENCE, async || {
            let disk = rustix::fs::statvfs(&outside).ok()?;
            (disk.f_blocks * disk.f_frsize == mebibytes << 20).then_some(())
        })
        .await;
        SmallDisk { holder, outside }
    }

    fn enter(&self, program: &Command) -> Command {
        let program = program.as_std();
        let mut entered = Command::new("nsenter");
        entered.args(["--mount", "--target", &self.holder.id().unwrap().to_string()]);
        if !rustix::process::geteuid().is_root() {
            entered.args(["--user", "--preserve-credentials"]);
        }
        entered.arg(program.get_program()).args(program.get_args());
        entered.envs(
            program
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        );
        entered.stdin(std::process::Stdio::null()).kill_on_drop(true);
        entered
    }
}

#[tokio::test]
async fn survivor_whose_disk_is_70_percent_full_is_recovered_by_the_printed_commands() {
    let mut cluster = without_backup().await;
    let mount = cluster.dir.path().join("small");
    if !can_mount(&mount).await {
        return;
    }
    // The member's log takes 128 MiB. A file stands in for a large store, which would take long to fill.
    let disk = SmallDisk::mount(&mount, 240).await;
    cluster.members[0].data_dir = mount.join("data");
    let serve = cluster.members[0].command(&[]);
    cluster.members[0].start_as(disk.enter(&serve));
    cluster.members[1..].iter_mut().for_each(Member::start);
    cluster.members[0].client().put("key", "only here").await.unwrap();
    kill(&mut cluster.members[1..]).await;
    lose_disks(&cluster.members[1..]);
    restart(&mut cluster.members[1..]).await;
    let space = rustix::fs::statvfs(&disk.outside).unwrap();
    let filler_bytes = space.f_bavail.saturating_sub(space.f_blocks * 30 / 100) * space.f_frsize;
    std::fs::write(
        disk.outside.join("data/store/filler"),
        vec![0; filler_bytes as usize],
    )
    .unwrap();

    eventually("the survivor is named", PATIENCE, async || {
        let refused = Ran::of(recover(&cluster.members[1], "--yes")).await;
        refused.stderr.contains("on the machine of n0").then_some(())
    })
    .await;
    let refused = Ran::of(disk.enter(&recover(&cluster.members[0], "--yes"))).await;
    refused.failed(
        1,
        &[
            "n0 needs ",
            "stop n0",
            "the machine of n1",
            "start n0 with an empty",
        ],
    );
    assert!(!has_stage(&disk.outside.join("data")));

    cluster.members[0].kill().await;
    let file = cluster.dir.path().join("saved");
    let saved = Ran::of(disk.enter(&advised_save(&refused, &file))).await;
    assert_eq!(saved.code, Some(0), "{saved:?}");
    let words = advised(&refused, "recover", &file) + " --yes";
    recovers(&cluster.members[1], &words, &["serves with n1, n2"]).await;
    std::fs::remove_dir_all(disk.outside.join("data")).unwrap();
    cluster.members[0].start_as(disk.enter(&serve));
    all_have(&cluster, "only here").await;
}

#[tokio::test]
async fn survivor_with_a_damaged_log_is_recovered_by_the_printed_commands() {
    let mut cluster = members(1, Formation::InitialCluster).await;
    let file = cluster.dir.path().join("saved");
    let member = &mut cluster.members[0];
    member
        .settings
        .retain(|setting| !setting.starts_with("--backup-to"));
    member.start();
    member.client().put("key", "flushed").await.unwrap();
    done(member, "defrag").await;
    member.kill().await;
    for entry in member.data_dir.join("log").read_dir().unwrap() {
        let segment = std::fs::File::options()
            .write(true)
            .open(entry.unwrap().path())
            .unwrap();
        segment.write_all_at(&[0xff; 8192], 0).unwrap();
    }

    let refused = refuses(member, "--yes", "--store-only").await;
    let saved = Ran::of(advised_save(&refused, &file)).await;
    assert_eq!(saved.code, Some(0), "{saved:?}");
    recovers(
        member,
        &(advised(&refused, "recover", &file) + " --yes"),
        &["is in place"],
    )
    .await;
    member.start();
    has(member, "flushed").await;
}

#[tokio::test]
async fn serving_member_removes_the_stage_of_a_killed_command() {
    let cluster = running(1, Formation::InitialCluster).await;
    let host = &cluster.members[0];
    let terminal = asking(host, "--at 2").await;
    assert!(has_stage(&host.data_dir));
    drop(terminal);
    eventually("the stage is removed", PATIENCE, async || {
        (!has_stage(&host.data_dir)).then_some(())
    })
    .await;
    host.wait_for_log("an interrupted recovery has left").await;
}
