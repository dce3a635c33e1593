//! Random process trees meet each way in which a job can end. `KVORUM_TEST_SEED` is the seed of the first round.
//!
//! While a lease is valid, the next job never finds a process of its holder's job. A job that kvorum stops leaves none.

use kvorum_testkit::{Random, scaled};

use super::surroundings::Surroundings;
use super::{EXEC, LOCK, Stage, until};
use crate::cluster::{Cluster, PATIENCE};
use crate::program::eventually;
use crate::terminal::Terminal;

/// Signals that end the job while kvorum lives.
const FORWARDED: &str =
    "HUP INT QUIT TRAP ABRT USR1 USR2 ALRM TERM STKFLT XCPU XFSZ VTALRM PROF IO PWR RTMIN RTMAX";
/// Signals that end nothing. Rust's handler of stack overflows swallows one SIGSEGV or SIGBUS.
const HARMLESS: &str = "PIPE CHLD CONT STOP TSTP TTIN TTOU URG WINCH SEGV BUS";
/// Signals that end kvorum itself.
const FATAL: &str = "KILL ILL FPE SYS";
/// The endings in which kvorum or its keeper stops the whole job, whatever the first process is.
const STOPS: [Ending; 7] = [
    Ending::Forwarded("TERM"),
    Ending::TermAfter("STOP"),
    Ending::Fatal("KILL"),
    Ending::KeeperKilled,
    Ending::KeyDeleted,
    Ending::LeaseRevoked,
    Ending::Restart,
];
/// Whether a wrapper notices what happens to its child is a race, so one job would not be enough.
const BUSY_JOBS: usize = 16;

#[derive(Clone, Copy, Debug)]
enum Ending {
    Forwarded(&'static str),
    TermAfter(&'static str),
    Fatal(&'static str),
    Key(&'static str),
    KeeperKilled,
    FirstKilled,
    KeyDeleted,
    LeaseRevoked,
    Restart,
}

fn endings() -> Vec<Ending> {
    use Ending::*;
    let mut all = [
        Key("\x03"),
        Key("\x1c"),
        KeeperKilled,
        FirstKilled,
        KeyDeleted,
        LeaseRevoked,
        Restart,
    ]
    .repeat(2);
    all.extend(FORWARDED.split(' ').map(Forwarded));
    all.extend(HARMLESS.split(' ').map(TermAfter));
    all.extend(FATAL.split(' ').map(Fatal));
    all
}

/// Writes the scripts `0`, `1`, …, each of which starts some later ones. Returns their number.
fn write_tree(stage: &Stage, random: &mut Random) -> usize {
    const LAUNCHES: [&str; 6] = [
        "sh CHILD &",
        "(sh CHILD &)",
        "(setsid env -i /bin/sh CHILD &)",
        "timeout 300 sh CHILD &",
        "sh CHILD | cat &",
        "nohup sh CHILD >/dev/null 2>&1 &",
    ];
    const LIVES: [&str; 6] = [
        "READY; exec sleep 300",
        "READY; kill -STOP $$",
        "trap 'sleep 0.1; exit' TERM; READY; sleep 300",
        "trap 'setsid sleep 300 & exit' TERM; READY; sleep 300",
        "trap '' TERM HUP; READY; sleep 300",
        "READY; for i in $(seq 1000); do (sleep 0.2 &); sleep 0.05; done",
    ];
    let mut scripts = vec![String::new(); random.between(2, 6) as usize];
    for child in 1..scripts.len() {
        let launch = random.pick(&LAUNCHES).replace("CHILD", &child.to_string());
        scripts[random.below(child as u64) as usize] += &format!("{launch}\n");
    }
    for (number, launches) in scripts.iter().enumerate() {
        // The first process must die of each signal.
        let life = if number == 0 {
            LIVES[0]
        } else {
            *random.pick(&LIVES)
        };
        let life = life.replace("READY", "echo >>ready");
        stage.write(&number.to_string(), &format!("{launches}{life}\n"));
    }
    scripts.len()
}

#[tokio::test]
async fn jobs_never_overlap_and_leave_no_process() {
    rounds(Surroundings::Plain, &endings()).await;
}

#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn jobs_under_runuser_end() {
    rounds(Surroundings::Wrapper("runuser -u nobody --"), &STOPS).await;
}

#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn jobs_under_sudo_end() {
    rounds(Surroundings::Wrapper("sudo -n -u nobody"), &STOPS).await;
}

#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn jobs_that_hidepid_hides_end() {
    rounds(Surroundings::Hidden("sleep"), &STOPS).await;
    rounds(Surroundings::Hidden("sleep sh"), &STOPS).await;
}

async fn rounds(surroundings: Surroundings, endings: &[Ending]) {
    if !surroundings.are_available() {
        return kvorum_testkit::skip(&format!("{surroundings:?} needs root, and its programs"));
    }
    let cluster = Cluster::start(1, &[]).await;
    let first = std::env::var("KVORUM_TEST_SEED").map_or(0, |text| text.parse().unwrap());
    for seed in first..first + scaled(endings.len() as u64) {
        round(
            &cluster,
            surroundings,
            seed,
            endings[seed as usize % endings.len()],
        )
        .await;
    }
    sigterm_alone_ends_busy_jobs(&cluster, surroundings).await;
}

/// In the rounds, SIGKILL would conceal a process that has missed SIGTERM, or that stays suspended.
async fn sigterm_alone_ends_busy_jobs(cluster: &Cluster, surroundings: Surroundings) {
    let mut jobs = Vec::new();
    for number in 0..BUSY_JOBS {
        let stage = surroundings.stage(cluster).await;
        stage.write("0", "echo >ready; while [ -e ready ]; do :; done");
        let supervisor = surroundings.around(&stage, &format!(r#""$KV" lock busy{number} --ttl 10m"#));
        let holder = stage.start(&supervisor, number % 2 == 1);
        stage.wait_for_lines("ready", 1).await;
        stage.signal("kvorum", "TERM").await;
        jobs.push((stage, holder));
    }
    for (stage, holder) in jobs {
        let (_, screen) = holder.end().await;
        assert!(!stage.has_processes(), "a process is left: {screen}");
    }
}

async fn round(cluster: &Cluster, surroundings: Surroundings, seed: u64, ending: Ending) {
    let mut random = Random::new(seed);
    let has_terminal = random.one_in(2) || matches!(ending, Ending::Key(_));
    let loses_lock = matches!(ending, Ending::KeyDeleted | Ending::LeaseRevoked);
    let is_lock = loses_lock || !(matches!(ending, Ending::Restart) || random.one_in(4));
    let supervisor = if is_lock { LOCK } else { EXEC };
    eprintln!(
        "KVORUM_TEST_SEED={seed}: {surroundings:?}, {ending:?}, {supervisor}, terminal: {has_terminal}"
    );

    let stage = surroundings.stage(cluster).await;
    let size = write_tree(&stage, &mut random);
    let supervisor = surroundings.around(&stage, supervisor);
    let mut holder = stage.start(&format!("{supervisor} --stop-timeout 200ms"), has_terminal);
    stage.wait_for_lines("ready", size).await;
    // The shell of the first process may still handle signals in its own way.
    let name = format!("/proc/{}/comm", stage.read("first").trim());
    until("the first process sleeps", || {
        std::fs::read(&name).unwrap() == b"sleep\n"
    })
    .await;
    let held = stage.client.get_prefix("l/").await.unwrap();

    let mut successor = None;
    if is_lock && !loses_lock {
        successor = Some(Terminal::start(
            stage.command(&format!("exec {LOCK} -- flock -n flock true")),
        ));
        eventually("the successor waits", PATIENCE, async || {
            (stage.contenders().await == 2).then_some(())
        })
        .await;
    }

    match ending {
        Ending::Forwarded(signal) => stage.signal("kvorum", signal).await,
        Ending::TermAfter(signal) => {
            for signal in [signal, "CONT", "TERM"] {
                stage.signal("kvorum", signal).await;
            }
        }
        Ending::Fatal(signal) => {
            stage.signal("kvorum", signal).await;
            until("the keeper stops the job", || !stage.has_processes()).await;
            if is_lock {
                stage.client.lease_revoke(held[0].lease).await.unwrap();
            }
        }
        Ending::Key(key) => holder.type_in(key),
        Ending::KeeperKilled => stage.signal("keeper", "KILL").await,
        Ending::FirstKilled => stage.signal("first", "KILL").await,
        Ending::KeyDeleted => {
            stage.client.unlock(held[0].key.clone()).await.unwrap();
        }
        Ending::LeaseRevoked => {
            stage.client.lease_revoke(held[0].lease).await.unwrap();
        }
        Ending::Restart => {
            stage.client.put("app/generation", "2").await.unwrap();
            stage.wait_for_lines("ready", 2 * size).await;
            assert_eq!(stage.read("overlap"), "", "the new job found the old one");
            stage.signal("kvorum", "TERM").await;
        }
    }

    let (code, screen) = holder.end().await;
    assert_eq!(code.is_none(), matches!(ending, Ending::Fatal(_)), "{screen}");
    assert_eq!(screen.contains("lock lost"), loses_lock, "{screen}");
    if let Some(successor) = successor {
        let (code, screen) = successor.end().await;
        assert_eq!(code, Some(0), "the next job found the old one: {screen}");
    }
    assert!(!stage.has_processes(), "a process is left: {screen}");
}
