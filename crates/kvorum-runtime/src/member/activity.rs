//! Connects the record of a member's activity with the rest of the member, and takes its samples.

use std::sync::Arc;
use std::time::Duration;

use kvorum_api::activity::{Certificates, SAMPLE_INTERVAL, Surroundings, now_ms};
use kvorum_api::handle::ReplicaHandle;
use kvorum_api::metrics::Metrics;
use kvorum_api::watching::WatchHandle;
use kvorum_options::MemberOptions;
use kvorum_options::etcd::{Compaction, Endpoint, Listener, Serves};

use crate::directory::aside;
use crate::peers::{PeerNet, reports};

pub(super) fn surroundings(
    options: &MemberOptions,
    net: PeerNet,
    watch: WatchHandle,
    certificates: Option<Certificates>,
) -> Surroundings {
    let mut surroundings = Surroundings::default();
    surroundings.ask_peer = Some(reports::asker(net.clone()));
    surroundings.rivals = Some(Arc::new(move || net.describe_rivals()));
    let dirs = options.clone();
    surroundings.set_aside = Some(Arc::new(move || set_aside(&dirs)));
    surroundings.certificates = certificates;
    surroundings.watch = Some(watch);
    surroundings.is_exposed = is_exposed(options);
    surroundings.compacts = options.etcd.compaction.map(|policy| policy != Compaction::Off);
    surroundings
}

/// The directories with data that was set aside.
fn set_aside(options: &MemberOptions) -> Vec<String> {
    let dirs = [&options.data_dir]
        .into_iter()
        .chain(&options.log_dir)
        .chain(&options.store_dir);
    dirs.flat_map(|dir| aside::list(dir))
        .map(|dir| dir.display().to_string())
        .collect()
}

/// Whether a client on another host is served without a certificate.
fn is_exposed(options: &MemberOptions) -> bool {
    let is_tls_open = options.tls.trusted_ca_file.is_none() || options.takes_plaintext();
    let is_open = |listener: &Listener| match &listener.at {
        _ if listener.serves == Serves::Metrics => false,
        Endpoint::Tcp(address) => !address.is_loopback(),
        Endpoint::Tls(address) => is_tls_open && !address.is_loopback(),
        Endpoint::Unix(_) => false,
    };
    (is_tls_open && options.listen_client.iter().any(|address| !address.is_loopback()))
        || options.etcd.listeners.iter().any(is_open)
}

/// Takes a sample at each multiple of the interval, so that the samples of all members line up.
pub(super) async fn take_samples(metrics: Arc<Metrics>, handle: ReplicaHandle) {
    let interval_ms = SAMPLE_INTERVAL.as_millis() as u64;
    loop {
        // A timer that is a little early must not take a sample twice.
        let left_ms = interval_ms - (now_ms() + 100) % interval_ms + 100;
        tokio::time::sleep(Duration::from_millis(left_ms)).await;
        metrics.activity().take_sample(&handle);
    }
}
