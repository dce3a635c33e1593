//! Sets of certificates that `openssl` makes, given to etcd and to kvorum, each with its own `etcdctl`. Both must serve or
//! refuse a set, unless docs/reference/etcd.md lists the difference. Where both serve it, etcd's client must work with kvorum too,
//! and kvorum must refuse a forged twin of the client's certificate.
//!
//! - `KVORUM_DIFF_SETS` runs only the sets whose name contains its value.
//! - `KVORUM_DIFF_RSA_BITS` sets the size of the large RSA key. 8192 takes up to a minute to make.

mod sets;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::StreamExt;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use self::sets::{CLIENTS, Expected, PEERS, Set};
use crate::program::{self, Ran, eventually, free_port};
use crate::reference::tool;

const PATIENCE: Duration = Duration::from_secs(120);
const SETS_AT_ONCE: usize = 4;

/// Makes what the sets share: the RSA keys, which are slow to make, and the ordinary certificates.
const SHARED: &str = r#"
    rsa() { openssl genpkey -algorithm "${4:-RSA}" -pkeyopt "rsa_keygen_bits:$2" ${3:+-pkeyopt "$3"} -out "$1.key"; }
    rsa rsa-large "${KVORUM_DIFF_RSA_BITS:-4608}" &
    rsa rsa1024 1024; rsa rsa2048 2048; rsa rsa-pss 2048 '' RSA-PSS
    rsa rsa-exponent-3 2048 rsa_keygen_pubexp:3; rsa rsa-three-primes 2048 rsa_keygen_primes:3
    root ca; both ca ''
    wait $!"#;

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn certificates_are_served_and_refused_as_by_etcd() {
    let top = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    shell(top.path(), SHARED).await;
    let only = std::env::var("KVORUM_DIFF_SETS").unwrap_or_default();
    let sets = CLIENTS
        .iter()
        .map(|set| (set, false))
        .chain(PEERS.iter().map(|set| (set, true)));
    let sets: Vec<_> = sets.filter(|((name, ..), _)| name.contains(&only)).collect();
    assert!(!sets.is_empty(), "no set has `{only}` in its name");
    let compared = sets.iter().enumerate().map(|(at, &(set, is_for_peers))| {
        let dir = top.path().join(at.to_string());
        async move {
            let compared = compare(set, is_for_peers, &dir).await;
            // The members preallocate their logs: all sets together would take tens of gigabytes.
            let _ = fs::remove_dir_all(&dir);
            compared.map_err(|why| format!("{}: {why}", set.0))
        }
    });
    let results: Vec<_> = futures_util::stream::iter(compared)
        .buffer_unordered(SETS_AT_ONCE)
        .collect()
        .await;
    let failures: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    assert!(
        failures.is_empty(),
        "{} of {} sets:\n\n{}",
        failures.len(),
        sets.len(),
        failures.join("\n\n")
    );
    println!("{} sets of certificates compared", sets.len());
}

#[test]
fn each_difference_in_certificates_is_documented() {
    let page = fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/etcd.md"
    ))
    .unwrap();
    let page = page.split_whitespace().collect::<Vec<_>>().join(" ");
    let section = page
        .split("### ")
        .find(|section| section.starts_with("TLS "))
        .unwrap();
    for (name, _, expected) in CLIENTS.iter().chain(PEERS) {
        if let Expected::OnlyEtcd(_, listed) | Expected::OnlyKvorum(listed) = expected {
            assert!(
                section.contains(listed),
                "{name}: `{listed}` is not in docs/reference/etcd.md"
            );
        }
    }
}

async fn shell(dir: &Path, script: &str) {
    let mut command = Command::new("bash");
    program::clean(&mut command);
    command.args([
        "-c",
        &format!("{}\n{script}", include_str!("certificates/make.sh")),
    ]);
    command.envs(std::env::var_os("KVORUM_DIFF_RSA_BITS").map(|bits| ("KVORUM_DIFF_RSA_BITS", bits)));
    let output = command
        .env("KVORUM", program::binary())
        .current_dir(dir)
        .output()
        .await
        .unwrap();
    assert!(
        output.status.success(),
        "{script}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}

async fn compare(&(_, script, expected): &Set, is_for_peers: bool, dir: &Path) -> Result<(), String> {
    fs::create_dir(dir).unwrap();
    shell(dir, &format!("{script}\ncomplete")).await;
    let (by_etcd, refusal) = match expected {
        Expected::Served | Expected::ServedAsRoot | Expected::ServedNotAsRoot => (true, None),
        Expected::Refused(words) => (false, Some(words)),
        Expected::OnlyEtcd(words, _) => (true, Some(words)),
        Expected::OnlyKvorum(_) => (false, None),
    };
    for (system, is_served) in [(System::Etcd, by_etcd), (System::Kvorum, refusal.is_none())] {
        let mut members = Members::start(system, dir, is_for_peers);
        let outcome = members.serve().await;
        let failed = |what: &str| format!("{system:?} {what}: {outcome:?}\n{}", members.logs());
        if outcome.is_ok() != is_served {
            return Err(failed("has the other outcome"));
        }
        if system == System::Kvorum
            && !is_for_peers
            && !matches!(expected, Expected::OnlyKvorum(_))
            && members.has_started
        {
            // kvorum's client refuses some files before it connects. etcd's client shows that the member refuses them too.
            if members.ask(System::Etcd, "client.pem", PUT).await.is_ok() != is_served {
                return Err(failed("has the other outcome with etcd's client"));
            }
            if is_served {
                forge(dir);
                if members.ask(System::Etcd, "forged.pem", PUT).await.is_ok() {
                    return Err(failed("serves a forged certificate"));
                }
            }
        }
        if let (System::Kvorum, Some(words), Err(error)) = (system, refusal, &outcome)
            && !error.contains(words)
            && !members.will_log(words).await
        {
            return Err(failed(&format!("does not say `{words}`")));
        }
        if matches!(expected, Expected::ServedAsRoot | Expected::ServedNotAsRoot)
            && members.is_client_root().await != matches!(expected, Expected::ServedAsRoot)
        {
            return Err(failed("finds another user"));
        }
    }
    Ok(())
}

/// Writes `forged.pem`: the client's certificate with another serial number and the same signature, and its chain.
fn forge(dir: &Path) {
    let pem = fs::read_to_string(dir.join("client.pem")).unwrap();
    let text = pem.split("-----").nth(2).unwrap();
    let mut der = BASE64.decode(text.replace('\n', "")).unwrap();
    let content = |at: usize| at + 2 + usize::from(der[at + 1].saturating_sub(0x80));
    let first = content(content(0));
    // Version 1 has no field for the version.
    let serial = if der[first] == 0xa0 { first + 5 } else { first };
    let last = serial + 1 + usize::from(der[serial + 1]);
    der[last] ^= 1;
    fs::write(
        dir.join("forged.pem"),
        pem.replacen(text, &format!("\n{}\n", BASE64.encode(der)), 1),
    )
    .unwrap();
}

const PUT: &str = "put a 1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum System {
    Etcd,
    Kvorum,
}

/// One member with TLS for clients, or two with TLS between them.
struct Members<'a> {
    system: System,
    dir: &'a Path,
    is_for_peers: bool,
    /// The client port of the first member.
    port: u16,
    processes: Vec<(Child, PathBuf)>,
    has_started: bool,
}

impl<'a> Members<'a> {
    fn start(system: System, dir: &'a Path, is_for_peers: bool) -> Members<'a> {
        let (count, prefix, client, peer) = match is_for_peers {
            true => (2, "peer-", "http", "https"),
            false => (1, "", "https", "http"),
        };
        let ports: Vec<(u16, u16)> = (0..count).map(|_| (free_port(), free_port())).collect();
        let cluster = ports
            .iter()
            .map(|(_, port)| format!("m{port}={peer}://127.0.0.1:{port}"));
        let mut flags = format!(
            "--initial-cluster={} --log-level=warn --{prefix}cert-file=server.pem --{prefix}key-file=server.key \
             --{prefix}trusted-ca-file=trusted.pem --{prefix}client-cert-auth {}",
            cluster.collect::<Vec<_>>().join(","),
            fs::read_to_string(dir.join("flags")).unwrap_or_default(),
        );
        if dir.join("list").exists() {
            flags += if is_for_peers {
                " --peer-crl-file=list"
            } else {
                " --client-crl-file=list"
            };
        }
        if !is_for_peers {
            // etcd waits for an election timeout even if it is alone.
            flags += " --heartbeat-interval=10 --election-timeout=100";
        }
        let start = |&(client_port, peer_port): &(u16, u16)| {
            let (mut command, ports) = match system {
                System::Etcd => (
                    Command::new(tool("etcd-ref")),
                    format!(
                        "--client-port={client_port} --peer-port={peer_port} --unsafe-no-fsync --until-stdin-closes"
                    ),
                ),
                System::Kvorum => {
                    let client = format!("client-urls={client}://127.0.0.1:{client_port}");
                    let peer = format!("peer-urls={peer}://127.0.0.1:{peer_port}");
                    let urls = format!(
                        "--listen-{client} --advertise-{client} --listen-{peer} --initial-advertise-{peer}"
                    );
                    (program::command(["etcd"]), urls)
                }
            };
            let log = dir.join(format!("{peer_port}.log"));
            let all = format!("--name=m{peer_port} --data-dir=data{peer_port} {ports} {flags}");
            command
                .args(all.split_whitespace())
                .current_dir(dir)
                .kill_on_drop(true);
            command
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .stderr(fs::File::create(&log).unwrap());
            (command.spawn().unwrap(), log)
        };
        Members {
            system,
            dir,
            is_for_peers,
            port: ports[0].0,
            processes: ports.iter().map(start).collect(),
            has_started: false,
        }
    }

    /// Whether the members start and take a write from the system's own client.
    async fn serve(&mut self) -> Result<(), String> {
        let port = self.port;
        let has_started = eventually("the member listens or ends", PATIENCE, async || {
            match self
                .processes
                .iter_mut()
                .any(|(process, _)| process.try_wait().unwrap().is_some())
            {
                true => Some(false),
                false => tokio::net::TcpStream::connect(("127.0.0.1", port))
                    .await
                    .ok()
                    .map(|_| true),
            }
        });
        self.has_started = has_started.await;
        let is_refusal = |line: &str| {
            line.contains("certificate")
                && (line.contains("rejected connection") || line.contains("TLS handshake with"))
        };
        let refusal = eventually("a write or a refusal", PATIENCE, async || {
            let has_ended = self.processes.iter().any(|(process, _)| process.id().is_none());
            (has_ended || (self.is_for_peers && self.logs().lines().any(is_refusal))).then(|| self.logs())
        });
        tokio::select! {
            biased;
            logs = refusal => Err(logs),
            outcome = self.write() => outcome,
        }
    }

    async fn write(&self) -> Result<(), String> {
        loop {
            let outcome = self.ask(self.system, "client.pem", PUT).await;
            // Two members refuse writes until they have a leader. `serve` ends the wait.
            if outcome.is_ok() || !self.is_for_peers {
                return outcome;
            }
        }
    }

    /// Runs a command of `etcdctl`. The error is what that printed.
    async fn ask(&self, client: System, certificate: &str, words: &str) -> Result<(), String> {
        let endpoint = match self.is_for_peers {
            true => format!("--endpoints=http://127.0.0.1:{}", self.port),
            false => format!(
                "--endpoints=https://127.0.0.1:{} --cacert=trusted.pem --cert={certificate} --key=client.key",
                self.port
            ),
        };
        let arguments = format!("{endpoint} --dial-timeout=50s --command-timeout=50s {words}");
        if client == System::Kvorum {
            let mut command = program::command(["etcdctl"]);
            command.args(arguments.split_whitespace()).current_dir(self.dir);
            let ran = Ran::of(command).await;
            return (ran.code == Some(0)).then_some(()).ok_or(ran.stderr);
        }
        // etcd's client repeats a failed handshake until its timeout. Its debug log tells of the first one at once.
        let mut command = Command::new(tool("etcd-ref-ctl"));
        command
            .arg("--debug")
            .args(arguments.split_whitespace())
            .current_dir(self.dir);
        let mut process = command
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let (mut lines, mut last) = (
            BufReader::new(process.stderr.take().unwrap()).lines(),
            String::new(),
        );
        while let Some(line) = lines.next_line().await.unwrap() {
            if line.contains("TRANSIENT_FAILURE") {
                return Err(line);
            }
            last = line;
        }
        process.wait().await.unwrap().success().then_some(()).ok_or(last)
    }

    /// Turns authentication on. Only `root` may then list the users.
    async fn is_client_root(&self) -> bool {
        for words in [
            "user add root --no-password",
            "user grant-role root root",
            "auth enable",
        ] {
            self.ask(System::Etcd, "client.pem", words).await.unwrap();
        }
        self.ask(System::Etcd, "client.pem", "user list").await.is_ok()
    }

    fn logs(&self) -> String {
        self.processes
            .iter()
            .map(|(_, log)| fs::read_to_string(log).unwrap())
            .collect()
    }

    /// A member logs a failed handshake after it has closed the connection.
    async fn will_log(&self, words: &str) -> bool {
        let logged = eventually("words in the log", PATIENCE, async || {
            self.logs().contains(words).then_some(())
        });
        tokio::time::timeout(PATIENCE / 4, logged).await.is_ok()
    }
}
