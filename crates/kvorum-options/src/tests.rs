use super::*;

#[test]
fn addresses_parse_and_print() {
    for good in [
        "127.0.0.1:2379",
        "localhost:0",
        "[::1]:2380",
        "node-1.kvorum.svc:2380",
        "*:8080",
    ] {
        assert_eq!(good.parse::<Address>().unwrap().to_string(), good);
    }
    for bad in [
        "",
        "2379",
        ":2379",
        "a:b",
        "::1:2380",
        "[::1:2380",
        "[x]:1",
        "a b:1",
        "h:65536",
        "ftp://h:1",
        "*.example:1",
    ] {
        let error = bad.parse::<Address>().unwrap_err().to_string();
        assert!(error.contains("host:port"), "{bad}: {error}");
    }
    let copied: Address = "https://node-1:2379/".parse().unwrap();
    assert_eq!(copied.to_string(), "node-1:2379");
}

#[test]
fn defaults_are_a_valid_lone_member() {
    let options = MemberOptions::default();
    options.validate().unwrap();
    assert_eq!(
        options.initial_members(),
        ["node-1=127.0.0.1:2380".parse().unwrap()]
    );
    assert_eq!(options.client_urls(), ["http://127.0.0.1:2379"]);
}

/// The Docker command in etcd's release notes sets `0.0.0.0` as the peer address of a single member.
#[test]
fn a_lone_member_needs_no_address_for_peers() {
    let mut options = MemberOptions {
        name: "etcd server 1 (a/b:c@d)".into(),
        ..MemberOptions::default()
    };
    options.start.initial_cluster = vec!["etcd server 1 (a/b:c@d)=0.0.0.0:2380".parse().unwrap()];
    options.validate().unwrap();
}

/// If a member has a wrong port for itself in `initial_cluster`, it must not advertise that port.
#[test]
fn a_member_is_where_it_listens_unless_the_host_differs() {
    let address = |listed: &str, listen: &str| {
        let mut options = MemberOptions::default();
        options.start.initial_cluster = vec![format!("node-1={listed}").parse().unwrap()];
        options.network.listen_peer = listen.parse().unwrap();
        options.peer_address().to_string()
    };
    assert_eq!(address("10.0.0.1:1", "10.0.0.1:2"), "10.0.0.1:2");
    assert_eq!(
        address("10.0.0.1:1", "0.0.0.0:2"),
        "10.0.0.1:1",
        "a port may be mapped"
    );
    assert_eq!(address("10.0.0.1:1", "10.0.0.1:0"), "10.0.0.1:1");
}

#[track_caller]
fn check(change: impl FnOnce(&mut MemberOptions), expected: &str) {
    let mut options = MemberOptions::default();
    change(&mut options);
    let error = options.validate().unwrap_err().to_string();
    assert!(error.contains(expected), "{error}");
    assert!(!error.contains('\n'), "{error}");
}

fn through(addresses: &[&str]) -> StartMode {
    StartMode::JoinThrough {
        addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        token: None,
    }
}

#[test]
fn contradictions_are_named() {
    let cluster =
        |text: &str| -> Vec<InitialMember> { text.split(',').map(|f| f.parse().unwrap()).collect() };
    check(|o| o.name = String::new(), "name `` must have");
    for bad in ["a,b", "a=b", "a\n", " a"] {
        check(|o| o.name = bad.into(), "must have");
    }
    check(|o| o.cluster_token = "x".repeat(256), "cluster-token");
    check(
        |o| o.start.initial_cluster = cluster("a=h:1,b=h:2"),
        "is not in initial-cluster (a, b)",
    );
    check(
        |o| o.start.initial_cluster = cluster("node-1=h:1,node-1=h:2"),
        "twice",
    );
    check(
        |o| o.start.initial_cluster = cluster("node-1=h:1,b=h:1"),
        "two members",
    );
    check(
        |o| o.start.initial_cluster = cluster("node-1=0.0.0.0:1,b=h:1"),
        "cannot reach",
    );
    check(|o| o.start.mode = StartMode::Join, "join needs");
    check(|o| o.start.mode = through(&[]), "join-through is empty");
    check(
        |o| {
            o.start.mode = through(&["h:1"]);
            o.network.listen_peer = Address::new("127.0.0.1", 0);
        },
        "advertise-peer",
    );
    check(
        |o| {
            o.start.serve_when_voter = true;
            o.network.listen_peer = o.network.listen_client[0].clone();
        },
        "with serve-when-voter, listen-peer needs a port of its own",
    );
    check(|o| o.network.listen_client.clear(), "listen-client is empty");
    check(
        |o| o.network.listen_client.push(Address::new("localhost", 2379)),
        "listen-client names 127.0.0.1:2379 and localhost:2379",
    );
    check(
        |o| o.network.listen_peer = Address::new("localhost", 2379),
        "listen-client 127.0.0.1:2379 and listen-peer localhost:2379 use the same port",
    );
    check(
        |o| o.network.listen_client.push(Address::new("0.0.0.0", 1)),
        "allow-plaintext",
    );
    check(
        |o| o.network.listen_peer = Address::new("10.0.0.1", 1),
        "listen-peer 10.0.0.1:1 can be reached",
    );
    check(
        |o| o.network.advertise_client = vec!["h:1".into()],
        "advertise-client",
    );
    check(
        |o| o.raft.election_timeout = Duration::from_millis(49),
        "election-timeout",
    );
    check(
        |o| o.raft.election_timeout = Duration::from_secs(51),
        "election-timeout",
    );
    check(
        |o| o.raft.heartbeat_interval = Duration::from_millis(151),
        "at most a fifth",
    );
    check(
        |o| o.raft.heartbeat_interval = Duration::ZERO,
        "heartbeat-interval",
    );
    check(|o| o.limits.requests_max = 0, "requests-max");
    check(|o| o.raft.append_entries_max = 0, "append-entries-max");
    check(
        |o| o.raft.check_quorum = Duration::from_millis(199),
        "check-quorum",
    );
    check(
        |o| o.storage.log_bytes_max = 2 * o.storage.memtable_bytes - 1,
        "twice memtable-bytes",
    );
    check(|o| o.compat.cors = vec!["localhost".into()], "cors: `localhost`");
}

#[test]
fn a_check_names_the_setting_as_the_user_gave_it() {
    let alias = Alias {
        key: Key::Name,
        address: None,
        word: "--id".to_owned(),
    };
    check(
        |o| (o.name, o.spelling) = ("a,name".into(), Spelling::Replaced(vec![alias])),
        "--id `a,name` must have",
    );
    check(
        |o| (o.limits.request_bytes_max, o.spelling) = (0, Spelling::Etcd),
        "max-request-bytes must be greater than 0",
    );
}

#[test]
fn members_with_certificates_have_a_port_and_an_authority_of_their_own() {
    let certify = |o: &mut MemberOptions| {
        o.peer_tls.cert_file = Some("n1.crt".into());
        o.peer_tls.key_file = Some("n1.key".into());
    };
    check(certify, "peer-cert-file needs peer-trusted-ca-file");
    check(
        |o| {
            o.peer_tls.auto = true;
            o.peer_tls.trusted_ca_file = Some("ca.crt".into());
            o.start.mode = through(&["127.0.0.1:1"]);
        },
        "peer-trusted-ca-file cannot verify the self-signed certificates of peer-auto-tls",
    );
    check(
        |o| {
            certify(o);
            o.peer_tls.trusted_ca_file = Some("ca.crt".into());
            o.network.listen_peer = o.network.listen_client[0].clone();
        },
        "with TLS, listen-peer needs a port of its own",
    );
    check(
        |o| {
            o.tls.cert_file = Some("n1.crt".into());
            o.tls.key_file = Some("n1.key".into());
            o.network.listen_peer = o.network.listen_client[0].clone();
        },
        "with TLS, listen-peer needs a port of its own",
    );
}

#[test]
fn a_request_waits_as_long_as_it_is_told_and_no_longer() {
    let limit = |configured| {
        let mut options = MemberOptions::default();
        options.serving.request_timeout = configured;
        options.request_limit()
    };
    assert_eq!(limit(Duration::from_secs(2)), Duration::from_secs(2));
    assert_eq!(limit(Duration::ZERO), Duration::from_millis(6500));
}

#[test]
fn initial_members_are_looked_for_in_the_domain_too() {
    let addresses = |initial_member: &str| {
        let mut options = MemberOptions::default();
        options.network.peer_domain = "kv.default.svc.cluster.local".into();
        options.initial_member_addresses(&initial_member.parse().unwrap())
    };
    assert_eq!(
        addresses("n1=n1:8080"),
        ["n1:8080", "n1.kv.default.svc.cluster.local:8080"]
    );
    for whole in ["n1=n1.kv:8080", "n1=localhost:8080", "n1=[fd00::1]:8080"] {
        assert_eq!(addresses(whole), [whole.strip_prefix("n1=").unwrap()]);
    }
}

#[test]
fn what_others_are_told_can_be_reached() {
    let mut options = MemberOptions {
        name: "n2".into(),
        ..MemberOptions::default()
    };
    options.start.initial_cluster = vec!["n1=a:2380".parse().unwrap(), "n2=b:2380".parse().unwrap()];
    options.network.listen_client = vec![Address::new("0.0.0.0", 2379)];
    options.network.listen_peer = Address::new("0.0.0.0", 2380);
    options.plaintext.allow = true;
    options.validate().unwrap();
    assert_eq!(options.peer_address(), Address::new("b", 2380));
    assert_eq!(options.client_urls(), ["http://b:2379"]);
}
