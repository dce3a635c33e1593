//! Writes with the header `Idempotency-Key`.

use kvorum_proto::etcdserverpb as pb;
use kvorum_replica::WriteFailure;
use tonic::{Code, Request};

use crate::access::{log_in, turn_on};
use crate::etcd_kv::{client, put};
use crate::join_tokens::upgraded_with;
use crate::replica::{Server, Setting, Trouble};
use crate::rest::Answer;
use crate::v1::{call, check_failure, compact, done};

async fn start() -> Server {
    upgraded_with(Setting::default()).await.0
}

fn key(text: &str) -> String {
    format!("idempotency-key: {text}\r\n")
}

/// What no retry may change: the revision, and the leases.
fn effects(server: &Server) -> (i64, usize) {
    let state = server.handle.state();
    (state.facts().revision, state.leases().unwrap().answer.len())
}

fn essence(answer: &Answer) -> (u16, &str, [Option<&str>; 2]) {
    let headers = ["etag", "kvorum-revision"].map(|name| answer.header(name));
    (answer.status, &answer.body, headers)
}

#[track_caller]
fn check_unknown(answer: &Answer, status: u16, code: &str) {
    check_failure(answer, status, code);
    assert_eq!(answer.json()["outcome"], "unknown");
}

#[tokio::test]
async fn each_retry_gets_the_first_response_and_changes_nothing() {
    let server = start().await;
    let txn = r#"{"if":[{"key":"t","exists":false}],"then":[{"put":{"key":"t","value":"1"}}]}"#;
    let is_new = "if-none-match: *\r\n";
    let writes = [
        ("PUT /v1/keys/a", "", "1", 200),
        ("PUT /v1/keys/b", is_new, "1", 200),
        ("PUT /v1/keys/b", is_new, "2", 412),
        ("PUT /v1/keys/b?ttl=1h", is_new, "3", 412),
        ("PUT /v1/keys/c?ttl=1h", is_new, "1", 200),
        ("PUT /v1/keys/d?ttl=1h", "", "1", 200),
        ("PUT /v1/keys/e?lease=5", "", "1", 404),
        ("DELETE /v1/keys/a", "", "", 200),
        ("POST /v1/txn", "", txn, 200),
        ("POST /v1/txn", "", txn, 412),
        ("POST /v1/leases?ttl=1h", "", "", 200),
    ];
    let mut sent = Vec::new();
    for (number, (line, condition, body, status)) in writes.into_iter().enumerate() {
        let headers = key(&number.to_string()) + condition;
        let first = call(&server, line, &headers, body).await;
        assert_eq!(first.status, status, "{line}: {}", first.body);
        assert_eq!(
            first.header("kvorum-outcome"),
            (status != 200).then_some("not-applied")
        );
        sent.push((line, headers, body, first));
    }
    assert_eq!(effects(&server), (7, 3));

    // The false conditions become true, the missing lease appears, and those of the puts with `ttl` end.
    for lease in server.handle.state().leases().unwrap().answer {
        done(&server, &format!("DELETE /v1/leases/{:x}", lease.id), "").await;
    }
    let mut leases = pb::lease_client::LeaseClient::new(server.channel().await);
    leases
        .lease_grant(pb::LeaseGrantRequest { id: 5, ttl: 60 })
        .await
        .unwrap();
    done(&server, "DELETE /v1/keys/b", "").await;
    done(&server, "DELETE /v1/keys/t", "").await;
    let before = effects(&server);
    for (line, headers, body, first) in sent {
        let retry = call(&server, line, &headers, body).await;
        assert_eq!(essence(&retry), essence(&first), "{line}");
    }
    assert_eq!(effects(&server), before);
}

#[tokio::test]
async fn a_retry_gets_what_its_transaction_has_read_until_that_is_compacted() {
    let server = start().await;
    done(&server, "PUT /v1/keys/a", "first").await;
    let transactions = [
        ("reads", r#"{"then":[{"get":{"key":"a"}}]}"#, "2"),
        (
            "writes",
            r#"{"then":[{"get":{"key":"a"}},{"put":{"key":"b","value":""}}]}"#,
            "3",
        ),
    ];
    let send = async |name, body| call(&server, "POST /v1/txn", &key(name), body).await;
    let mut responses = Vec::new();
    for (name, body, _) in transactions {
        responses.push(send(name, body).await.body);
    }
    done(&server, "PUT /v1/keys/a", "second").await;
    for ((name, body, _), first) in transactions.into_iter().zip(responses) {
        assert!(first.contains("first"), "{first}");
        assert_eq!(send(name, body).await.body, first);
    }

    compact(&server).await;
    for (name, body, revision) in transactions {
        let retry = send(name, body).await;
        check_unknown(&retry, 410, "compacted");
        assert_eq!(retry.header("kvorum-revision"), Some(revision));
    }
    assert_eq!(effects(&server), (4, 0));
}

#[tokio::test]
async fn attempts_that_overtake_each_other_have_one_effect() {
    let server = start().await;
    let headers = key("k") + "if-none-match: *\r\n";
    let attempts = (0..8).map(|_| call(&server, "PUT /v1/keys/a?ttl=1h", &headers, "1"));
    for answer in futures_util::future::join_all(attempts).await {
        assert_eq!((answer.status, answer.header("etag")), (200, Some("\"2\"")));
    }
    assert_eq!(effects(&server), (2, 1));
}

#[tokio::test]
async fn the_same_key_with_another_request_is_refused() {
    let server = start().await;
    assert_eq!(
        call(&server, "PUT /v1/keys?key=a&ttl=1h", &key("k"), "1")
            .await
            .status,
        200
    );
    let respelled = call(&server, "PUT /v1/keys?ttl=1h&key=%61", &key("\"k\""), "1").await;
    assert_eq!(respelled.status, 200);
    for (line, condition, body) in [
        ("PUT /v1/keys?key=a&ttl=1h", "", "2"),
        ("PUT /v1/keys?key=a&ttl=2h", "", "1"),
        ("PUT /v1/keys?key=b&ttl=1h", "", "1"),
        ("PUT /v1/keys?key=a&ttl=1h", "if-match: *\r\n", "1"),
        ("DELETE /v1/keys/a", "", ""),
        ("POST /v1/leases?ttl=1h", "", ""),
    ] {
        let answer = call(&server, line, &(key("k") + condition), body).await;
        check_unknown(&answer, 422, "idempotency-key-reused");
    }
    assert_eq!(effects(&server), (2, 1));
}

#[tokio::test]
async fn no_write_with_the_header_is_served_without_the_guarantee() {
    let old = Server::start();
    for line in [
        "PUT /v1/keys/a",
        "PUT /v1/keys/a?ttl=1h",
        "POST /v1/leases?ttl=1h",
    ] {
        let answer = call(&old, line, &key("k"), "").await;
        check_unknown(&answer, 400, "invalid");
        assert!(answer.body.contains("kvorum upgrade finish"), "{}", answer.body);
    }
    assert_eq!(effects(&old), (1, 0));

    let server = start().await;
    for line in [
        "PUT /v1/leases/5",
        "DELETE /v1/leases/5",
        "POST /v1/locks/a?lease=5",
        "DELETE /v1/locks/a?lease=5",
        "POST /v3/kv/put",
        "POST /kv",
        "DELETE /key/a",
    ] {
        let answer = call(&server, line, &key("k"), "").await;
        assert_eq!(answer.status, 400, "{line}");
        assert!(answer.body.contains("Idempotency-Key"), "{line}: {}", answer.body);
    }
    for headers in [
        key(""),
        key("\"\""),
        key(&"k".repeat(256)),
        key("k") + &key("l"),
        key("k") + "kvorum-session: 1-1\r\n",
    ] {
        check_unknown(
            &call(&server, "PUT /v1/keys/a", &headers, "1").await,
            400,
            "invalid",
        );
    }
    let mut request = Request::new(put("a", "1"));
    request
        .metadata_mut()
        .insert("idempotency-key", "k".parse().unwrap());
    let refused = client(&server).await.put(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert_eq!(effects(&server), (1, 0));
    assert_eq!(call(&server, "GET /v1/keys", &key("k"), "").await.status, 200);
}

#[tokio::test]
async fn a_refusal_that_is_not_recorded_has_an_unknown_outcome() {
    let server = start().await;
    server.set(|it| it.writes = Some(Trouble::Failure(WriteFailure::NoLeader)));
    check_unknown(
        &call(&server, "PUT /v1/keys/a", &key("k"), "1").await,
        503,
        "unavailable",
    );
    check_unknown(
        &call(&server, "POST /v1/txn", &key("k"), "{").await,
        400,
        "invalid",
    );
    let foreign = key("k") + "origin: http://other.example\r\n";
    check_unknown(
        &call(&server, "PUT /v1/keys/a", &foreign, "1").await,
        403,
        "permission-denied",
    );

    server.set(|it| it.writes = None);
    assert_eq!(call(&server, "PUT /v1/keys/a", &key("k"), "1").await.status, 200);
}

#[tokio::test]
async fn a_full_table_and_a_full_store_refuse_only_new_keys() {
    let (server, _) = upgraded_with(Setting {
        configure: Box::new(|options| {
            options.memory_budget = 8 * 2048;
            options.storage.quota.bytes = 20_000;
        }),
        ..Setting::default()
    })
    .await;
    let write = async |number: u32| call(&server, "PUT /v1/keys/a", &key(&number.to_string()), "1").await;
    for number in 0..7 {
        assert_eq!(write(number).await.status, 200);
    }
    let refused = write(7).await;
    check_unknown(&refused, 503, "no-new-idempotency-keys");
    assert!(refused.header("retry-after").is_some());

    crate::maintenance::grow(&server, 20_001);
    check_unknown(&write(7).await, 507, "no-space");
    assert_eq!(write(0).await.json()["revision"], 2);
}

#[tokio::test]
async fn a_key_is_one_users_and_each_retry_needs_the_permission() {
    let server = start().await;
    turn_on(&server).await;
    let write = async |token: &str| {
        let headers = key("k") + &format!("authorization: Bearer {token}\r\n");
        call(&server, "PUT /v1/keys/own/a", &headers, "1").await
    };
    let root = log_in(&server, "root").await.unwrap();
    let user = log_in(&server, "user").await.unwrap();
    assert_eq!(write(&user).await.json()["revision"], 2);
    assert_eq!(write(&root).await.json()["revision"], 3);
    let again = log_in(&server, "user").await.unwrap();
    assert_eq!(write(&again).await.json()["revision"], 2);

    let mut revoke = Request::new(pb::AuthUserRevokeRoleRequest {
        name: "user".to_owned(),
        role: "own".to_owned(),
    });
    revoke.metadata_mut().insert("token", root.parse().unwrap());
    let mut auth = pb::auth_client::AuthClient::new(server.channel().await);
    auth.user_revoke_role(revoke).await.unwrap();
    check_unknown(&write(&again).await, 403, "permission-denied");
}
