//! A bucket against a server on loopback that gives prepared answers, and the rules for repetitions.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use object_store::aws::AmazonS3ConfigKey;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::failure::FailureKind;
use super::requests::{Attempts, Stake};
use super::transport::while_sending;
use super::variables::Variables;
use super::*;

const RESTORE: Caller = Caller::Restore(|_| {});

fn response(status: u16, body: &str) -> String {
    format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\netag: \"1\"\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn refusal(status: u16, code: &str, message: &str) -> String {
    response(
        status,
        &format!("<Error><Code>{code}</Code><Message>{message}</Message><Region>eu-west-1</Region></Error>"),
    )
}

fn variables(endpoint: &str, more: &[(&str, &str)]) -> Variables {
    let usual = [
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        // Keeps the proxies of the environment out.
        ("AWS_PROXY_URL", endpoint),
        ("AWS_PROXY_EXCLUDES", "127.0.0.1"),
    ];
    Variables::new(
        usual
            .iter()
            .chain(more)
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect(),
    )
}

struct Server {
    url: String,
    heads: mpsc::Receiver<String>,
}

impl Server {
    /// Each connection takes one response.
    fn start(tls: Option<Arc<ServerConfig>>, responses: Vec<String>) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let (seen, heads) = mpsc::channel();
        std::thread::spawn(move || {
            for response in responses {
                let (socket, _) = listener.accept().unwrap();
                match tls.clone() {
                    Some(tls) => serve(
                        StreamOwned::new(ServerConnection::new(tls).unwrap(), socket),
                        &response,
                        &seen,
                    ),
                    None => serve(socket, &response, &seen),
                };
            }
        });
        Server { url, heads }
    }

    fn bucket(&self, more: &[(&str, &str)]) -> Bucket {
        Bucket::new(
            "b/p",
            variables(&self.url, more),
            Requests::start(RESTORE).unwrap(),
        )
        .unwrap()
    }

    fn heads(&self) -> Vec<String> {
        self.heads.try_iter().collect()
    }
}

fn serve(socket: impl Read + Write, response: &str, seen: &mpsc::Sender<String>) -> Option<()> {
    let mut socket = BufReader::new(socket);
    let mut head = String::new();
    while socket.read_line(&mut head).ok()? > 2 {}
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    socket.read_exact(&mut vec![0; length.unwrap_or(0)]).ok()?;
    seen.send(head).ok()?;
    socket.get_mut().write_all(response.as_bytes()).ok()
}

#[test]
fn a_page_of_a_listing_is_repeated_by_itself() {
    let page = |name: &str, token: &str| {
        let object =
            format!("<Key>p/f/{name}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>");
        response(
            200,
            &format!(
                "<R><Contents>{object}</Contents><NextContinuationToken>{token}</NextContinuationToken></R>"
            ),
        )
    };
    let mut responses = vec![
        page("a", "next"),
        String::new(),
        page("cut", "")[..100].to_owned(),
    ];
    responses.extend([503, 500, 429].map(|status| response(status, "")));
    responses.push(page("b", ""));
    let server = Server::start(None, responses);
    assert_eq!(
        server.bucket(&[]).list("f").unwrap(),
        [("a".to_owned(), 1), ("b".to_owned(), 1)]
    );
    assert!(
        server.heads()[1..]
            .iter()
            .all(|head| head.contains("continuation-token=next"))
    );
}

#[test]
fn a_listing_that_cannot_be_continued_is_an_error() {
    let server = Server::start(
        None,
        vec![response(200, "<R><IsTruncated>true</IsTruncated></R>")],
    );
    let error = server.bucket(&[]).list("f").unwrap_err().to_string();
    assert!(error.contains("ListObjectsV2"), "{error}");
}

#[test]
fn puts_get_a_checksum_on_demand_and_a_conflict_is_no_success() {
    let locked = refusal(400, "InvalidRequest", "Content-MD5 is required with Object Lock");
    let conflict = refusal(409, "OperationAborted", "Try again.");
    let server = Server::start(None, vec![locked, response(200, ""), conflict, response(200, "")]);
    let bucket = server.bucket(&[]);
    bucket.put("small", "x".into()).unwrap();
    bucket.put("large", vec![7; 100_000].into()).unwrap();
    let has_checksum: Vec<bool> = server
        .heads()
        .iter()
        .map(|head| head.contains("x-amz-checksum-sha256: "))
        .collect();
    assert_eq!(has_checksum, [false, true, true, true]);
}

#[test]
fn a_server_needs_no_bulk_deletion_and_no_conditional_put() {
    let server = Server::start(
        None,
        [204, 404, 501, 404, 200]
            .map(|status| response(status, ""))
            .into(),
    );
    let bucket = server.bucket(&[]);
    bucket.delete(vec!["a".to_owned(), "b".to_owned()]).unwrap();
    assert!(server.heads().iter().all(|head| head.starts_with("DELETE /b/p/")));
    bucket.create("a", "x".into()).unwrap();
    assert!(!server.heads()[2].contains("if-none-match"));
}

#[test]
fn a_refusal_has_the_explanation_and_the_setting_but_no_token() {
    const MESSAGE: &str = "Not so:\n TOKEN1%2FTOKEN2";
    let cases = [
        (refusal(404, "NoSuchBucket", MESSAGE), "create the bucket"),
        (refusal(301, "PermanentRedirect", MESSAGE), "AWS_REGION=eu-west-1"),
        (
            refusal(403, "SecondLevelDomainForbidden", MESSAGE),
            "AWS_S3_ADDRESSING_STYLE=virtual",
        ),
        (
            response(403, &format!("<html><p>{MESSAGE}</p></html>")),
            "403 Forbidden",
        ),
    ];
    let server = Server::start(None, cases.iter().map(|(response, _)| response.clone()).collect());
    let bucket = server.bucket(&[("AWS_SESSION_TOKEN", "TOKEN1/TOKEN2")]);
    for (_, words) in cases {
        let error = bucket.get("a").unwrap_err().to_string();
        assert!(
            error.contains("Not so: [redacted]") && error.contains(words),
            "{error}"
        );
        let names_origin = error.ends_with("the key comes from the environment");
        assert_eq!(names_origin, error.contains("403 Forbidden"), "{error}");
    }
}

#[test]
fn a_variable_is_trimmed_or_named_by_the_first_request() {
    let server = Server::start(None, vec![response(404, "")]);
    for (name, value) in [
        ("AWS_ACCESS_KEY_ID", "two\nlines"),
        ("AWS_SESSION_TOKEN", "two\nlines"),
        ("AWS_SECRET_ACCESS_KEY", "\n"),
        ("AWS_REGION", "EU (Ireland)"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:port"),
        ("AWS_S3_ADDRESSING_STYLE", "host"),
        ("AWS_TIMEOUT", "long"),
    ] {
        let error = server.bucket(&[(name, value)]).get("a").unwrap_err().to_string();
        assert!(error.contains(name) && !error.contains(value), "{error}");
    }
    // Without TLS, the authorities do not matter.
    let untidy = [
        ("AWS_ACCESS_KEY_ID", "\u{feff}id\r\n"),
        ("AWS_SESSION_TOKEN", ""),
        ("AWS_CA_BUNDLE", "/dev/null"),
    ];
    assert_eq!(server.bucket(&untidy).get("a"), Ok(None));
    let head = server.heads().remove(0);
    assert!(
        head.contains("Credential=id/") && !head.contains("security-token"),
        "{head}"
    );
}

#[test]
fn the_virtual_style_puts_the_bucket_into_the_host_once() {
    for endpoint in ["http://localhost:9000/", "http://b.localhost:9000"] {
        let builder = variables(endpoint, &[("AWS_S3_ADDRESSING_STYLE", "virtual")])
            .builder("b")
            .unwrap();
        assert_eq!(
            builder.get_config_value(&AmazonS3ConfigKey::S3Endpoint).unwrap(),
            "http://b.localhost:9000"
        );
    }
}

#[test]
fn a_self_signed_server_is_trusted_once_the_bundle_has_it() {
    // As from `openssl req -x509`.
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let key = rcgen::KeyPair::generate().unwrap();
    let own = params.self_signed(&key).unwrap();
    let other = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
    let tls = ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(
            vec![own.der().clone()],
            PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
        );
    let server = Server::start(Some(tls.unwrap().into()), vec![response(200, "x"); 3]);
    let is_refused = |bucket: &Bucket| {
        let error = bucket.get("a").unwrap_err().to_string();
        assert!(error.contains("AWS_CA_BUNDLE"), "{error}");
    };
    is_refused(&server.bucket(&[]));
    let dir = tempfile::tempdir().unwrap();
    let bundle = dir.path().join("bundle");
    let bucket = server.bucket(&[("AWS_CA_BUNDLE", bundle.to_str().unwrap())]);
    is_refused(&bucket);
    std::fs::write(&bundle, other.pem()).unwrap();
    is_refused(&bucket);
    std::fs::write(&bundle, own.pem()).unwrap();
    assert_eq!(bucket.get("a"), Ok(Some("x".into())));
}

#[tokio::test(start_paused = true)]
async fn an_upload_ends_only_without_progress() {
    let silence_max = Duration::from_secs(30);
    let sent_bytes = AtomicUsize::new(0);
    let slow = async {
        for _ in 0..50 {
            tokio::time::sleep(Duration::from_secs(20)).await;
            sent_bytes.fetch_add(1000, Ordering::Relaxed);
        }
    };
    assert!(while_sending(slow, &sent_bytes, silence_max).await.is_ok());
    assert!(
        while_sending(std::future::pending::<()>(), &sent_bytes, silence_max)
            .await
            .is_err()
    );
}

#[test]
fn a_restore_waits_for_minutes_and_a_member_reports_soon() {
    let patience_s = |caller, stake, last, was_reached| {
        (0..1000).find(|seconds| {
            let since_first = Duration::from_secs(*seconds);
            Attempts {
                caller,
                stake,
                count: 40,
                since_first,
                last,
                was_reached,
            }
            .pause()
            .is_none()
        })
    };
    assert_eq!(
        patience_s(RESTORE, Stake::Request, FailureKind::Transient, false),
        Some(120)
    );
    assert_eq!(
        patience_s(RESTORE, Stake::Request, FailureKind::Unreachable, true),
        Some(120)
    );
    assert_eq!(
        patience_s(RESTORE, Stake::Request, FailureKind::Unreachable, false),
        Some(15)
    );
    assert_eq!(
        patience_s(RESTORE, Stake::Series, FailureKind::Permanent, true),
        Some(0)
    );
    assert_eq!(
        patience_s(Caller::Member, Stake::Request, FailureKind::Transient, true),
        Some(0)
    );
    assert_eq!(
        patience_s(Caller::Member, Stake::Series, FailureKind::Transient, true),
        Some(15)
    );
}
