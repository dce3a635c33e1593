//! Changes of members in etcd's past mean to kvorum what they meant to etcd.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_client::proto::etcd::{MemberAddRequest, MemberUpdateRequest};
use kvorum_client::{Client, Error};

use super::{Etcd, Kvorum, client_as, id, is_fenced, leader, member_command, planned, start, started, term};
use crate::cluster::{Member, PATIENCE};
use crate::program::{Ran, eventually, free_port};

/// How long to wait for a change that no majority can commit.
const PENDING: Duration = Duration::from_millis(150);

/// The peer URLs of each learner, by ID.
pub type Learners = BTreeMap<u64, Vec<String>>;

fn url() -> String {
    format!("http://127.0.0.1:{}", free_port())
}

async fn add_learner(client: &Client, url: &str) -> Result<u64, Error> {
    let request = MemberAddRequest {
        peer_ur_ls: vec![url.to_owned()],
        is_learner: true,
    };
    Ok(client.etcd_member_add(request).await?.member.unwrap().id)
}

async fn update(client: &Client, id: u64, urls: &[String]) {
    let request = MemberUpdateRequest {
        id,
        peer_ur_ls: urls.to_vec(),
    };
    client.etcd_member_update(request).await.unwrap();
    settle(client).await;
}

/// etcd answers a change before its Raft accepts the next one.
async fn settle(client: &Client) {
    client.put("app/settled", "").await.unwrap();
}

pub async fn learners(client: &Client) -> Learners {
    let all = client.etcd_member_list(true).await.unwrap().members.into_iter();
    all.filter(|member| member.is_learner)
        .map(|member| (member.id, member.peer_ur_ls))
        .collect()
}

/// Asks the leader for changes, of which it refuses some. No learner ever starts.
pub async fn change_at_random(leader: &Client, random: &mut fastrand::Rng) -> Learners {
    for _ in 0..random.usize(2..7) {
        match learners(leader).await.pop_first() {
            None => drop(add_learner(leader, &url()).await.unwrap()),
            Some((id, urls)) => match random.u8(..5) {
                0 => drop(leader.etcd_member_remove(id).await.unwrap()),
                1 => drop(add_learner(leader, &urls[0]).await.unwrap_err()),
                2 => drop(leader.etcd_member_remove(id ^ 1).await.unwrap_err()),
                _ => drop(add_learner(leader, &url()).await.unwrap_err()),
            },
        }
        settle(leader).await;
    }
    learners(leader).await
}

/// Leaves a change in the log of a leader without followers. Returns the URLs of the learners if that change is committed later.
pub async fn leave_pending(
    leader: &Client,
    before: &Learners,
    random: &mut fastrand::Rng,
) -> Vec<Vec<String>> {
    if let Some(id) = before.keys().next().filter(|_| random.bool()) {
        let _ = tokio::time::timeout(PENDING, leader.etcd_member_remove(*id)).await;
        return Vec::new();
    }
    let url = url();
    let _ = tokio::time::timeout(PENDING, add_learner(leader, &url)).await;
    vec![before.values().next().cloned().unwrap_or(vec![url])]
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn refused_and_updated_learners_get_no_vote() {
    // The changes are in the log, or in a snapshot.
    for writes in [0, 160] {
        let mut cluster = started(1).await;
        let client = cluster.members[0].client();
        let mut urls = [url(), url()];
        urls.sort();
        let learner = add_learner(&client, &urls[0]).await.unwrap();
        settle(&client).await;
        add_learner(&client, &url()).await.unwrap_err();
        settle(&client).await;
        update(&client, learner, &urls).await;
        for _ in 0..writes {
            settle(&client).await;
        }
        cluster.members[0].kill().await;
        start(&mut cluster, 0, Kvorum, &[]);
        let client = client_as(&cluster.members[0], None).await;
        assert_eq!(
            learners(&client).await,
            Learners::from([(learner, urls.to_vec())])
        );
    }
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn a_removal_that_was_never_committed_blocks_no_majority() {
    let mut cluster = started(3).await;
    let old = leader(&cluster).await;
    let [kept, lost] = [(old + 1) % 3, (old + 2) % 3];
    let kept_id = id(&cluster.members[kept]).await;
    let client = client_as(&cluster.members[old], None).await;
    for at in [kept, lost] {
        cluster.members[at].kill().await;
    }
    let _ = tokio::time::timeout(PENDING, client.etcd_member_remove(kept_id)).await;
    cluster.members[old].kill().await;
    for at in [kept, lost] {
        start(&mut cluster, at, Etcd, &[]);
    }
    client_as(&cluster.members[kept], None)
        .await
        .put("acknowledged", "1")
        .await
        .unwrap();
    for at in [kept, lost] {
        cluster.members[at].kill().await;
    }
    for at in [kept, old] {
        start(&mut cluster, at, Kvorum, &[]);
    }
    assert!(
        client_as(&cluster.members[old], None)
            .await
            .get("acknowledged")
            .await
            .unwrap()
            .is_some()
    );
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn the_list_of_members_outranks_stale_flags() {
    let mut cluster = started(3).await;
    for member in &mut cluster.members {
        member.kill().await;
    }
    let stale = [url(), url(), url()];
    let initial = format!(
        "--initial-cluster=m1={},m2={},m3={}",
        stale[0], stale[1], stale[2]
    );
    let own = stale.map(|url| format!("--initial-advertise-peer-urls={url}"));
    for at in [0, 1] {
        start(&mut cluster, at, Kvorum, &[&initial, &own[at]]);
    }
    for at in [0, 1] {
        client_as(&cluster.members[at], None).await;
        cluster.members[at].kill().await;
        start(&mut cluster, at, Kvorum, &[&initial, &own[at]]);
    }
    start(&mut cluster, 2, Kvorum, &[&initial, &own[2]]);
    let client = client_as(&cluster.members[2], None).await;
    let listed = eventually("all members have started", PATIENCE, async || {
        let listed = client.etcd_member_list(true).await.ok()?.members;
        listed
            .iter()
            .all(|member| !member.client_ur_ls.is_empty())
            .then_some(listed)
    })
    .await;
    for member in &cluster.members {
        assert!(
            listed
                .iter()
                .any(|found| found.peer_ur_ls == [format!("http://{}", member.peer)]),
            "{listed:?}"
        );
    }
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn neither_a_swap_nor_a_forced_one_lowers_the_term() {
    for flags in [&[][..], &["--force-new-cluster"]] {
        let mut cluster = planned(1).await;
        let mut before = 0;
        for program in [Etcd, Etcd, Etcd, Kvorum] {
            start(
                &mut cluster,
                0,
                program,
                if program == Kvorum { flags } else { &[] },
            );
            let now = term(&client_as(&cluster.members[0], None).await).await;
            assert!(now > before, "term {now} after {before}");
            before = now;
            cluster.members[0].kill().await;
        }
    }
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn voter_that_never_started_and_is_needed_must_first_run_as_etcd() {
    let mut cluster = started(1).await;
    let added = Member::new("m2", cluster.dir.path(), &[]);
    let request = MemberAddRequest {
        peer_ur_ls: vec![format!("http://{}", added.peer)],
        is_learner: false,
    };
    cluster.members[0]
        .client()
        .etcd_member_add(request)
        .await
        .unwrap();
    cluster.members.push(added);
    cluster.members[0].kill().await;

    let existing = ["--initial-cluster-state=existing"];
    start(&mut cluster, 0, Kvorum, &[]);
    cluster.members[0].wait_for_log("must first run as etcd").await;
    Ran::of(member_command(&cluster, 1, Kvorum, &existing))
        .await
        .failed(1, &["must first run as etcd"]);
    assert!(!cluster.members.iter().any(is_fenced));
    cluster.members[0].kill().await;

    start(&mut cluster, 0, Etcd, &[]);
    eventually("etcd lists both members", PATIENCE, async || {
        let (_, list) = crate::http::request("GET", &cluster.members[0].peer, "/members", b"")
            .await
            .ok()?;
        list.contains(&cluster.members[1].peer).then_some(())
    })
    .await;
    start(&mut cluster, 1, Etcd, &existing);
    client_as(&cluster.members[1], None)
        .await
        .put("key", "1")
        .await
        .unwrap();
    for member in &mut cluster.members {
        member.kill().await;
    }
    (0..2).for_each(|at| start(&mut cluster, at, Kvorum, &existing));
    assert!(
        client_as(&cluster.members[1], None)
            .await
            .get("key")
            .await
            .unwrap()
            .is_some()
    );
}
