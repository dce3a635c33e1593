//! Members that announce themselves: a cluster grows from one member by registrations, sent to any member; one that
//! lost its directory comes back by registering again.

use kvorum_client::proto::v1::{JoinRequest, JoinResponse, Suffrage};
use kvorum_client::{Code, Error};
use tempfile::TempDir;

use crate::cluster::{Cluster, Member, PATIENCE, turn};
use crate::forbidding::ForbiddingServer;
use crate::http::request;
use crate::program::{Ran, eventually, free_port, run, try_run};

const SETTINGS: [&str; 3] = ["--open-join", "--service-max-map-size", "20"];

/// A cluster that begins with one member.
struct Growing {
    members: Vec<Member>,
    dir: TempDir,
}

impl Growing {
    async fn begin() -> Growing {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut first = Member::new("node1", dir.path(), &SETTINGS);
        first.start();
        first.wait_for_status().await;
        let members = vec![first];
        Growing { members, dir }
    }

    /// Registers the member that comes next at `at`, starts it, and waits until it votes.
    async fn grow(&mut self, at: usize) {
        let name = format!("node{}", self.members.len() + 1);
        let member = Member::new(&name, self.dir.path(), &SETTINGS);
        let body = format!(r#"{{"follower_id":"{name}","follower_addr":"{}"}}"#, member.peer);
        for _ in 0..2 {
            let answer = request(
                "POST",
                &self.members[at].client,
                "/register-follower",
                body.as_bytes(),
            )
            .await;
            assert_eq!(answer.unwrap(), (200, "registered".to_owned()));
        }
        let joined = join(&self.members[at], &member, &[]).await.unwrap();
        self.members.push(member);
        let last = self.members.len() - 1;
        self.start_joined(last, &joined).await;
    }

    /// Starts a member with what the cluster told it, and waits until it votes under the ID that it was given.
    async fn start_joined(&mut self, at: usize, joined: &JoinResponse) {
        let list: Vec<String> = joined
            .members
            .iter()
            .map(|member| format!("{}={}", member.name, member.peer_addresses[0]))
            .collect();
        let member = &mut self.members[at];
        let command = member.command(&["--join", "--initial-cluster", &list.join(",")]);
        member.start_as(command);
        let status = eventually("the newcomer votes", PATIENCE, async || {
            member.is_running();
            let status = member.status().await?;
            (status.suffrage() == Suffrage::Voter).then_some(status)
        })
        .await;
        assert_eq!(status.member_id, joined.member.as_ref().unwrap().id);
        assert_eq!(status.cluster_uuid, joined.cluster_uuid);
    }

    async fn leader(&self) -> usize {
        eventually("there is a leader", PATIENCE, async || {
            for member in &self.members {
                if let Some(status) = member.status().await
                    && status.majority_contact
                    && status.leader_id != 0
                {
                    for (at, other) in self.members.iter().enumerate() {
                        let other = other.status().await;
                        if other.is_some_and(|other| other.member_id == status.leader_id) {
                            return Some(at);
                        }
                    }
                }
            }
            None
        })
        .await
    }
}

/// `kvorum.v1.Kvorum/Join` at one member for another.
async fn join(at: &Member, newcomer: &Member, incarnation: &[u8]) -> Result<JoinResponse, Error> {
    let request = JoinRequest {
        name: newcomer.name.clone(),
        peer_addresses: vec![newcomer.peer.clone()],
        incarnation: incarnation.to_vec().into(),
        token: String::new(),
    };
    at.client().join(request).await
}

#[tokio::test]
async fn a_cluster_grows_by_registrations_and_takes_a_lost_member_back() {
    let _turn = turn().await;
    let mut cluster = Growing::begin().await;
    cluster.grow(0).await;
    // At a follower as well: the leader hears of it.
    let follower = 1 - cluster.leader().await;
    cluster.grow(follower).await;
    exactly_the_limit_is_created(&cluster).await;

    // One loses its directory while it lives on in the cluster's memory: as long as it was heard of just now, its
    // name is not given away.
    let lost = (cluster.leader().await + 1) % 3;
    let asked = (lost + 1) % 3;
    let fresh = [7; 16];
    let refused = join(&cluster.members[asked], &cluster.members[lost], &fresh).await;
    let in_use =
        |error: &Error| matches!(error, Error::Rejected { code, .. } if *code == Code::AlreadyExists);
    assert!(refused.as_ref().is_err_and(in_use), "{refused:?}");
    let before = cluster.members[lost].client().status().await.unwrap();
    cluster.members[lost].kill().await;
    std::fs::remove_dir_all(&cluster.members[lost].data_dir).unwrap();
    let joined = eventually("it may come back", PATIENCE, async || {
        let answer = join(&cluster.members[asked], &cluster.members[lost], &fresh).await;
        answer.ok()
    })
    .await;
    assert_ne!(
        joined.member.as_ref().unwrap().id,
        before.member_id,
        "an ID is never used again"
    );
    assert_eq!(joined.members.len(), 3);
    // Announced again, it is the same one.
    let again = join(&cluster.members[asked], &cluster.members[lost], &fresh)
        .await
        .unwrap();
    assert_eq!(again.member.unwrap().id, joined.member.as_ref().unwrap().id);
    cluster.start_joined(lost, &joined).await;
    let keys = cluster.members[lost].local_records("race/").await.len();
    assert_eq!(keys, 20);
}

/// Many create keys at all members at once, where the number of keys is limited to 20: 20 win.
async fn exactly_the_limit_is_created(cluster: &Growing) {
    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..90 {
        let address = cluster.members[number % 3].client.clone();
        tasks.spawn(async move {
            // Each key is tried at two members: one of both finds it there, or there is no room.
            let body = format!(r#"{{"key":"race/{}","value":"{number}"}}"#, number / 2);
            let answer = request("POST", &address, "/key", body.as_bytes()).await.unwrap();
            let known = [
                (201, "key created successfully!"),
                (409, "key already exists\n"),
                (400, "max keys exceeded\n"),
            ];
            assert!(known.contains(&(answer.0, answer.1.as_str())), "{answer:?}");
            answer.0
        });
    }
    let statuses: Vec<u16> = tasks.join_all().await;
    assert_eq!(
        statuses.iter().filter(|status| **status == 201).count(),
        20,
        "{statuses:?}"
    );
    for member in &cluster.members {
        let (status, body) = request(
            "POST",
            &member.client,
            "/key",
            br#"{"key":"one-more","value":""}"#,
        )
        .await
        .unwrap();
        assert_eq!((status, body.as_str()), (400, "max keys exceeded\n"));
    }
}

/// Once, the first address that refused ended the newcomer's start, whoever listened there.
#[tokio::test]
async fn a_newcomer_joins_through_the_address_that_is_a_member() {
    let _turn = turn().await;
    let cluster = Growing::begin().await;
    let server = ForbiddingServer::start().await;
    let mut member = Member::new("node2", cluster.dir.path(), &SETTINGS);
    let through = format!("{},{}", server.address, cluster.members[0].client);
    member.start_as(member.command(&["--join-through", &through]));
    eventually("the newcomer votes", PATIENCE, async || {
        member.is_running();
        let status = member.status().await?;
        (status.suffrage() == Suffrage::Voter).then_some(())
    })
    .await;
    assert!(server.refusals() > 0);
}

/// Once, the command that the refusal named answered `member not found`. And the others looked for a newcomer only where
/// it had been announced: with a typo there it never had a leader, and no log said why.
#[tokio::test]
async fn a_newcomer_joins_after_the_advised_command_and_after_one_with_a_typo() {
    let _turn = turn().await;
    let cluster = Growing::begin().await;
    let first = &cluster.members[0];
    let mut list = format!("{}={}", first.name, first.peer);
    // They vote by then: without the one the other could not be added.
    let mut joined = Vec::new();
    for is_advised in [true, false] {
        let name = if is_advised { "node2" } else { "node3" };
        let mut member = Member::new(name, cluster.dir.path(), &[]);
        list.push_str(&format!(",{name}={}", member.peer));
        let join = ["--join", "--initial-cluster", &list];
        let advised = if is_advised {
            let why = member.kept_waiting(&join, &["no member named node2"]).await;
            let command = why.split('`').nth(1).unwrap().to_owned();
            command.strip_prefix("kvorum ").unwrap().to_owned()
        } else {
            format!("member add {name} --peer 127.0.0.1:{}", free_port())
        };
        let words = advised.split(' ').chain(["--endpoints", &first.client]);
        run(&words.collect::<Vec<_>>()).await;
        member.start_as(member.command(&join));
        eventually("the newcomer has a leader", PATIENCE, async || {
            member.is_running();
            let status = member.status().await?;
            (status.leader_id != 0).then_some(())
        })
        .await;
        joined.push(member);
    }
}

/// Administrators of a cluster with users had to know the name and address of each new member. A token lets a member in that
/// nobody knows, through a follower as well.
#[tokio::test]
async fn a_token_adds_one_member_to_a_cluster_with_users() {
    const ROOT: [&str; 2] = ["--user", "root:secret"];
    let mut cluster = Cluster::start(3, &["--bcrypt-cost", "4"]).await;
    let follower = (cluster.leader().await + 1) % 3;
    let through = cluster.members[follower].client.clone();
    let at = ["--endpoints", &through];
    for args in [
        &["user", "add", "root:secret"][..],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ] {
        run(&[args, &at].concat()).await;
    }
    let create = ["member", "token", "create"];
    let refused = try_run(&[&create[..], &at].concat()).await;
    refused.failed(1, &["authentication is enabled"]);
    // From the moment on at which all members have said that they run this version.
    let token = eventually("there is a token", PATIENCE, async || {
        let ran = try_run(&[&create[..], &at, &ROOT].concat()).await;
        (ran.code == Some(0)).then(|| ran.stdout.trim_end().to_owned())
    })
    .await;
    let [id, secret, uuid] = token.split('.').collect::<Vec<_>>()[..] else {
        panic!("the token is {token}")
    };

    let dir = cluster.dir.path().to_owned();
    let join = ["--join-through", &through];
    let stranger = Member::new("stranger", &dir, &[]);
    let zeros = "0".repeat(32);
    for (token, words) in [
        (format!("{id}.{zeros}.{uuid}"), "`kvorum member token create`"),
        (format!("{id}.{secret}.{zeros}"), "check --join-through"),
    ] {
        let refused = stranger
            .refused(&[&join[..], &["--join-token", &token]].concat())
            .await;
        refused.failed(1, &["cannot join the cluster", words]);
    }

    let file = dir.join("token");
    std::fs::write(&file, format!("{token}\n")).unwrap();
    let file = file.display().to_string();
    let mut member = Member::new("n4", &dir, &[]);
    member.start_as(member.command(&[&join[..], &["--join-token-file", &file]].concat()));
    let list = [&["member", "list", "--output", "json"][..], &at, &ROOT].concat();
    eventually("the new member votes", PATIENCE, async || {
        member.is_running();
        let listed: serde_json::Value = serde_json::from_str(&run(&list).await).unwrap();
        let mut members = listed["members"].as_array().unwrap().iter();
        let is_there = members.any(|member| member["name"] == "n4" && member["suffrage"] == "voter");
        is_there.then_some(())
    })
    .await;

    let mut second = stranger.command(&join);
    second.env("KVORUM_JOIN_TOKEN", &token);
    let refused = Ran::of(second).await;
    refused.failed(1, &["the join token was used", "`kvorum member token create`"]);
    let tokens = run(&[&["member", "token", "list"][..], &at, &ROOT].concat()).await;
    assert!(tokens.contains("n4") && !tokens.contains(secret), "{tokens}");
    for member in cluster.members.iter().chain([&member]) {
        let log = std::fs::read_to_string(&member.log).unwrap();
        assert!(!log.contains(secret), "{} has the secret in its log", member.name);
    }
}

#[tokio::test]
async fn initial_member_that_never_started_can_be_moved() {
    let (_turn, dir) = (
        turn().await,
        tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
    );
    let mut members =
        ["n1", "n2", "n3"].map(|name| Member::new(name, dir.path(), &crate::replacement::SETTINGS));
    let initial = members
        .each_ref()
        .map(|member| format!("{}={}", member.name, member.peer))
        .join(",");
    for member in &mut members[..2] {
        member.start_as(member.command(&["--initial-cluster", &initial]));
    }
    members[0].permit_bootstrap().await;
    for member in &mut members[..2] {
        member.wait_for_status().await;
    }
    members[0].client().put("key", "value").await.unwrap();
    let address = format!("127.0.0.1:{}", free_port());
    let endpoints = format!("--endpoints={}", members[0].client);
    run(&["member", "update", "n3", "--peer", &address, &endpoints]).await;
    assert!(run(&["member", "list", &endpoints]).await.contains(&address));
}
