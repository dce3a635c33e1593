//! Reports when the certificates of a member expire: as a metric, and in the log.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use kvorum_api::activity;
use kvorum_api::metrics::{Exposition, Metrics};
use kvorum_api::time::rfc_3339;
use kvorum_options::MemberOptions;
use kvorum_proto::kvorum::v1::Certificate;
use kvorum_tls::{ClientOptions, PeerOptions, ServerOptions};

/// The log warns this long before a certificate expires, in seconds. `deploy/alerts.yaml` has the same time.
const WARN_BEFORE_S: u64 = 14 * 24 * 3600;
/// Interval of these warnings.
const WARN_INTERVAL: Duration = Duration::from_secs(3600);
/// Minimum interval between two reads of the files: `/metrics` needs no login, and loading keys is expensive.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// The environment variable with the CA certificates of the backup's S3 server.
const S3_CA_VARIABLE: &str = "AWS_CA_BUNDLE";

/// For each setting: its file, and the Unix time at which that expires.
type Ends = BTreeMap<&'static str, (PathBuf, u64)>;

struct Certificates {
    of_clients: ServerOptions,
    of_peers: PeerOptions,
    of_sites: ClientOptions,
    of_backup: ClientOptions,
    /// The last result, and when the files were read.
    known: Mutex<(Ends, Option<Instant>)>,
}

/// Adds the metric, and starts the task that warns. Returns the list for reports; `None` for a member without TLS.
pub(crate) fn watch(
    options: &MemberOptions,
    metrics: &Metrics,
    runtime: &tokio::runtime::Handle,
) -> Option<activity::Certificates> {
    let of_sites = options.standby.tls.clone();
    let of_backup = ClientOptions {
        ca_file: std::env::var_os(S3_CA_VARIABLE)
            .filter(|_| options.backup.to.starts_with("s3://"))
            .map(PathBuf::from),
        ..ClientOptions::default()
    };
    let dials_with_tls = of_sites != ClientOptions::default() || of_backup.ca_file.is_some();
    if !options.tls.is_on() && !options.peer_tls.is_on() && !dials_with_tls {
        return None;
    }
    let mut of_clients = options.tls.clone();
    if of_clients.auto && of_clients.cert_file.is_none() {
        // Clients may trust this file. Nobody verifies the self-signed certificate of a peer port.
        let dir = options.auto_tls_dir("client");
        (of_clients.cert_file, of_clients.key_file) = (Some(dir.join("cert.pem")), Some(dir.join("key.pem")));
    }
    let certificates = Arc::new(Certificates {
        of_clients,
        of_peers: options.peer_tls.clone(),
        of_sites,
        of_backup,
        known: Mutex::default(),
    });
    metrics.source({
        let certificates = certificates.clone();
        move |page| certificates.render(page)
    });
    let listed = certificates.clone();
    runtime.spawn(async move {
        loop {
            let certificates = certificates.clone();
            // This runtime has one thread, and that runs the replica.
            tokio::task::spawn_blocking(move || certificates.warn());
            tokio::time::sleep(WARN_INTERVAL).await;
        }
    });
    Some(Arc::new(move || listed.list()))
}

impl Certificates {
    /// A file that cannot be used keeps its former time, because the port keeps its former certificate.
    fn ends(&self) -> Ends {
        let (ends, read_at) = &mut *self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if read_at.is_none_or(|at| at.elapsed() >= READ_INTERVAL) {
            let found = self
                .of_clients
                .expiries()
                .into_iter()
                .chain(self.of_peers.expiries())
                .chain(self.of_sites.expiries("standby-cert", "standby-cacert"))
                .chain(self.of_backup.expiries("", S3_CA_VARIABLE));
            ends.extend(found.map(|(setting, file, end)| (setting, (file, end))));
            *read_at = Some(Instant::now());
        }
        ends.clone()
    }

    fn list(&self) -> Vec<Certificate> {
        let certificate = |(setting, (file, end)): (&str, (PathBuf, u64))| Certificate {
            name: format!("{setting} = {}", file.display()),
            expires_ms: end.saturating_mul(1000),
        };
        self.ends().into_iter().map(certificate).collect()
    }

    fn render(&self, page: &mut Exposition) {
        let mut family = page.gauge(
            "kvorum_certificate_expiry_timestamp_seconds",
            "Unix time at which a certificate expires, by the setting that names its file.",
        );
        for (setting, (_, end)) in self.ends() {
            family.sample(&[("setting", setting)], end);
        }
    }

    fn warn(&self) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.map_or(0, |since| since.as_secs());
        for (setting, (file, end)) in self.ends() {
            let (file, at) = (file.display(), rfc_3339(end));
            if end < now {
                tracing::error!(setting, %file, %at, "certificate has expired, so new connections fail: renew it");
            } else if end < now + WARN_BEFORE_S {
                tracing::warn!(setting, %file, %at, "certificate expires soon: renew it");
            }
        }
    }
}
