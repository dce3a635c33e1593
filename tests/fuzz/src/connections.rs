//! What arrives on a connection below the requests of clients: HTTP/2 frames, certificates, and messages of peers.

use std::io::Write;
use std::net::{Shutdown, TcpListener, TcpStream};

use bytes::Bytes;
use kvorum_proto::kvorum::v1 as wire;
use kvorum_raft::{
    AppendResult, ConfigEntry, Configuration, Entry, EntryKind, LogId, Message, MessageBody, ReadId,
    SnapshotMeta,
};
use kvorum_replica::{ForwardId, LeaseAnswer, LeaseAsk, PeerBody, PeerMessage, Refusal, TermBody};
use prost::Message as _;

use crate::authority::AuthorityFilter;
use crate::{Target, handshake, hpack, http2, message, refusals, split};

pub(crate) const TARGETS: &[Target] = &[
    Target {
        name: "authority",
        examples: authority_examples,
        check: authority,
        rounds: 10_000,
    },
    Target {
        name: "certificate",
        examples: certificate_examples,
        check: certificate,
        rounds: 1000,
    },
    Target {
        name: "peer-message",
        examples: peer_message_examples,
        check: peer_message,
        rounds: 20_000,
    },
    Target {
        name: "peer-hello",
        examples: hello_examples,
        check: hello,
        rounds: 5000,
    },
    Target {
        name: "peer-refusal",
        examples: refusal_examples,
        check: refusal,
        rounds: 2000,
    },
    Target {
        name: "configuration",
        examples: configuration_examples,
        check: configuration,
        rounds: 10_000,
    },
    Target {
        name: "bench-hpack",
        examples: hpack_examples,
        check: hpack_block,
        rounds: 2000,
    },
    Target {
        name: "bench-http2",
        examples: http2_examples,
        check: http2_frames,
        rounds: 500,
    },
];

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [
        &[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream],
        payload,
    ]
    .concat()
}

fn authority_examples() -> Vec<Vec<u8>> {
    let coded = b"\x02\0\0\0\0\x0f\x3f\x01\x40\x01k\x01v\x41\x8f\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x09\x97\x5f\0\0";
    let headers = [
        frame(1, 4, 1, b"\x83\x86\x44\x02/a\x41\x08http://a"),
        frame(1, 0x2c, 1, coded),
        [
            frame(1, 0, 1, b"\x44\x02/a\x40\x0a:auth"),
            frame(9, 4, 1, b"ority\x07a:1,b:2"),
        ]
        .concat(),
    ];
    let connection = |headers| {
        [
            frame(4, 0, 0, &[0, 3, 0, 0, 0, 100]),
            headers,
            frame(0, 1, 1, b"http://"),
            frame(1, 5, 3, b"\x83\xbf\xbe"),
            frame(1, 5, 5, b"\x7e\x03a:1\xc0"),
        ]
        .concat()
    };
    headers.map(connection).into()
}

/// What the server reads does not depend on how the bytes are split, is not longer, and has nothing left to remove.
/// Returns whether it differs from the input.
fn authority(input: &[u8]) -> bool {
    let passed = |sent: &[u8], piece: usize| {
        let mut filter = AuthorityFilter::new(16_384, 16_384);
        let mut read = Vec::new();
        for bytes in sent.chunks(piece) {
            read.extend_from_slice(&bytes[..filter.take_in(bytes)]);
            while let Some(more) = filter.read(piece.div_ceil(2)) {
                read.extend_from_slice(&more);
            }
        }
        read
    };
    let whole = passed(input, usize::MAX);
    assert_eq!(whole, passed(input, 1 + input.len() % 11));
    assert!(whole.len() <= input.len());
    assert_eq!(whole, passed(&whole, usize::MAX));
    !input.starts_with(&whole)
}

fn certificate_examples() -> Vec<Vec<u8>> {
    // Ed25519 signs without randomness, so the example is the same in each run.
    let key = rcgen::KeyPair::from_pem(include_str!("../included/ed25519.key")).unwrap();
    let hosts = ["a.example", "127.0.0.1", "::1"].map(str::to_owned);
    let certificate = rcgen::CertificateParams::new(hosts)
        .unwrap()
        .self_signed(&key)
        .unwrap();
    vec![certificate.der().to_vec()]
}

fn certificate(input: &[u8]) -> bool {
    let certificate = input.into();
    let hosts = kvorum_tls::Hosts::of(&certificate);
    kvorum_tls::common_name(&certificate).is_some() && !hosts.names.is_empty()
}

fn snapshot_meta() -> SnapshotMeta {
    let mut configuration = Configuration::of_voters([1, 2, 3]);
    configuration.learners.insert(4);
    SnapshotMeta {
        last: LogId { term: 2, index: 9 },
        configuration,
    }
}

fn config_entry() -> Bytes {
    let (configuration, context) = (snapshot_meta().configuration, Bytes::from_static(b"context"));
    ConfigEntry {
        configuration,
        context,
    }
    .encode()
}

fn peer_message_examples() -> Vec<Vec<u8>> {
    use MessageBody::*;
    let (id, epoch, round, campaign, commit) = (1, 2, 3, 4, 5);
    let (last, read) = (
        LogId { term: 2, index: 9 },
        ReadId {
            member: 1,
            boot: 2,
            counter: 3,
        },
    );
    let entries = [
        (10, EntryKind::Command, Bytes::from_static(b"command")),
        (11, EntryKind::Config, config_entry()),
    ];
    let entries = entries
        .map(|(index, kind, data)| Entry {
            term: 3,
            index,
            kind,
            data,
        })
        .into();
    let raft = [
        PreVote { campaign, last },
        PreVoteReply {
            campaign,
            asked: 3,
            granted: true,
        },
        Vote {
            campaign,
            last,
            forced: false,
        },
        VoteReply {
            campaign,
            granted: true,
        },
        Append {
            epoch,
            round,
            prev: last,
            commit,
            entries,
        },
        AppendReply {
            epoch,
            round,
            prev: 9,
            result: AppendResult::Matched(11),
        },
        AppendReply {
            epoch,
            round,
            prev: 9,
            result: AppendResult::Refused { hint: last, last: 9 },
        },
        Heartbeat {
            epoch,
            round,
            commit,
            keep: 1,
        },
        HeartbeatReply {
            epoch,
            round,
            boot: 1,
            installing: true,
        },
        Commit { commit },
        Snapshot {
            epoch,
            round,
            meta: snapshot_meta(),
        },
        TimeoutNow { last },
        ReadIndex { read },
        ReadIndexReply {
            read,
            index: Some(5),
            leader: 1,
        },
        HigherTerm,
        Removed,
    ];
    let raft = raft.map(|body| {
        PeerBody::Raft(Message {
            cluster: 7,
            from: 1,
            to: 2,
            term: 3,
            body,
        })
    });
    let others = [
        PeerBody::Forward {
            id,
            commands: vec![Bytes::from_static(b"one"), Bytes::from_static(b"two")],
        },
        PeerBody::ForwardAccepted {
            id,
            term: 3,
            first: 10,
        },
        PeerBody::ForwardRefused {
            id,
            why: Refusal::NoSpace,
        },
        PeerBody::Digest { index: 9, digest: 77 },
        PeerBody::LeaseCalls {
            id,
            calls: vec![(LeaseAsk::KeepAlive, 7, 1000), (LeaseAsk::TimeToLive, 8, 0)],
        },
        PeerBody::LeaseAnswers {
            id,
            answers: vec![(
                0,
                LeaseAnswer {
                    ttl_s: 5,
                    granted_s: 10,
                },
            )],
        },
        PeerBody::LeaseRefused { id },
        PeerBody::Lag(1000),
    ];
    let encode = |body| PeerMessage { from: 1, to: 2, body }.encode().to_vec();
    raft.into_iter()
        .chain(others)
        .chain(term_messages())
        .map(encode)
        .collect()
}

fn term_messages() -> [PeerBody; 6] {
    let id = ForwardId { boot: 5, number: 6 };
    let commands = vec![Bytes::from_static(b"one"), Bytes::from_static(b"two")];
    let bodies = [
        TermBody::Announcement(kvorum_raft::Announcement {
            uses_lease: false,
            rank: 1,
        }),
        TermBody::Forward { id, commands },
        TermBody::Recall(id),
        TermBody::Recalled { up_to: id, last: 9 },
        TermBody::Room(kvorum_replica::DiskRoom::default()),
        TermBody::Abandon(6),
    ];
    bodies.map(|body| PeerBody::InTerm { term: 3, body })
}

fn peer_message(input: &[u8]) -> bool {
    let Ok(message) = PeerMessage::decode(Bytes::copy_from_slice(input)) else {
        return false;
    };
    assert_eq!(PeerMessage::decode(message.encode()), Ok(message));
    true
}

fn hello_examples() -> Vec<Vec<u8>> {
    let (id, peer_addresses) = (Bytes::from_static(&[7; 16]), vec!["127.0.0.1:1".to_owned()]);
    let hello = wire::Hello {
        cluster_uuid: id.clone(),
        token_hash: id.clone(),
        incarnation: id,
        member_id: 1,
        name: "a".to_owned(),
        others: vec![wire::Whereabouts {
            member_id: 2,
            peer_addresses: peer_addresses.clone(),
        }],
        peer_addresses,
        ..Default::default()
    };
    vec![hello.encode_to_vec()]
}

fn hello(input: &[u8]) -> bool {
    let Ok(hello) = handshake::decode(wire::Hello::decode(input).ok()) else {
        return false;
    };
    assert_eq!(
        handshake::decode(Some(handshake::encode(hello.clone()))).unwrap(),
        hello
    );
    true
}

/// An input is the trailers of a failed call, one on each line.
fn refusal_examples() -> Vec<Vec<u8>> {
    crate::texts(&[
        "grpc-status: 7\ngrpc-message: member 0000000000000001 was removed\nkvorum-reason: removed-1\nkvorum-member-id-bin: AAAAAAAAAAI",
        "grpc-status: 9\nkvorum-cluster-uuid-bin: AAAAAAAAAAAAAAAAAAAABw\nkvorum-outcome: not-applied",
    ])
}

fn refusal(input: &[u8]) -> bool {
    let trailers = input.split(|byte| *byte == b'\n').filter_map(|line| {
        let (name, value) = split(line, b": ");
        Some((
            http::HeaderName::from_bytes(name).ok()?,
            http::HeaderValue::from_bytes(value).ok()?,
        ))
    });
    let Some(status) = tonic::Status::from_header_map(&trailers.collect()) else {
        return false;
    };
    kvorum_proto::Outcome::of(&status);
    refusals::parse_refusal(&status, "127.0.0.1:1", 1).is_some()
}

fn configuration_examples() -> Vec<Vec<u8>> {
    let (mut meta, mut configuration) = (Vec::new(), Vec::new());
    snapshot_meta().encode(&mut meta);
    snapshot_meta().configuration.encode(&mut configuration);
    vec![meta, configuration, config_entry().to_vec()]
}

/// The three encodings that contain a configuration of Raft.
fn configuration(input: &[u8]) -> bool {
    let mut again = Vec::new();
    if let Ok(configuration) = Configuration::decode(input) {
        configuration.encode(&mut again);
    } else if let Ok(meta) = SnapshotMeta::decode(input) {
        meta.encode(&mut again);
    } else if let Ok(entry) = ConfigEntry::decode(&Bytes::copy_from_slice(input)) {
        again = entry.encode().to_vec();
    } else {
        return false;
    }
    assert_eq!(again, input, "a configuration has one encoding");
    true
}

fn hpack_examples() -> Vec<Vec<u8>> {
    let mut request = Vec::new();
    let mut encoder = hpack::Encoder::new("a:1", Some("token"), &["/a/b"], 4096);
    encoder.request(0, &mut request);
    encoder.request(0, &mut request);
    vec![
        request,
        b"\x3f\x21\x41\x8f\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x09\x97\x5f\xbe".to_vec(),
    ]
}

fn hpack_block(input: &[u8]) -> bool {
    let mut decoder = hpack::Decoder::new();
    // The second block finds the table entries of the first.
    (0..2).all(|_| decoder.decode(input, |_, _| {}).is_ok())
}

/// An input is what a server sends to the load generator, which has three calls in progress.
fn http2_examples() -> Vec<Vec<u8>> {
    let answer = b"\0\0\0\0\x09\x0a\x02\x18\x07\x12\x01t\x18\x01";
    let frames = [
        frame(4, 0, 0, &[0, 1, 0, 0, 16, 0, 0, 4, 0, 1, 0, 0, 0, 5, 0, 0, 64, 0]),
        frame(8, 0, 0, &[0, 0, 1, 0]),
        frame(1, 0x08, 1, b"\x01\x88\0"),
        frame(9, 4, 1, b""),
        frame(0, 0, 1, &answer[..3]),
        frame(0, 0, 1, &answer[3..]),
        frame(1, 5, 1, b"\x40\x0bgrpc-status\x010"),
        frame(6, 0, 0, &[0; 8]),
        frame(0, 0, 3, &[*answer, *answer].concat()),
        frame(1, 5, 3, b"\x7e\x012\x00\x0cgrpc-message\x04a%20"),
        frame(3, 0, 5, &[0, 0, 0, 8]),
        frame(7, 0, 0, b"\0\0\0\x03\0\0\0\0why"),
    ];
    vec![frames.concat()]
}

/// Counts the calls that have ended, and those that succeeded.
#[derive(Default)]
struct Calls {
    ended: usize,
    succeeded: usize,
}

impl http2::Handler<()> for Calls {
    fn message(&mut self, (): &mut (), bytes: &[u8]) {
        let _ = (
            message::header_revision(bytes),
            message::text_field(bytes, 2),
            message::varint_field(bytes, 3),
        );
    }

    fn end(&mut self, (): (), outcome: Result<(), String>) {
        self.ended += 1;
        self.succeeded += usize::from(outcome.is_ok());
    }
}

/// Each call ends exactly once.
fn http2_frames(input: &[u8]) -> bool {
    thread_local! {
        static LISTENER: TcpListener = TcpListener::bind("127.0.0.1:0").unwrap();
    }
    // What does not fit into the socket's buffer would block the server below.
    let input = &input[..input.len().min(16 * 1024)];
    // The connection opens when it has the first frame. The others answer its calls.
    let first = input.get(2).map_or(0, |length| 9 + usize::from(*length));
    let (settings, answers) = input.split_at(first.min(input.len()));
    let (opened, mut server) = LISTENER.with(|listener| {
        std::thread::scope(|scope| {
            let server = scope.spawn(|| {
                let mut server = listener.accept().unwrap().0;
                server.write_all(settings).unwrap();
                if settings.len() != first || !settings.starts_with(&[0, 0]) {
                    // Otherwise the client would wait for the rest of the frame. It may have closed the connection.
                    let _ = server.shutdown(Shutdown::Write);
                }
                server
            });
            let opened = http2::Connection::open(
                TcpStream::connect(listener.local_addr().unwrap()).unwrap(),
                None,
                "a:1",
                None,
                &["/a/b"],
            );
            (opened, server.join().unwrap())
        })
    });
    let Ok(mut connection) = opened else {
        return false;
    };
    connection.call(0, (), 1, |out| out.push(0));
    connection.call_for_stream(0, (), 1, |out| out.push(0));
    connection.open_stream(0, ());
    server.write_all(answers).unwrap();
    server.shutdown(Shutdown::Write).unwrap();
    let mut calls = Calls::default();
    while connection.receive(&mut calls).is_ok() {}
    // The server has unread data, so closing it first resets the connection and leaves no port in TIME_WAIT.
    drop(server);
    connection.abandon("closed", &mut calls);
    assert_eq!(calls.ended, 3);
    calls.succeeded > 0
}
