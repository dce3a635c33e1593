use std::convert::Infallible;
use std::future::ready;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use http::Response;
use hyper::service::service_fn;
use kvorum_api::grpc::routes::Routes;
use kvorum_api::port::http::{HttpLimits, HttpServer, Phase, listen};
use kvorum_api::port::sockets::Socket;
use kvorum_options::Address;
use kvorum_tls::{ServerOptions, ServerTls};
use tonic::body::Body;

/// Programs can serve services of their own.
#[tokio::test]
async fn any_service_can_be_served() {
    let listener = listen(&Address::new("127.0.0.1", 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let (phase, _) = tokio::sync::watch::channel(Phase::Serving);
    let own = service_fn(|_| ready(Ok::<_, Infallible>(Response::new(Body::new("own".to_owned())))));
    let _server = HttpServer::start(
        vec![(listener, own)],
        HttpLimits::default(),
        1,
        phase,
        |_| async {},
    )
    .unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    stream
        .write_all(b"GET / HTTP/1.1\r\nhost: h\r\nconnection: close\r\n\r\n")
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(
        answer.starts_with("HTTP/1.1 200") && answer.ends_with("own"),
        "{answer}"
    );
}

#[test]
fn a_handshake_that_does_not_go_on_is_ended() {
    let dir = tempfile::tempdir().unwrap();
    let (cert, key) = (dir.path().join("crt"), dir.path().join("key"));
    let made = rcgen::generate_simple_self_signed(["h".to_owned()]).unwrap();
    std::fs::write(&cert, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let tls = ServerTls::open(ServerOptions {
        cert_file: Some(cert),
        key_file: Some(key),
        ..ServerOptions::default()
    });
    let listener = listen(&Address::new("127.0.0.1", 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let limits = HttpLimits {
        header_timeout: Duration::from_millis(200),
        ..HttpLimits::default()
    };
    let (phase, _) = tokio::sync::watch::channel(Phase::Serving);
    let sockets = vec![(Socket::Tls(listener, Arc::new(tls.unwrap())), Routes::default())];
    let _server = HttpServer::start(sockets, limits, 1, phase, |_| async {}).unwrap();
    for begun in [&b""[..], &[0x16, 3, 1]] {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        stream.write_all(begun).unwrap();
        let read = stream.read(&mut [0]);
        assert!(matches!(read, Ok(0)), "{begun:?}: {read:?}");
    }
}
