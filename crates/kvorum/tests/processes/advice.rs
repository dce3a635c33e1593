//! What kvorum advises can be entered as it is printed: each command between backticks does what was promised.

use kvorum_client::proto::v1::Suffrage;
use tokio::process::Command;

use crate::cluster::{Cluster, Member, PATIENCE};
use crate::program::{Ran, command, eventually};

/// The first command that a text advises, as this test's shell would run it.
fn advised(text: &str, endpoints: &str) -> Command {
    let quoted = text.split('`').skip(1).step_by(2);
    let lines = text.lines().map(str::trim);
    let found = quoted.chain(lines).find_map(|text| text.strip_prefix("kvorum "));
    let words = found.unwrap_or_else(|| panic!("nothing is advised: {text}"));
    let mut command = command(shlex::split(words).unwrap());
    command.env("KVORUM_ENDPOINTS", endpoints);
    command
}

async fn run_advised(text: &str, endpoints: &str) -> Ran {
    let ran = Ran::of(advised(text, endpoints)).await;
    assert_eq!(ran.code, Some(0), "{text}: {ran:?}");
    ran
}

/// Starts the member by the command that announced it, on this machine, and waits until it votes.
async fn start_advised(member: &mut Member, announced: &Ran, endpoints: &str) {
    let mut start = advised(&announced.stderr, endpoints);
    start
        .env("KVORUM_DATA_DIR", &member.data_dir)
        .env("KVORUM_LISTEN_CLIENT", &member.client);
    member.start_as(start);
    eventually("the new member votes", PATIENCE, async || {
        member.is_running();
        let status = member.status().await?;
        (status.suffrage() == Suffrage::Voter).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_member_joins_and_comes_back_by_the_commands_that_refusals_name() {
    let cluster = Cluster::start(3, &[]).await;
    let endpoints = cluster.endpoints(0).join(",");
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut new = Member::new("n4", dir.path(), &[]);
    let members = cluster.members.iter().chain([&new]);
    let members: Vec<String> = members
        .map(|member| format!("{}={}", member.name, member.peer))
        .collect();
    let joins = ["--join", "--initial-cluster", &members.join(",")];

    let why = new.kept_waiting(&joins, &["announce it first"]).await;
    let announced = run_advised(&why, &endpoints).await;
    start_advised(&mut new, &announced, &endpoints).await;

    new.kill().await;
    std::fs::remove_dir_all(&new.data_dir).unwrap();
    let why = new.kept_waiting(&joins, &["member replace n4"]).await;
    let announced = run_advised(&why, &endpoints).await;
    start_advised(&mut new, &announced, &endpoints).await;
}

#[tokio::test]
async fn errors_of_commands_name_commands_that_help() {
    let cluster = Cluster::start(1, &[]).await;
    let endpoints = cluster.endpoints(0).join(",");
    let run = async |words: &str| {
        let mut command = command(words.split(' '));
        command.env("KVORUM_ENDPOINTS", &endpoints);
        Ran::of(command).await
    };
    let refused = run("put k v --lease 0000000000000777").await;
    refused.failed(1, &["lease not found"]);
    run_advised(refused.error(), &endpoints).await;

    let refused = run("auth enable").await;
    refused.failed(1, &["root user does not exist"]);
    // The password is asked for.
    let mut make = advised(refused.error(), &endpoints);
    let answer = cluster.members[0].data_dir.with_extension("answer");
    std::fs::write(&answer, "secret\n").unwrap();
    make.stdin(std::fs::File::open(&answer).unwrap());
    let made = Ran::of(make).await;
    assert_eq!(made.code, Some(0), "{made:?}");
    let enabled = run("auth enable").await;
    if enabled.code != Some(0) {
        run_advised(enabled.error(), &endpoints).await;
        assert_eq!(run("auth enable").await.code, Some(0));
    }
}
