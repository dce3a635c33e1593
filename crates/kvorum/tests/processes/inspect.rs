//! The commands that look into a cluster and undo mistakes. The checks of a test share one member, each with its own prefix.

mod access;
mod editing;
mod exec;
mod folders;
mod git;
mod grammar;
mod input;
mod looking;
mod objects;
mod targets;
mod terminal;
mod undo;
mod upgrade;

use std::process::Stdio;

use kvorum_client::Client;
use kvorum_client::proto::etcd::request_op::Request;
use kvorum_client::proto::etcd::{PutRequest, RequestOp, TxnRequest};
use serde_json::Value;
use tokio::process::Command;

use crate::cluster::Cluster;
use crate::program::{Ran, binary, clean, free_port};

/// A member, and a shell in which `kvorum` reaches it.
pub struct Shell {
    pub cluster: Cluster,
    pub client: Client,
}

impl Shell {
    pub async fn start(settings: &[&str]) -> Shell {
        let mut cluster = Cluster::start(1, settings).await;
        cluster.wait_for_setup().await;
        let client = cluster.members[0].client();
        Shell { cluster, client }
    }

    pub fn endpoint(&self) -> &str {
        &self.cluster.members[0].client
    }

    /// A line that begins with `kvorum`, as a real shell reads it: suggested commands must survive that.
    pub fn command(&self, line: &str) -> Command {
        let arguments = line.strip_prefix("kvorum ").expect("the line runs kvorum");
        let mut command = Command::new("sh");
        command
            .arg("-c")
            .arg(format!("exec \"$0\" {arguments}"))
            .arg(binary());
        clean(&mut command);
        command
            .env("KVORUM_ENDPOINTS", self.endpoint())
            .env("TZ", "IST-5:30");
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    pub async fn try_run(&self, line: &str) -> Ran {
        Ran::of(self.command(line)).await
    }

    pub async fn run(&self, line: &str) -> String {
        let ran = self.try_run(line).await;
        assert_eq!(ran.code, Some(0), "{line}: {ran:?}");
        ran.stdout
    }

    pub async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} -o json")).await).unwrap()
    }

    /// Runs a line with `input` in a file as its standard input.
    pub async fn try_run_with_input(&self, line: &str, input: &str) -> Ran {
        let path = self.cluster.dir.path().join("input");
        std::fs::write(&path, input).unwrap();
        self.try_run(&format!("{line} < {}", path.display())).await
    }

    /// The values below a prefix in the order of their keys, with spaces between them.
    pub async fn values(&self, prefix: &str) -> String {
        let records = self.client.get_prefix(prefix).await.unwrap();
        let values: Vec<_> = records
            .iter()
            .map(|record| String::from_utf8_lossy(&record.value))
            .collect();
        values.join(" ")
    }

    /// Writes the keys, many in each revision. Returns the last revision.
    pub async fn fill(&self, keys: impl IntoIterator<Item = impl AsRef<[u8]>>, value: &str) -> i64 {
        let put = |key: &[u8]| RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key: key.to_vec().into(),
                value: value.to_owned().into(),
                ..Default::default()
            })),
        };
        let puts: Vec<RequestOp> = keys.into_iter().map(|key| put(key.as_ref())).collect();
        let mut revision = 0;
        for chunk in puts.chunks(128) {
            let request = TxnRequest {
                success: chunk.to_vec(),
                ..Default::default()
            };
            revision = self.client.txn(request).await.unwrap().header.unwrap().revision;
        }
        revision
    }
}

/// The command that a text suggests at the end of a line.
#[track_caller]
fn suggested(text: &str) -> &str {
    let lines = text.lines().filter(|line| !line.starts_with("error: "));
    let found = lines
        .filter_map(|line| Some(line[line.find(" kvorum ")?..].trim()))
        .next_back();
    found.unwrap_or_else(|| panic!("no command is suggested: {text}"))
}

/// The text with one space between words, so that tests do not depend on the width of columns.
fn squeezed(text: &str) -> String {
    let lines = text
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    lines.map(|line| line + "\n").collect()
}

#[tokio::test]
async fn commands_show_what_is_in_the_store() {
    let shell = Shell::start(&[]).await;
    looking::folders_have_counts(&shell).await;
    looking::du_counts_live_keys_and_history(&shell).await;
    looking::a_search_goes_on_at_its_revision(&shell).await;
    looking::an_interrupted_search_goes_on(&shell).await;
    looking::top_names_the_busiest_key(&shell).await;
    terminal::odd_keys_stay_text_and_can_be_typed(&shell).await;
    looking::revisions_have_times(&shell).await;
    objects::objects_are_readable_and_only_get_shows_a_secret(&shell).await;
}

#[tokio::test]
async fn mistakes_are_undone() {
    let shell = Shell::start(&[]).await;
    undo::nothing_is_written_without_consent(&shell).await;
    undo::conflicts_are_named_and_need_force(&shell).await;
    undo::until_ends_the_mistake(&shell).await;
    undo::keys_of_ended_leases_are_named(&shell).await;
    undo::an_interrupted_undo_is_finished(&shell).await;
    terminal::deleting_a_prefix_asks_and_offers_the_way_back(&shell).await;
    terminal::undo_keeps_what_changes_during_the_question(&shell).await;
}

#[tokio::test]
async fn a_write_beyond_the_quota_names_the_largest_prefixes() {
    let shell = Shell::start(&["--quota-bytes", "256KiB"]).await;
    shell.fill(["/data/small/k"], "v").await;
    let mut random = fastrand::Rng::with_seed(1);
    for n in 0..1000 {
        let value: Vec<u8> = (0..10_000).map(|_| random.u8(..)).collect();
        if shell.client.put(format!("/data/large/{n}"), value).await.is_err() {
            break;
        }
    }
    let refused = shell
        .try_run(&format!("kvorum put k {}", "v".repeat(20_000)))
        .await;
    let etcd = "etcdserver: mvcc: database space exceeded";
    refused.failed(
        1,
        &[
            etcd,
            "prefixes: /data/large/ (",
            "/data/small/ (14B)",
            "kvorum compact",
        ],
    );

    let doctor = shell.try_run("kvorum doctor -o json").await;
    let report: Value = serde_json::from_str(&doctor.stdout).unwrap();
    assert_eq!((doctor.code, &report["healthy"]), (Some(1), &false.into()));
    let findings = report["findings"].as_array().unwrap();
    let text = shell.try_run("kvorum doctor").await.stdout;
    assert!(text.contains(findings[0]["advice"].as_str().unwrap()), "{text}");
    let codes: Vec<&str> = findings
        .iter()
        .map(|found| found["code"].as_str().unwrap())
        .collect();
    // A busy machine may become slow meanwhile.
    let ignoring = shell
        .run(&format!(
            "kvorum doctor --ignore slow-disk,slow-member,{}",
            codes.join(",")
        ))
        .await;
    assert!(
        ignoring.contains("No problems found; ")
            && ignoring.contains("Checked: ")
            && ignoring.contains("Set --backup-to"),
        "{ignoring}"
    );

    let nobody = format!("127.0.0.1:{}", free_port());
    let lost = shell
        .try_run(&format!("kvorum doctor --timeout 200ms --endpoints {nobody}"))
        .await;
    lost.failed(5, &["no member could check"]);
    assert!(
        lost.stdout.contains(&format!("{nobody} accepts no connections")),
        "{lost:?}"
    );
}
