//! Holders that cannot renew their leases: their jobs are dead before the next one starts. `KVORUM_TEST_SEED` is the seed of the
//! first round. In each round, all faults happen at once, each to the holder of another lock.

use std::time::Duration;

use futures_util::future::join_all;
use kvorum_testkit::{Random, scaled};
use rustix::process::Signal;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::Stage;
use crate::cluster::Cluster;
use crate::terminal::Terminal;

/// Jobs that would outlast their lease without SIGKILL.
const JOBS: [&str; 3] = [
    "trap 'echo >>terms' TERM; echo >ready; for i in $(seq 100); do sleep 3 & wait $!; done",
    "trap 'echo >>terms; setsid sleep 300' TERM; echo >ready; sleep 300 & wait",
    "(trap '' TERM; exec setsid sleep 300) & trap 'echo >>terms; exit' TERM; echo >ready; wait",
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Partition,
    /// The job is shutting down already, without a time limit.
    PartitionAfterSigterm,
    /// The holder's only endpoint, which may be the leader.
    MemberFrozen,
    KvorumKilled,
    KvorumFrozen,
    PartitionAndKeeperKilled,
}

/// A proxy whose connections fall silent when it is cut.
struct Cable {
    address: String,
    is_cut: watch::Sender<bool>,
}

impl Cable {
    async fn to(target: &str) -> Cable {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (is_cut, cuts) = watch::channel(false);
        let target = target.to_owned();
        tokio::spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let mut far = TcpStream::connect(&target).await.unwrap();
                let mut cuts = cuts.clone();
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        _ = cuts.wait_for(|is_cut| *is_cut) => {}
                        _ = copy_bidirectional(&mut near, &mut far) => return,
                    }
                    // The sockets stay open until the cable is dropped.
                    let _ = cuts.wait_for(|_| false).await;
                });
            }
        });
        Cable { address, is_cut }
    }

    fn cut(&self) {
        self.is_cut.send_replace(true);
    }
}

/// A holder, and the next one, which fails if it finds a process of the holder's job.
struct Contest {
    fault: Fault,
    stage: Stage,
    cable: Cable,
    holder: Terminal,
    successor: Terminal,
}

impl Contest {
    /// The first member serves the successor. The holder depends on the second only if the fault is to freeze that member.
    async fn start(cluster: &Cluster, seed: u64, fault: Fault) -> Contest {
        let mut random = Random::new(seed * 100 + fault as u64);
        let job = *random.pick(&JOBS);
        // The terminal hangs up when kvorum is killed, which would end the job by itself.
        let stage = Stage::new(cluster, &format!("trap '' HUP; {job}")).await;
        let member = usize::from(fault == Fault::MemberFrozen);
        let cable = Cable::to(&cluster.members[member].client).await;
        let lock = format!(r#""$KV" lock {fault:?}{seed}"#);
        let options = format!("--ttl {} --endpoints {}", random.between(5, 6), cable.address);
        let holder = stage.start(&format!("{lock} {options}"), random.one_in(2));
        stage.wait_for_lines("ready", 1).await;

        let successor =
            Terminal::start(stage.command(&format!("exec {lock} --ttl 10m -- flock -n flock true")));
        // The fault comes at a random time between two renewals.
        tokio::time::sleep(Duration::from_millis(random.below(700))).await;
        Contest {
            fault,
            stage,
            cable,
            holder,
            successor,
        }
    }

    async fn run(self) {
        let Contest {
            fault,
            stage,
            cable,
            holder,
            successor,
        } = self;
        match fault {
            Fault::Partition => cable.cut(),
            Fault::PartitionAfterSigterm => {
                stage.try_signal("kvorum", "TERM").await;
                cable.cut();
            }
            Fault::MemberFrozen => {}
            Fault::KvorumKilled => stage.try_signal("kvorum", "KILL").await,
            Fault::KvorumFrozen => stage.try_signal("kvorum", "STOP").await,
            Fault::PartitionAndKeeperKilled => {
                cable.cut();
                stage.try_signal("keeper", "KILL").await;
            }
        }

        let (code, screen) = successor.end().await;
        assert_eq!(
            code,
            Some(0),
            "{fault:?}: the next job found the old one: {screen}"
        );
        assert_eq!(
            stage.read("terms"),
            "\n",
            "{fault:?}: SIGTERM comes first, and once"
        );
        if fault == Fault::KvorumFrozen {
            stage.try_signal("kvorum", "CONT").await;
        }
        let (code, screen) = holder.end().await;
        if fault != Fault::KvorumKilled {
            assert!(
                code == Some(1) && screen.contains("the command was stopped"),
                "{fault:?}: {screen}"
            );
        }
    }
}

#[tokio::test]
async fn jobs_never_overlap_under_partitions_frozen_members_and_a_killed_or_frozen_kvorum() {
    let faults = [
        Fault::Partition,
        Fault::PartitionAfterSigterm,
        Fault::MemberFrozen,
        Fault::KvorumKilled,
        Fault::KvorumFrozen,
        Fault::PartitionAndKeeperKilled,
    ];
    let mut cluster = Cluster::start_with_short_timers(3, &[]).await;
    let first = std::env::var("KVORUM_TEST_SEED").map_or(0, |text| text.parse().unwrap());
    for seed in first..first + scaled(2) {
        // A new leader extends all leases, which would conceal a late stop. So only every second round freezes the leader.
        let freezes_leader = seed % 2 == 1;
        eprintln!("KVORUM_TEST_SEED={seed}: the leader is frozen: {freezes_leader}");
        let leader = cluster.leader().await;
        cluster.members.swap(leader, usize::from(freezes_leader));

        let contests = join_all(faults.map(|fault| Contest::start(&cluster, seed, fault))).await;
        cluster.members[1].signal(Signal::STOP);
        join_all(contests.into_iter().map(Contest::run)).await;
        cluster.members[1].signal(Signal::CONT);
    }
}

#[tokio::test]
async fn holder_without_a_job_exits_before_the_next_one_begins() {
    let cluster = Cluster::start(1, &[]).await;
    let check = async |name: &str, words: &str| {
        let stage = Stage::new(&cluster, "").await;
        let cable = Cable::to(&stage.endpoint).await;
        let line = format!(
            r#""$KV" {words} --ttl 5 --endpoints {} >held; echo $? >code"#,
            cable.address
        );
        let holder = Terminal::start(stage.command(&line));
        stage.wait_for_lines("held", 1).await;
        cable.cut();
        let lease = stage.client.lease_grant(600, 0).await.unwrap().id;
        stage.client.lock(name.to_owned(), lease).await.unwrap();
        assert_eq!(stage.read("code"), "1\n", "{words}");
        assert!(holder.end().await.1.contains("could not be renewed"));
    };
    tokio::join!(check("a", "lock a"), check("b", "elect b me"));
}

#[tokio::test]
async fn ttl_grows_to_fit_the_stop_timeout_unless_it_is_given() {
    let cluster = Cluster::start(1, &[]).await;
    for (options, ttl_s) in [
        ("", 30),
        ("--stop-timeout 1m", 80),
        ("--stop-timeout 1m --ttl 45", 45),
    ] {
        let stage = Stage::new(&cluster, "echo >ready; exec sleep 300").await;
        let holder = stage.start(&format!(r#""$KV" lock l {options}"#), false);
        stage.wait_for_lines("ready", 1).await;
        let lease = stage.client.get_prefix("l/").await.unwrap()[0].lease;
        let granted = stage.client.lease_time_to_live(lease, false).await.unwrap();
        assert_eq!(granted.granted_ttl, ttl_s, "{options}");
        stage.signal("kvorum", "TERM").await;
        holder.end().await;
    }
}
