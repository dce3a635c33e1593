//! Chooses the endpoint of each attempt, so that a client with the endpoints of several sites follows the primary.
//!
//! A call names the site that it expects ([`kvorum_proto::site_claim`]). When a site refuses it, the client *surveys* its
//! endpoints: it requests the claims of all of them. A client that never meets a site never surveys.

mod access;
mod site_map;

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use kvorum_proto::Reason;
use kvorum_proto::site_claim::{Expectation, SiteClaim};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::{Code, Request, Status};

pub(crate) use self::access::Access;
use self::site_map::{Probe, SiteMap, Usable};
use crate::Client;
use crate::call::Call;
use crate::endpoint::Unreachable;
use crate::error::{Verdict, judge, restored};
use crate::proto::v1::SiteStatusRequest;
use crate::shared::Shared;

/// Time limit of a survey for connecting to an endpoint, and again for its response.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A client in use surveys this often, because a replaced primary refuses nothing until it is fenced.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// The interval while the usable endpoints fail.
const SURVEY_INTERVAL_FAILING: Duration = Duration::from_millis(200);

/// The state of a client's search for the primary.
#[derive(Debug)]
pub(crate) struct Routing {
    map: watch::Sender<SiteMap>,
    survey: Shared<(), ()>,
    /// When the last survey began.
    surveyed: Mutex<Instant>,
}

impl Routing {
    pub(crate) fn new(endpoints: usize) -> Self {
        Routing {
            map: watch::Sender::new(SiteMap::new(endpoints)),
            survey: Shared::default(),
            surveyed: Mutex::new(Instant::now()),
        }
    }

    /// Starts the next interval between surveys, if the current one has lasted for `interval`.
    fn begin_interval(&self, interval: Duration) -> bool {
        let mut surveyed = self.surveyed.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = surveyed.elapsed() >= interval;
        if is_due {
            *surveyed = Instant::now();
        }
        is_due
    }
}

/// Where one attempt goes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    /// The position among the client's endpoints.
    pub(crate) position: usize,
    expectation: Option<Expectation>,
}

impl Route {
    /// The reign of the primary, if the route leads to one.
    pub(crate) fn reign(self) -> Option<u64> {
        match self.expectation {
            Some(Expectation::Primary(reign)) => Some(reign),
            _ => None,
        }
    }

    /// A request that only the expected site executes.
    pub(crate) fn request<T>(self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(expectation) = self.expectation {
            expectation.add_to(request.metadata_mut());
        }
        request
    }
}

/// How a call continues after a site has refused it because of its role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Redirect {
    /// The client has met its first site. Nothing has failed.
    FirstContact,
    /// Another listed site is the primary, or may become it soon.
    Retry,
    /// The servers make no claims, so each endpoint gets one attempt.
    TryOthers,
}

/// Whether a site has refused a call that the primary would execute.
pub(crate) fn needs_primary(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition
        && matches!(
            Reason::of(status),
            Some(Reason::WritesElsewhere | Reason::OnlyLocalReads)
        )
}

impl Client {
    /// The route of the next attempt. If no endpoint is usable, waits `at_most` for a survey before it fails.
    pub(crate) async fn route(&self, access: Access, at_most: Duration) -> Result<Route, Unreachable> {
        if let Some(route) = self.known_route(access) {
            return Ok(route);
        }
        self.survey(at_most).await;
        self.known_route(access).ok_or_else(|| Unreachable {
            message: self
                .inner
                .routing
                .map
                .borrow()
                .obstacle(access, &self.endpoints()),
            is_final: access == Access::OneSite,
        })
    }

    /// The first usable endpoint from the preferred one on. It becomes the preferred one.
    fn known_route(&self, access: Access) -> Option<Route> {
        let endpoints = &self.inner.endpoints;
        let (preferred, _) = endpoints.preferred();
        if endpoints.len() == 1 {
            return Some(Route {
                position: preferred,
                expectation: None,
            });
        }

        let map = self.inner.routing.map.borrow();
        let route = (0..endpoints.len()).find_map(|skipped| {
            let position = preferred.wrapping_add(skipped);
            let expectation = match map.usable(position % endpoints.len(), access) {
                Usable::Yes => None,
                Usable::If(expectation) => Some(expectation),
                Usable::No => return None,
            };
            Some(Route {
                position,
                expectation,
            })
        })?;

        if route.position == preferred {
            self.refresh(&map, SURVEY_INTERVAL);
        } else {
            endpoints.prefer(preferred, route.position);
            self.refresh(&map, SURVEY_INTERVAL_FAILING);
        }
        Some(route)
    }

    /// Looks for the primary, for `at_most`, if `status` calls for that. `None` if the status keeps its usual meaning.
    pub(crate) async fn redirect(
        &self,
        route: Route,
        status: &Status,
        at_most: Duration,
    ) -> Option<Redirect> {
        let expectation = route.expectation?;
        let has_claim = SiteClaim::of(status).is_some();
        if !has_claim && !needs_primary(status) {
            return None;
        }
        self.survey(at_most).await;

        let map = self.inner.routing.map.borrow();
        let is_first = matches!(expectation, Expectation::Standby(_) | Expectation::NoSite);
        if has_claim && is_first && map.has_sites() {
            Some(Redirect::FirstContact)
        } else if has_claim || map.spans_sites() {
            Some(Redirect::Retry)
        } else {
            (!map.has_sites()).then_some(Redirect::TryOthers)
        }
    }

    /// Runs `work`, which waits on `route` without a deadline. Fails with a retryable status when the client leaves that site.
    pub(crate) async fn while_routed<T>(
        &self,
        route: Route,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        if route.expectation.is_none() {
            return work.await;
        }
        let result = tokio::select! {
            biased;
            () = self.site_left(route) => Err(Status::unavailable("another site is the primary")),
            result = work => result,
        };
        let status = match result {
            Err(status) if needs_primary(&restored(status.clone())) => restored(status),
            result => return result,
        };

        // A fenced site ends its streams with an error that is final only for a client without another site.
        match self.redirect(route, &status, self.attempt_timeout()).await {
            Some(Redirect::Retry) => Err(Status::unavailable(status.message())),
            _ => Err(status),
        }
    }

    /// Whether the site of `route` does not descend from `reign`, as after a split brain. Their revisions are then not comparable.
    pub(crate) fn has_diverged(&self, route: Route, reign: Option<u64>) -> bool {
        let index = route.position % self.inner.endpoints.len();
        reign.is_some_and(|reign| self.inner.routing.map.borrow().lacks_reign(index, reign))
    }

    async fn site_left(&self, route: Route) {
        let index = route.position % self.inner.endpoints.len();
        let mut maps = self.inner.routing.map.subscribe();
        loop {
            let has_sites = {
                let map = maps.borrow_and_update();
                if map.usable(index, Access::Read) == Usable::No {
                    return;
                }
                self.refresh(&map, SURVEY_INTERVAL);
                map.has_sites()
            };
            // The sender lives as long as this client. After a change and after the timeout alike, the loop looks again.
            if has_sites {
                let _ = timeout(SURVEY_INTERVAL, maps.changed()).await;
            } else {
                let _ = maps.changed().await;
            }
        }
    }

    /// Starts a survey in the background, if there may be several sites and the last survey is older than `interval`.
    fn refresh(&self, map: &SiteMap, interval: Duration) {
        if map.has_sites() && !map.is_one_site() && self.inner.routing.begin_interval(interval) {
            let client = self.clone();
            tokio::spawn(async move { client.survey(Duration::ZERO).await });
        }
    }

    /// Starts a survey or joins the running one. It continues in the background after `at_most`.
    async fn survey(&self, at_most: Duration) {
        let survey = &self.inner.routing.survey;
        survey.forget();
        let start = || {
            let client = self.clone();
            async move {
                client.probe_all().await;
                Ok(())
            }
        };
        // Without a result, the caller continues with the previous map.
        let _ = timeout(at_most, survey.get(start)).await;
    }

    async fn probe_all(&self) {
        let inner = &self.inner;
        inner.routing.begin_interval(Duration::ZERO);
        let tasks: Vec<_> = (0..inner.endpoints.len())
            .map(|index| tokio::spawn(self.clone().probe(index)))
            .collect();
        let mut probes = Vec::new();
        for task in tasks {
            probes.push(task.await.unwrap_or(Probe::Silent));
        }

        inner.routing.map.send_modify(|map| {
            if map.record(probes) {
                inner.sessions.forget_all();
            }
        });
    }

    /// A site returns its claim before it checks the caller, so a probe needs no login.
    async fn probe(self, index: usize) -> Probe {
        // A silent endpoint must leave time for the call that waits for the survey.
        let patience = PROBE_TIMEOUT.min(self.inner.timeout / 4);
        let endpoint = self.inner.endpoints.at(index);
        let Ok(channel) = endpoint.channel(patience).await else {
            return Probe::Silent;
        };

        let call = Call::new("/kvorum.v1.Site/Status", SiteStatusRequest {});
        let mut head = Request::new(());
        Expectation::NoSite.add_to(head.metadata_mut());
        match timeout(patience, call.send(channel, head)).await {
            Ok(Ok(_)) => Probe::NoClaim,
            Ok(Err(status)) if std::error::Error::source(&status).is_none() => match SiteClaim::of(&status) {
                Some(claim) => Probe::Site(claim),
                None if matches!(judge(&status), Verdict::Refused | Verdict::Unimplemented) => Probe::NoClaim,
                None => Probe::Silent,
            },
            Ok(Err(_)) | Err(_) => {
                endpoint.disconnect();
                Probe::Silent
            }
        }
    }
}
