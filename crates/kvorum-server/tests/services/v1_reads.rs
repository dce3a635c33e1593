//! Reading several keys over HTTP: folders and other options of lists, and the gets of transactions.

use serde_json::{Value, json};

use crate::replica::Server;
use crate::rest::get;
use crate::v1::{call, check_failure, compact, done};

async fn server_with(keys: &[&str]) -> Server {
    let server = Server::start();
    for key in keys {
        done(&server, &format!("PUT /v1/keys?key={key}"), "v").await;
    }
    server
}

/// The keys and then the folders of each page.
async fn names(server: &Server, query: &str) -> String {
    let (mut names, mut next) = (Vec::new(), String::new());
    loop {
        let page = done(server, &format!("GET /v1/keys?{query}{next}"), "").await;
        for (list, field) in [("keys", "key"), ("folders", "prefix")] {
            let entries = page[list].as_array().into_iter().flatten();
            names.extend(entries.map(|entry| entry[field].as_str().unwrap().to_owned()));
        }
        match page["next"].as_str() {
            Some(page) => next = format!("&page={page}"),
            None => return names.join(" "),
        }
    }
}

async fn commit(server: &Server, txn: Value) -> Value {
    done(server, "POST /v1/txn", &txn.to_string()).await
}

#[tokio::test]
async fn a_list_has_folders_and_begins_after_a_key() {
    let server = server_with(&[
        "a", "a/", "a/b", "a/b/1", "a/b/2/x", "a/b0", "a/c//", "a/d::e", "b",
    ])
    .await;
    for (query, expected) in [
        ("delimiter=/", "a b a/"),
        ("prefix=a/&delimiter=/", "a/ a/b a/b0 a/d::e a/b/ a/c/"),
        ("prefix=a/&delimiter=/&limit=1", "a/ a/b a/b/ a/b0 a/c/ a/d::e"),
        ("prefix=a/d&delimiter=::", "a/d::"),
        ("prefix=a/&delimiter=/&after=a/b&limit=1", "a/b/ a/b0 a/c/ a/d::e"),
        ("prefix=a/&delimiter=/&after=a/b/1&limit=1", "a/b0 a/c/ a/d::e"),
        ("prefix=a/b&after=a/b/1", "a/b/2/x a/b0"),
        ("prefix=b&after=a", "b"),
        ("prefix=b&after=", "b"),
        ("prefix=a&after=b", ""),
        ("prefix=a/&delimiter=/&revision=5", "a/ a/b a/b/"),
    ] {
        assert_eq!(names(&server, query).await, expected, "{query}");
    }
    for query in ["delimiter=", "keys_only=yes", "key=a&keys_only"] {
        check_failure(&get(&server, &format!("/v1/keys?{query}")).await, 400, "invalid");
    }
}

#[tokio::test]
async fn a_list_of_only_keys_has_no_field_for_values() {
    let server = server_with(&["a", "%ff/1"]).await;
    let record = json!({ "key": "a", "create_revision": 2, "mod_revision": 2, "version": 1 });
    assert_eq!(
        done(&server, "GET /v1/keys?keys_only&delimiter=/", "").await,
        json!({ "revision": 3, "keys": [record], "folders": [{ "prefix_b64": "/y8=" }] })
    );
    let first = async |query| done(&server, &format!("GET /v1/keys?{query}"), "").await["keys"][0].clone();
    assert_eq!(first("keys_only=true").await, record);
    assert_eq!(first("keys_only=false&delimiter=/").await["value"], "v");
}

#[tokio::test]
async fn a_get_sees_the_writes_before_it() {
    let server = server_with(&["a"]).await;
    let [get_a, get_b] = ["a", "b"].map(|key| json!({ "get": { "key": key } }));
    let put_b = json!({ "put": { "key": "b", "value": "w" } });
    let a = json!({ "key": "a", "value": "v", "create_revision": 2, "mod_revision": 2, "version": 1 });
    let b = json!({ "key": "b", "value": "w", "create_revision": 3, "mod_revision": 3, "version": 1 });
    assert_eq!(
        commit(&server, json!({ "then": [get_b, put_b, get_b, get_a] })).await,
        json!({ "revision": 3, "keys": [null, b, a] })
    );

    let applied = server.handle.state().facts().applied;
    assert_eq!(
        commit(&server, json!({ "then": [get_a, get_b] })).await,
        json!({ "revision": 3, "keys": [a, b] })
    );
    assert_eq!(server.handle.state().facts().applied, applied);
}

#[tokio::test]
async fn values_beyond_a_page_are_named_by_their_revision() {
    let server = Server::start();
    let value = "x".repeat(600_000);
    let get_of = |key| json!({ "get": { "key": key } });
    let [delete, put] = [
        json!({ "delete": { "key": "large" } }),
        json!({ "put": { "key": "small", "value": "new" } }),
    ];
    // The second answer is too large to be read whole.
    for (gets, writes) in [(3, false), (9, false), (3, true), (9, true)] {
        done(&server, "PUT /v1/keys/large", &value).await;
        done(&server, "PUT /v1/keys/small", "old").await;
        compact(&server).await;
        let mut operations = vec![get_of("large"); gets];
        if writes {
            operations.extend([delete.clone(), put.clone()]);
        }
        operations.push(get_of("small"));

        let answer = commit(&server, json!({ "then": operations })).await;
        let records = answer["keys"].as_array().unwrap();
        assert_eq!(records.len(), gets + 1);
        assert!(records[..2].iter().all(|record| record["value"] == value));
        assert!(records[2..].iter().all(|record| record.get("value").is_none()));
        for (record, expected) in [
            (&records[2], &*value),
            (&records[gets], if writes { "new" } else { "old" }),
        ] {
            let path = format!(
                "/v1/keys/{}?revision={}",
                record["key"].as_str().unwrap(),
                record["value_at"]
            );
            assert!(get(&server, &path).await.body == expected, "{path}");
        }
    }
}

#[tokio::test]
async fn a_refusal_names_the_first_false_condition() {
    let server = server_with(&["a"]).await;
    let holds = json!({ "key": "a", "value": "v" });
    let other_value = json!({ "key": "a", "value": "w" });
    let exists = json!({ "key": "b", "exists": true });
    for operation in [
        json!({ "get": { "key": "a" } }),
        json!({ "delete": { "key": "a" } }),
    ] {
        for (conditions, at, key) in [
            (json!([exists]), 0, "`b`"),
            (json!([other_value, exists]), 0, "`a`"),
            (json!([holds, exists, other_value]), 1, "`b`"),
            (
                json!([holds, { "key": "a", "mod_revision": 2 }, exists]),
                2,
                "`b`",
            ),
        ] {
            let txn = json!({ "if": conditions, "then": [operation] }).to_string();
            let answer = call(&server, "POST /v1/txn", "", &txn).await;
            check_failure(&answer, 412, "condition-failed");
            assert_eq!(answer.json()["condition"], at, "{txn}");
            assert!(answer.body.contains(key), "{}", answer.body);
        }
    }
}

#[tokio::test]
async fn the_errors_for_requests_to_consul_name_the_equivalent() {
    let server = Server::start();
    for (line, status, equivalent) in [
        ("GET /v1/kv/app?recurse", 404, "/v1/keys/KEY"),
        ("GET /v1/keys/app?recurse", 400, "/v1/keys?prefix="),
        ("DELETE /v1/keys/app?recurse=true", 400, "POST /v1/txn"),
        ("GET /v1/keys/app?raw", 400, "the bare value"),
        ("PUT /v1/keys/app?cas=0", 400, "If-None-Match: *"),
    ] {
        let answer = call(&server, line, "", "").await;
        assert_eq!(answer.status, status, "{line}");
        assert!(answer.body.contains(equivalent), "{line}: {}", answer.body);
    }
}
