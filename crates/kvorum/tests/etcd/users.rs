//! Random requests of several users while users, roles and permissions change, and named rules of etcd's.
//!
//! Only what a server answers is compared: tokens are each server's own.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use kvorum_client::proto::auth::{Permission, UserAddOptions};
use kvorum_client::proto::etcd::request_op::Request as Op;
use kvorum_client::proto::etcd::{self, RequestOp};
use tonic::Code;

use crate::call::{Answer, Request, Server};
use crate::cluster::Cluster;
use crate::intended;
use crate::reference::Reference;

/// Steps of a run.
const STEPS: u64 = 2_000;
const USERS: [&str; 4] = ["root", "alice", "bob", "carol"];
const ROLES: [&str; 4] = ["root", "r1", "r2", "r3"];
/// Ranges of permissions. No two begin with the same key: the reference may keep two of one range then.
const RANGES: [(&str, &str); 8] = [
    ("a", ""),
    ("b", "d"),
    ("c", "\0"),
    ("d", ""),
    ("\0", "\0"),
    ("e", "f"),
    ("f", "e"),
    ("", "z"),
];
/// What requests ask for. Not ranges that are turned round, which have no keys: to whom the reference answers those
/// depends on the shape of its tree of permissions.
const ASKED: [(&str, &str); 12] = [
    ("a", ""),
    ("b", ""),
    ("c", ""),
    ("d", ""),
    ("e", ""),
    ("f", ""),
    ("a", "c"),
    ("b", "d"),
    ("b", "e"),
    ("c", "\0"),
    ("e", "\0"),
    ("\0", "\0"),
];

struct Draw(Rng);

impl Draw {
    fn percent(&mut self, percent: u32) -> bool {
        self.0.u32(..100) < percent
    }

    fn of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.0.usize(..all.len())]
    }

    fn user(&mut self) -> String {
        match self.percent(4) {
            true => self.of(&["", "nobody"]).to_owned(),
            false => self.of(&USERS).to_owned(),
        }
    }

    fn role(&mut self) -> String {
        match self.percent(4) {
            true => self.of(&["", "nothing"]).to_owned(),
            false => self.of(&ROLES).to_owned(),
        }
    }

    fn asked(&mut self) -> (Bytes, Bytes) {
        let (key, end) = self.of(&ASKED);
        (key.into(), end.into())
    }

    fn put(&mut self) -> etcd::PutRequest {
        etcd::PutRequest {
            key: self.of(&["a", "b", "c", "d", "e", "f"]).into(),
            value: self.0.u32(..1000).to_string().into(),
            lease: if self.percent(20) { self.0.i64(1..4) } else { 0 },
            prev_kv: self.percent(30),
            ..Default::default()
        }
    }

    fn range(&mut self) -> etcd::RangeRequest {
        let (key, range_end) = self.asked();
        etcd::RangeRequest {
            key,
            range_end,
            serializable: self.percent(20),
            ..Default::default()
        }
    }

    fn delete(&mut self) -> etcd::DeleteRangeRequest {
        let (key, range_end) = self.asked();
        etcd::DeleteRangeRequest {
            key,
            range_end,
            prev_kv: self.percent(30),
        }
    }

    fn txn(&mut self, depth: u32) -> etcd::TxnRequest {
        let compare = |draw: &mut Draw| {
            let (key, range_end) = draw.asked();
            etcd::Compare {
                key,
                range_end,
                target_union: Some(etcd::compare::TargetUnion::Version(draw.0.i64(0..2))),
                ..Default::default()
            }
        };
        let op = |draw: &mut Draw| {
            let request = match draw.0.u32(..10) {
                0..=3 => Op::RequestRange(draw.range()),
                4..=6 => Op::RequestPut(draw.put()),
                7 => Op::RequestDeleteRange(etcd::DeleteRangeRequest {
                    range_end: Bytes::new(),
                    ..draw.delete()
                }),
                _ if depth < 2 => Op::RequestTxn(draw.txn(depth + 1)),
                _ => Op::RequestRange(draw.range()),
            };
            RequestOp {
                request: Some(request),
            }
        };
        // One operation a list, so that no key is written twice.
        etcd::TxnRequest {
            compare: (0..self.0.u32(..2)).map(|_| compare(self)).collect(),
            success: (0..self.0.u32(..2)).map(|_| op(self)).collect(),
            failure: (0..self.0.u32(..2)).map(|_| op(self)).collect(),
        }
    }

    /// A request about keys, leases or the server.
    fn use_of_it(&mut self) -> Request {
        match self.0.u32(..100) {
            0..=29 => Request::Range(self.range()),
            30..=49 => Request::Put(self.put()),
            50..=59 => Request::DeleteRange(self.delete()),
            60..=79 => Request::Txn(self.txn(0)),
            80..=83 => Request::LeaseGrant(etcd::LeaseGrantRequest {
                ttl: 100_000,
                id: self.0.i64(1..4),
            }),
            84..=86 => Request::LeaseRevoke(etcd::LeaseRevokeRequest { id: self.0.i64(1..4) }),
            87..=90 => Request::LeaseTimeToLive(etcd::LeaseTimeToLiveRequest {
                id: self.0.i64(1..4),
                keys: self.percent(70),
            }),
            91..=92 => Request::LeaseKeepAlive(etcd::LeaseKeepAliveRequest { id: self.0.i64(1..4) }),
            93 => Request::LeaseLeases(etcd::LeaseLeasesRequest {}),
            94 => Request::MemberList(etcd::MemberListRequest { linearizable: true }),
            95 => Request::Status(etcd::StatusRequest {}),
            96 => Request::Alarm(etcd::AlarmRequest::default()),
            97 => Request::Alarm(etcd::AlarmRequest {
                action: 2,
                alarm: 1,
                ..Default::default()
            }),
            98 => Request::Defragment(etcd::DefragmentRequest {}),
            // Far ahead: refused also for those who may.
            _ => Request::Compact(etcd::CompactionRequest {
                revision: 1 << 40,
                physical: false,
            }),
        }
    }

    /// A request of the Auth service.
    fn change(&mut self) -> Request {
        let (name, role) = (self.user(), self.role());
        match self.0.u32(..100) {
            0..=1 => Request::AuthEnable(etcd::AuthEnableRequest {}),
            2 => Request::AuthDisable(etcd::AuthDisableRequest {}),
            3..=14 => Request::UserAdd(etcd::AuthUserAddRequest {
                password: password_of(&name),
                name,
                options: self.percent(10).then_some(UserAddOptions { no_password: true }),
                ..Default::default()
            }),
            15..=18 => Request::UserDelete(etcd::AuthUserDeleteRequest { name }),
            19..=21 => Request::UserChangePassword(etcd::AuthUserChangePasswordRequest {
                password: password_of(&name),
                name,
                ..Default::default()
            }),
            22..=39 => Request::UserGrantRole(etcd::AuthUserGrantRoleRequest { user: name, role }),
            40..=44 => Request::UserRevokeRole(etcd::AuthUserRevokeRoleRequest { name, role }),
            45..=54 => Request::RoleAdd(etcd::AuthRoleAddRequest { name: role }),
            55..=57 => Request::RoleDelete(etcd::AuthRoleDeleteRequest { role }),
            58..=75 => Request::RoleGrantPermission(etcd::AuthRoleGrantPermissionRequest {
                name: role,
                perm: (!self.percent(3)).then(|| {
                    let (key, end) = self.of(&RANGES);
                    Permission {
                        perm_type: self.0.i32(0..3),
                        key: key.into(),
                        range_end: end.into(),
                    }
                }),
            }),
            76..=81 => {
                let (key, end) = self.of(&RANGES);
                Request::RoleRevokePermission(etcd::AuthRoleRevokePermissionRequest {
                    role,
                    key: key.into(),
                    range_end: end.into(),
                })
            }
            82..=86 => Request::UserGet(etcd::AuthUserGetRequest { name }),
            87..=91 => Request::RoleGet(etcd::AuthRoleGetRequest { role }),
            92 => Request::AuthStatus(etcd::AuthStatusRequest {}),
            93 => Request::UserList(etcd::AuthUserListRequest {}),
            94..=95 => Request::RoleList(etcd::AuthRoleListRequest {}),
            _ => Request::Authenticate(etcd::AuthenticateRequest {
                password: match self.percent(70) {
                    true => password_of(&name),
                    false => "wrong".to_owned(),
                },
                name,
            }),
        }
    }
}

fn password_of(user: &str) -> String {
    format!("{user}'s")
}

/// Both servers, and a token of each for each user that logged in.
struct Pair {
    ours: Server,
    theirs: Server,
    tokens: BTreeMap<&'static str, (String, String)>,
}

impl Pair {
    async fn start() -> (Pair, Cluster, Reference) {
        Pair::with(3).await
    }

    async fn with(members: usize) -> (Pair, Cluster, Reference) {
        let settings = ["--election-timeout", "3s", "--bcrypt-cost", "4"];
        let cluster = Cluster::start(members, &settings).await;
        let reference = Reference::start(&["--election-timeout=3000", "--bcrypt-cost=4"]).await;
        let ours = Server::connect("kvorum", &cluster.endpoints(0)).await;
        let theirs = Server::connect("the reference", &[&reference.client]).await;
        let tokens = BTreeMap::new();
        (Pair { ours, theirs, tokens }, cluster, reference)
    }

    /// Both answers to a request of a user; of nobody, if it never logged in.
    async fn call(&self, member: usize, user: &str, request: &Request) -> (Answer, Answer) {
        let (ours, theirs) = match self.tokens.get(user) {
            Some((ours, theirs)) => (Some(ours.as_str()), Some(theirs.as_str())),
            None => (None, None),
        };
        (
            self.ours.call(member, request.clone(), ours).await,
            self.theirs.call(0, request.clone(), theirs).await,
        )
    }

    /// Returns when this member of ours has applied all that was acknowledged.
    async fn catch_up(&self, member: usize) {
        let status = Request::AuthStatus(etcd::AuthStatusRequest {});
        let answer = self.ours.call(member, status, None).await;
        assert!(matches!(answer, Answer::AuthStatus(_)), "{answer:?}");
    }

    /// New tokens, if both servers give one; whether they agree.
    async fn log_in(&mut self, member: usize, user: &'static str) -> bool {
        let password = password_of(user);
        let ours = self.ours.log_in(member, user, &password).await;
        let theirs = self.theirs.log_in(0, user, &password).await;
        match (ours, theirs) {
            (Some(ours), Some(theirs)) => {
                self.tokens.insert(user, (ours, theirs));
                true
            }
            (ours, theirs) => ours.is_none() && theirs.is_none(),
        }
    }

    /// Root, with its role, and authentication on.
    async fn enable(&mut self) {
        let name = "root".to_owned();
        for request in [
            Request::UserAdd(etcd::AuthUserAddRequest {
                name: name.clone(),
                password: password_of("root"),
                ..Default::default()
            }),
            Request::UserGrantRole(etcd::AuthUserGrantRoleRequest {
                user: name.clone(),
                role: name,
            }),
            Request::AuthEnable(etcd::AuthEnableRequest {}),
        ] {
            // What is there already is refused.
            self.call(0, "root", &request).await;
        }
        self.log_in(0, "root").await;
    }
}

/// Whether the answers are meant to differ.
fn is_intended(request: &Request, ours: &Answer, theirs: &Answer) -> bool {
    let is = |answer: &Answer, code: Code, text: &str| *answer == Answer::Refused(code, text.to_owned());
    match request {
        // A user without a password is told that from others by the reference.
        Request::Authenticate(_) => {
            is(
                theirs,
                Code::Unknown,
                "auth: authentication failed, password was given for no password user",
            ) && is(
                ours,
                Code::InvalidArgument,
                "etcdserver: authentication failed, invalid user ID or password",
            )
        }
        // Whether there is a login is told without one, as in etcd 3.7.
        Request::AuthStatus(_) => {
            matches!(ours, Answer::AuthStatus(_)) && matches!(theirs, Answer::Refused(..))
        }
        Request::Txn(txn) => intended::anonymous_entry(txn, ours, theirs),
        _ => false,
    }
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| {
        text.parse()
            .unwrap_or_else(|_| panic!("{name}={text} is no number"))
    })
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn users_get_the_same_answers() {
    let seed = setting("KVORUM_DIFF_SEED", 1);
    let steps = kvorum_testkit::count_from("KVORUM_DIFF_AUTH_STEPS", STEPS);
    println!("KVORUM_DIFF_SEED={seed} KVORUM_DIFF_AUTH_STEPS={steps}");
    let (mut pair, _cluster, _reference) = Pair::start().await;
    let mut draw = Draw(Rng::with_seed(seed));
    let (mut refused, mut differences) = (0, Vec::new());
    let mut recent = std::collections::VecDeque::new();
    for step in 1..=steps {
        if step == 1 || draw.percent(1) {
            // Whatever became of it: without authentication nothing is refused.
            pair.enable().await;
        }
        let member = draw.0.usize(..3);
        if draw.percent(6) {
            let user = draw.of(&USERS);
            if !pair.log_in(member, user).await {
                differences.push(format!("step {step}: only one server lets {user} in"));
            }
        }
        // Administration mostly by those who may.
        let (request, user) = match draw.percent(45) {
            true => {
                let user = if draw.percent(80) { "root" } else { draw.of(&USERS) };
                (draw.change(), user)
            }
            false => {
                let user = if draw.percent(3) {
                    "nobody"
                } else {
                    draw.of(&USERS)
                };
                (draw.use_of_it(), user)
            }
        };
        // The reference is one member, so it never lags. A member that lags may answer some requests from its own
        // state, and may name another of two reasons for a refusal.
        pair.catch_up(member).await;
        let (ours, theirs) = pair.call(member, user, &request).await;
        refused += u64::from(matches!(ours, Answer::Refused(..)) && ours == theirs);
        let line = format!("step {step}, {user} at member {member}: {request:?}");
        if ours != theirs && !is_intended(&request, &ours, &theirs) {
            let before: Vec<String> = recent.iter().cloned().collect();
            differences.push(format!(
                "{line}\n  kvorum:    {ours:?}\n  reference: {theirs:?}\n  before it:\n    {}",
                before.join("\n    ")
            ));
        }
        recent.push_back(format!("{line} -> {theirs:?}").chars().take(300).collect());
        if recent.len() > 8 {
            recent.pop_front();
        }
        if differences.len() >= 8 {
            break;
        }
    }
    println!("{steps} requests of users compared, {refused} of them refused alike");
    assert!(
        differences.is_empty(),
        "again with KVORUM_DIFF_SEED={seed}:\n{}",
        differences.join("\n")
    );
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn nested_transaction_without_keys_needs_a_user() {
    let (mut pair, _cluster, _reference) = Pair::with(1).await;
    pair.enable().await;
    let request = Request::Txn(etcd::TxnRequest {
        success: vec![RequestOp {
            request: Some(Op::RequestTxn(etcd::TxnRequest::default())),
        }],
        ..Default::default()
    });

    let (ours, theirs) = pair.call(0, "nobody", &request).await;
    assert!(is_intended(&request, &ours, &theirs), "{ours:?}, {theirs:?}");
    let (ours, theirs) = pair.call(0, "root", &request).await;
    assert!(matches!(ours, Answer::Txn(_)), "{ours:?}");
    assert_eq!(ours, theirs);
}
