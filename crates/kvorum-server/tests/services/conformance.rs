//! What clients and proxies expect of any HTTP server.

use http::Request;
use http_body_util::Full;
use kvorum_replica::WriteFailure;

use crate::http_port::over_http2;
use crate::replica::{Server, Setting, Trouble};
use crate::rest::get;
use crate::v1::{call, check_failure, done};

#[tokio::test]
async fn head_over_http2_gets_the_head_of_a_get() {
    let server = Server::start();
    done(&server, "PUT /v1/keys/a", "on").await;
    let send = async |method: &str, path: &str| {
        let request = Request::builder()
            .method(method)
            .uri(format!("http://localhost{path}"));
        over_http2(&server, request.body(Full::default()).unwrap()).await
    };
    for path in [
        "/v1/keys/a",
        "/v1/keys/missing",
        "/v1/nothing",
        "/kv/a",
        "/key/a",
        "/readyz",
        "/console/",
    ] {
        let (status, headers, body) = send("GET", path).await;
        assert!(!body.is_empty());
        assert_eq!(send("HEAD", path).await, (status, headers, "".into()), "{path}");
    }
    let (status, _, body) = send("HEAD", "/v1/watch?key=a").await;
    assert_eq!((status, body.len()), (200, 0));
}

#[tokio::test]
async fn a_503_says_when_to_retry() {
    let server = Server::start();
    server.set(|behaviour| behaviour.writes = Some(Trouble::Failure(WriteFailure::Stopping)));
    for (line, body) in [
        ("PUT /v1/keys/a", ""),
        ("POST /v3/kv/put", r#"{"key":"YQ=="}"#),
        ("POST /kv", r#"{"key":"a"}"#),
    ] {
        let answer = call(&server, line, "", body).await;
        assert_eq!(
            (answer.status, answer.header("retry-after")),
            (503, Some("1")),
            "{line}"
        );
    }
    assert_eq!(get(&server, "/v1/keys/a").await.header("retry-after"), None);
}

#[tokio::test]
async fn a_standby_of_etcd_is_not_the_primary() {
    let server = Server::with(Setting {
        is_standby: true,
        ..Setting::default()
    });
    for (line, body) in [
        ("PUT /v1/keys/a", ""),
        ("PUT /v1/keys/a?ttl=1h", ""),
        ("DELETE /v1/keys/a", ""),
        ("POST /v1/txn", r#"{"then":[{"delete":{"key":"a"}}]}"#),
        ("POST /v1/leases?ttl=1h", ""),
        ("PUT /v1/leases/1f", ""),
        ("POST /v1/locks/a?lease=1f", ""),
        ("DELETE /v1/locks/a?lease=1f", ""),
    ] {
        check_failure(&call(&server, line, "", body).await, 503, "not-primary");
    }
}

#[tokio::test]
async fn an_unknown_etag_does_not_match_on_a_read() {
    let server = Server::start();
    done(&server, "PUT /v1/keys/a", "on").await;
    for (tags, status) in [
        (r#""of-a-cache""#, 200),
        (r#""a,2""#, 200),
        (r#""of-a-cache", "2""#, 304),
    ] {
        let header = format!("if-none-match: {tags}\r\n");
        assert_eq!(
            call(&server, "GET /v1/keys/a", &header, "").await.status,
            status,
            "{tags}"
        );
        assert_eq!(
            call(&server, "PUT /v1/keys/a", &header, "").await.status,
            400,
            "{tags}"
        );
    }
}

#[tokio::test]
async fn a_put_is_timed_as_such_and_a_request_for_a_lock_not_as_a_write() {
    let server = Server::start();
    done(&server, "PUT /v1/keys/a", "on").await;
    for line in ["POST /v1/locks/a?lease=1f", "POST /v3/lock/lock"] {
        call(&server, line, "", "").await;
    }
    let page = get(&server, "/metrics").await.body;
    for (method, count) in [("PUT", 1), ("POST", 0), ("other", 2)] {
        let line = format!("kvorum_rest_handling_seconds_count{{method=\"{method}\"}} {count}\n");
        assert!(page.contains(&line), "{line} is missing");
    }
}
