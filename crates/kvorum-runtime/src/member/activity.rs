//! What a member's reports need from its options and its disk, and the samples of its activity.

use std::sync::Arc;
use std::time::Duration;

use kvorum_api::activity::{SAMPLE_INTERVAL, StoreSize, now_ms};
use kvorum_api::condition::{self, Condition, Occasion};
use kvorum_api::member::conditions::Detect;
use kvorum_api::member::report::Reporter;
use kvorum_api::metrics::Metrics;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_datadir::recovery::history::History;
use kvorum_datadir::recovery::kept;
use kvorum_mvcc::{LsmStore, Reader};
use kvorum_options::MemberOptions;
use kvorum_options::etcd::{Endpoint, Listener, Serves};

use crate::backup::RunningBackup;
use crate::peers::PeerNet;

/// Detects the conditions of the peers, the data directory and the backup.
pub(super) fn detector(
    options: MemberOptions,
    state: Reader<LsmStore>,
    net: PeerNet,
    backup: Option<&RunningBackup>,
) -> Detect {
    let of_backup = backup.map(RunningBackup::detector);
    Arc::new(move |condition| match (condition, &of_backup) {
        (Condition::OtherHistory, _) => net.describe_rivals(),
        (Condition::SetAside, _) => {
            let view = state.view();
            let present = History::of(&view, view.cluster().uuid);
            kept::describe_all(&options, &present)
        }
        (Condition::BackupDamaged | Condition::BackupRefused, Some(detect)) => detect(condition),
        _ => Vec::new(),
    })
}

/// Whether a client on another host is served without a certificate.
pub(super) fn is_exposed(options: &MemberOptions) -> bool {
    let is_tls_open = options.tls.trusted_ca_file.is_none() || options.takes_plaintext();
    let is_open = |listener: &Listener| match &listener.at {
        _ if listener.serves == Serves::Metrics => false,
        Endpoint::Tcp(address) => !address.is_loopback(),
        Endpoint::Tls(address) => is_tls_open && !address.is_loopback(),
        Endpoint::Unix(_) => false,
    };
    (is_tls_open
        && options
            .network
            .listen_client
            .iter()
            .any(|address| !address.is_loopback()))
        || options.etcd.listeners.iter().any(is_open)
}

/// Adds the member's conditions to its metrics.
pub(super) fn show_conditions(metrics: &Metrics, reporter: &Arc<Reporter>) {
    // A strong reference would form a cycle, which would keep the store of a stopped member open.
    let reporter = Arc::downgrade(reporter);
    metrics.source(move |page| {
        if let Some(reporter) = reporter.upgrade() {
            condition::render(&reporter.conditions.present(Occasion::Status), page);
            kvorum_api::member::site::render(&reporter.handle, page);
        }
    });
}

/// Takes a sample at each multiple of the interval, so that the samples of all members line up.
pub(super) async fn take_samples(metrics: Arc<Metrics>, handle: ReplicaHandle) {
    let interval_ms = SAMPLE_INTERVAL.as_millis() as u64;
    loop {
        // A timer that is a little early must not take a sample twice.
        let left_ms = interval_ms - (now_ms() + 100) % interval_ms + 100;
        tokio::time::sleep(Duration::from_millis(left_ms)).await;
        metrics.activity().end_sample(StoreSize {
            disk_bytes: handle.store_metrics().disk_bytes,
            keys: handle.state().facts().keys,
        });
    }
}
