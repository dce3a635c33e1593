//! Surveys: the client asks its endpoints whether they respond, and which site they belong to.
//!
//! A survey ends as soon as the client can choose an endpoint. Responses that arrive later are still recorded, so a slow link
//! hides nobody.

use std::time::Duration;

use kvorum_proto::codec::decode;
use kvorum_proto::grpc_health::v1::health_check_response::ServingStatus;
use kvorum_proto::grpc_health::v1::{HealthCheckRequest, HealthCheckResponse};
use kvorum_proto::site_claim::{Expectation, SiteClaim};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Request;

use super::site_map::{Probe, SiteMap};
use crate::Client;
use crate::call::Call;
use crate::error::{Verdict, judge};

/// The time in which a server can respond before the next one is asked too.
const HEAD_START: Duration = Duration::from_millis(60);
/// After the first response, endpoints that may belong to another site get this time. An unfenced old primary may respond first.
const OTHER_SITES_GRACE: Duration = Duration::from_secs(1);

/// The probe of an endpoint, and the position of the address that it came from.
#[derive(Clone, Debug)]
pub(super) struct Probed {
    position: usize,
    probe: Probe,
}

impl Client {
    /// Starts a survey or joins the running one. It continues in the background after `at_most`.
    pub(super) async fn survey(&self, at_most: Duration) {
        let survey = &self.inner.routing.survey;
        survey.forget();
        let start = || {
            let client = self.clone();
            async move {
                client.run_survey().await;
                Ok(())
            }
        };
        // Without a result, the caller continues with the previous map.
        let _ = timeout(at_most, survey.get(start)).await;
    }

    async fn run_survey(self) {
        let endpoints = &self.inner.endpoints;
        let routing = &self.inner.routing;
        routing.begin_interval(Duration::ZERO);
        let is_first = !routing.is_surveyed();
        let (preferred, _) = endpoints.preferred();
        let mut positions: Vec<usize> = (0..endpoints.len())
            .map(|skipped| preferred.wrapping_add(skipped))
            .collect();

        let mut running = JoinSet::new();
        let found = match endpoints.has_choice().await {
            true => self.gather(&positions, is_first, &mut running).await,
            false => Vec::new(),
        };
        // Later surveys must not move a client between the working addresses of a name.
        if is_first {
            for probed in &found {
                positions[probed.position.wrapping_sub(preferred) % endpoints.len()] = probed.position;
            }
        }
        routing.map.send_modify(|map| {
            self.record(map, &found);
            if let Some(next) = positions
                .iter()
                .find(|position| map.is_promising(**position % endpoints.len()))
            {
                endpoints.prefer(preferred, *next);
            }
        });

        tokio::spawn(async move {
            while let Some(Ok(late)) = running.join_next().await {
                self.inner
                    .routing
                    .map
                    .send_modify(|map| self.record(map, &[late]));
            }
        });
    }

    /// Probes `positions` until the client can choose among them. The unfinished probes stay in `running`.
    async fn gather(
        &self,
        positions: &[usize],
        is_first: bool,
        running: &mut JoinSet<Probed>,
    ) -> Vec<Probed> {
        let mut unasked = positions.iter();
        let mut found: Vec<Probed> = Vec::new();
        let mut grace_end = None;
        loop {
            // In an ordinary cluster any member will do, so its endpoints are asked one by one.
            let is_ordinary = is_first && !found.iter().any(|probed| probed.probe.claim().is_some());
            let is_complete = self
                .inner
                .routing
                .map
                .borrow()
                .is_complete(&self.by_endpoint(&found));
            if is_complete || (is_ordinary && grace_end.is_some()) {
                return found;
            }
            let batch = if is_ordinary { 1 } else { positions.len() };
            for position in unasked.by_ref().take(batch) {
                running.spawn(self.clone().probe_endpoint(*position));
            }

            let until = grace_end.unwrap_or_else(|| Instant::now() + HEAD_START);
            match timeout_at(until, running.join_next()).await {
                Ok(Some(Ok(probed))) => {
                    if probed.probe != Probe::Silent {
                        // The call that waits for the survey needs time too.
                        let grace = OTHER_SITES_GRACE.min(self.inner.timeout / 4);
                        grace_end.get_or_insert(Instant::now() + grace);
                    }
                    found.push(probed);
                }
                Err(_) if grace_end.is_none() => {}
                _ => return found,
            }
        }
    }

    fn by_endpoint(&self, found: &[Probed]) -> Vec<Probe> {
        let count = self.inner.endpoints.len();
        let mut probes = vec![Probe::Pending; count];
        for probed in found {
            probes[probed.position % count] = probed.probe.clone();
        }
        probes
    }

    fn record(&self, map: &mut SiteMap, found: &[Probed]) {
        if map.record(self.by_endpoint(found)) {
            self.inner.sessions.forget_all();
        }
    }

    /// Probes an endpoint, or joins the probe that an earlier survey has left running.
    async fn probe_endpoint(self, position: usize) -> Probed {
        let shared = &self.inner.routing.probes[position % self.inner.endpoints.len()];
        shared.forget();
        let start = || {
            let client = self.clone();
            async move { client.probe_addresses(position).await.ok_or(()) }
        };
        let probed = shared.get(start).await.and_then(Result::ok);
        probed.unwrap_or(Probed {
            position,
            probe: Probe::Silent,
        })
    }

    /// The first response from any address of the endpoint at `first`.
    async fn probe_addresses(&self, first: usize) -> Option<Probed> {
        let endpoints = &self.inner.endpoints;
        let mut running = JoinSet::new();
        let mut asked = 0;
        loop {
            // The count grows when the first probe has looked up the name.
            if asked < endpoints.address_count(first) {
                let client = self.clone();
                let position = first.wrapping_add(asked * endpoints.len());
                running.spawn(async move {
                    let probe = client.probe(position).await;
                    Probed { position, probe }
                });
                asked += 1;
            }
            match timeout(HEAD_START, running.join_next()).await {
                Ok(Some(Ok(probed))) if probed.probe != Probe::Silent => return Some(probed),
                Ok(None) => return None,
                _ => {}
            }
        }
    }

    /// Sends a health check, which needs neither a login nor a leader. A site refuses it with its claim.
    pub(super) async fn probe(&self, position: usize) -> Probe {
        let patience = self.inner.attempt_timeout;
        let endpoint = self.inner.endpoints.at(position);
        let Ok(channel) = endpoint.channel(patience).await else {
            return Probe::Silent;
        };

        let call = Call::new("/grpc.health.v1.Health/Check", HealthCheckRequest::default());
        let mut head = Request::new(());
        Expectation::NoSite.add_to(head.metadata_mut());
        match timeout(patience, call.send(channel, head)).await {
            Ok(Ok(answer)) => match decode::<HealthCheckResponse>(answer) {
                Ok(health) if health.status() == ServingStatus::Serving => Probe::NoClaim,
                _ => Probe::Unready,
            },
            Ok(Err(status)) if std::error::Error::source(&status).is_none() => match SiteClaim::of(&status) {
                Some(claim) => Probe::Site(claim),
                None if matches!(judge(&status), Verdict::Refused | Verdict::Unimplemented) => Probe::NoClaim,
                None => Probe::Unready,
            },
            Ok(Err(_)) | Err(_) => {
                endpoint.disconnect();
                Probe::Silent
            }
        }
    }
}
