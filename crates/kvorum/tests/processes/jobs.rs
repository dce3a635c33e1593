//! The supervisor of `lock` and `exec --watch`, with shell scripts as jobs.
//!
//! All processes of a job inherit one `flock`. So the kernel, and not the code under test, says whether any of them is left.

mod faults;
mod seeded;
mod surroundings;

use std::fs::{self, File};

use kvorum_client::Client;
use tempfile::TempDir;
use tokio::process::Command;

use crate::cluster::{Cluster, PATIENCE};
use crate::program::{Ran, binary, clean, eventually};
use crate::terminal::Terminal;

/// The first lines of each job.
const PROLOGUE: &str = "exec 9>flock; flock -n 9 || echo >overlap; echo $PPID >keeper";

/// The working directory of a job. Its processes report their progress as lines in files.
struct Stage {
    directory: TempDir,
    endpoint: String,
    client: Client,
}

impl Stage {
    async fn new(cluster: &Cluster, job: &str) -> Stage {
        let stage = Stage {
            directory: tempfile::tempdir().unwrap(),
            endpoint: cluster.members[0].client.clone(),
            client: cluster.members[0].client(),
        };
        stage.write("job", &format!("{PROLOGUE}\n{job}\n"));
        stage.client.put("app/generation", "1").await.unwrap();
        stage
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.directory.path().join(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).unwrap_or_default()
    }

    async fn wait_for_lines(&self, name: &str, count: usize) {
        until(name, || self.read(name).lines().count() >= count).await;
    }

    /// A shell command, in which `$KV` is the binary.
    fn command(&self, line: &str) -> Command {
        // The tests themselves may run under `nohup`, or in the background.
        let mut command = Command::new("env");
        command.args(["--default-signal", "bash", "-c", &format!("ulimit -c 0; {line}")]);
        clean(&mut command);
        command
            .env("KV", binary().canonicalize().unwrap())
            .env("KVORUM_ENDPOINTS", &self.endpoint);
        command.current_dir(self.directory.path()).kill_on_drop(true);
        command
    }

    /// Runs the job in a new session, which the terminal controls only if `has_terminal`. The file `kvorum` has the ID.
    fn start(&self, supervisor: &str, has_terminal: bool) -> Terminal {
        let session = if has_terminal { "--ctty" } else { "</dev/null" };
        Terminal::start(self.command(&format!(
            "echo $$ >kvorum; exec setsid {session} {supervisor} -- sh job"
        )))
    }

    /// Signals the process whose ID is in the file `name`.
    async fn signal(&self, name: &str, signal: &str) {
        let ran = Ran::of(self.command(&format!("kill -{signal} $(<{name})"))).await;
        assert_eq!(ran.code, Some(0), "{ran:?}");
    }

    /// The same for a process that may have exited, as a holder with a short TTL does on a busy machine.
    async fn try_signal(&self, name: &str, signal: &str) {
        Ran::of(self.command(&format!("kill -{signal} $(<{name})"))).await;
    }

    fn is_suspended(&self, name: &str) -> bool {
        let status = fs::read_to_string(format!("/proc/{}/status", self.read(name).trim()));
        status.unwrap().contains("State:\tT")
    }

    fn has_processes(&self) -> bool {
        let file = File::open(self.directory.path().join("flock")).unwrap();
        // Closing would not unlock the file while another test is forking.
        file.try_lock().map(|()| file.unlock().unwrap()).is_err()
    }

    async fn contenders(&self) -> usize {
        self.client.get_prefix("l/").await.unwrap().len()
    }
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    eventually(what, PATIENCE, async || condition().then_some(())).await;
}

const LOCK: &str = r#""$KV" lock l --ttl 10m"#;
const EXEC: &str = r#""$KV" exec --prefix app/ --watch"#;

#[tokio::test]
async fn jobs_end_as_users_expect() {
    let cluster = Cluster::start(1, &[]).await;
    shutdown_of_a_child_gets_its_time(&cluster).await;
    daemon_outlives_a_job_that_exits_by_itself(&cluster).await;
    other_children_of_kvorum_are_spared_and_reaped(&cluster).await;
    short_lived_processes_are_awaited_without_the_keeper(&cluster).await;
    nohup_protects_the_job(&cluster).await;
    interactive_job_gets_input_and_job_control(&cluster).await;
    job_keeps_the_huge_pages_of_its_caller(&cluster).await;
}

async fn job_keeps_the_huge_pages_of_its_caller(cluster: &Cluster) {
    let stage = Stage::new(cluster, "grep THP_enabled /proc/self/status").await;
    let direct = Ran::of(stage.command("sh job")).await;
    for supervisor in [LOCK, r#""$KV" exec --prefix app/"#] {
        let supervised = Ran::of(stage.command(&format!("{supervisor} -- sh job"))).await;
        assert_eq!(supervised.stdout, direct.stdout, "{supervised:?}");
    }
}

async fn shutdown_of_a_child_gets_its_time(cluster: &Cluster) {
    let etcdctl = r#""$KV" etcdctl --endpoints $KVORUM_ENDPOINTS lock l --ttl 600"#;
    for supervisor in [LOCK, etcdctl, EXEC] {
        let stage = Stage::new(cluster, "mkfifo gate; sh server; exit").await;
        let server = "trap 'echo >>stopping; cat gate >done; exit' TERM; sh -c 'echo >ready; exec sleep 300'";
        stage.write("server", server);
        let holder = stage.start(supervisor, false);
        stage.wait_for_lines("ready", 1).await;
        stage.signal("kvorum", "TERM").await;
        stage.wait_for_lines("stopping", 1).await;
        assert_eq!(stage.contenders().await, usize::from(supervisor != EXEC));

        Ran::of(stage.command("echo saved >gate")).await;
        holder.end().await;
        assert_eq!(stage.read("done"), "saved\n");
        assert_eq!(stage.read("stopping"), "\n", "the signal arrives once");
        assert!(!stage.has_processes());
    }
}

async fn daemon_outlives_a_job_that_exits_by_itself(cluster: &Cluster) {
    for supervisor in [LOCK, EXEC] {
        let stage = Stage::new(cluster, "sleep 300 & echo $! >daemon; exit 7").await;
        assert_eq!(stage.start(supervisor, false).end().await.0, Some(7));
        assert!(stage.has_processes());
        stage.signal("daemon", "KILL").await;
    }
}

async fn other_children_of_kvorum_are_spared_and_reaped(cluster: &Cluster) {
    for supervisor in [LOCK, EXEC] {
        let stage = Stage::new(cluster, "echo >ready; exec sleep 300").await;
        let sidecars = "for name in early late; do sleep 300 & echo $! >$name; done";
        let holder = Terminal::start(stage.command(&format!("{sidecars}; exec {supervisor} -- sh job")));
        stage.wait_for_lines("ready", 1).await;
        stage.signal("early", "KILL").await;
        let entry = format!("/proc/{}", stage.read("early").trim());
        until("no zombie", || fs::metadata(&entry).is_err()).await;

        stage.signal("keeper", "KILL").await;
        assert_eq!(holder.end().await.0, Some(1));
        assert!(!stage.has_processes());
        stage.signal("late", "KILL").await;
    }
}

async fn short_lived_processes_are_awaited_without_the_keeper(cluster: &Cluster) {
    let job = "trap 'sh relay 300 & exit' TERM; sh -c 'echo >ready; exec sleep 300'";
    let stage = Stage::new(cluster, job).await;
    stage.write(
        "relay",
        "if [ $1 -gt 0 ]; then sh relay $(($1 - 1)) & else echo >done; fi",
    );
    let holder = stage.start(&format!("{LOCK} --stop-timeout 10m"), false);
    stage.wait_for_lines("ready", 1).await;
    stage.signal("keeper", "KILL").await;
    holder.end().await;
    assert_eq!(stage.read("done"), "\n");
}

async fn nohup_protects_the_job(cluster: &Cluster) {
    let stage = Stage::new(cluster, "kill -HUP $(cat kvorum) $PPID $$; exit 7").await;
    assert_eq!(
        stage.start(&format!("nohup {LOCK}"), false).end().await.0,
        Some(7)
    );
}

async fn interactive_job_gets_input_and_job_control(cluster: &Cluster) {
    // The job polls its input, because a shell may postpone a trap until the end of a read.
    let prompt = r#"
        trap 'echo >>interrupts' INT
        trap 'echo >>pings' USR1
        read -r _ _ _ kvorum _ </proc/$PPID/stat; echo $kvorum >kvorum; echo $$ >first
        until read -t 0; do sleep 0.05; done
        read -r line; echo "got $line"
    "#;
    for supervisor in [LOCK, EXEC] {
        let stage = Stage::new(cluster, prompt).await;
        let mut shell =
            Terminal::start(stage.command("HISTFILE= exec setsid --ctty bash --norc --noediting -i"));
        shell.type_in(&format!("{supervisor} -- bash job | (trap '' INT; exec cat)\n"));
        stage.wait_for_lines("first", 1).await;
        stage.signal("kvorum", "USR1").await;
        stage.wait_for_lines("pings", 1).await;

        shell.type_in("\x03");
        stage.wait_for_lines("interrupts", 1).await;
        shell.type_in("\x1a");
        shell.wait_for("Stopped").await;
        until("the job is suspended", || stage.is_suspended("first")).await;
        shell.type_in("fg; exit\n");
        until("the job continues", || !stage.is_suspended("first")).await;
        shell.type_in("hello\n");
        let (_, screen) = shell.end().await;
        assert!(screen.contains("got hello"), "{screen}");
        assert_eq!(stage.read("interrupts"), "\n", "Ctrl-C arrives once");
    }
}
