//! etcd's metrics of the single checks of `/livez` and `/readyz`.

use std::collections::BTreeMap;
use std::sync::Mutex;

use super::{Exposition, Metrics};

/// By endpoint and name.
#[derive(Debug, Default)]
pub(crate) struct HealthChecks(Mutex<BTreeMap<(&'static str, &'static str), CheckResults>>);

#[derive(Debug, Default)]
struct CheckResults {
    has_passed_last: bool,
    successes: u64,
    errors: u64,
}

impl Metrics {
    /// Records the result of a check. `endpoint` is `livez` or `readyz`.
    pub fn note_health_check(&self, endpoint: &'static str, name: &'static str, has_passed: bool) {
        let mut checks = self.health_checks.0.lock().expect("no holder of the lock panics");
        let results = checks.entry((endpoint, name)).or_default();
        results.has_passed_last = has_passed;
        results.successes += u64::from(has_passed);
        results.errors += u64::from(!has_passed);
    }
}

impl HealthChecks {
    pub(crate) fn render(&self, page: &mut Exposition) {
        let checks = self.0.lock().expect("no holder of the lock panics");
        let mut family = page.gauge("etcd_server_healthcheck", "Whether a check passed the last time.");
        for (&(endpoint, name), results) in checks.iter() {
            family.sample(
                &[("name", name), ("type", endpoint)],
                u64::from(results.has_passed_last),
            );
        }
        let mut family = page.counter("etcd_server_healthchecks_total", "Results of each check.");
        for (&(endpoint, name), results) in checks.iter() {
            for (status, count) in [("success", results.successes), ("error", results.errors)] {
                family.sample(&[("name", name), ("status", status), ("type", endpoint)], count);
            }
        }
    }
}
