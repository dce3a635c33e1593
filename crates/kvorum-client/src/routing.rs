//! Chooses the endpoint of each attempt, so that a client with the endpoints of several sites follows the primary.
//!
//! A call names the site that it expects ([`kvorum_proto::site_claim`]). A client with several servers [surveys](survey) them
//! before its first call, and again when a site refuses one.

mod access;
mod site_map;
mod survey;

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use kvorum_proto::Reason;
use kvorum_proto::site_claim::{Expectation, JUST_SWITCHED, SiteClaim};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Request, Status};

pub(crate) use self::access::Access;
use self::site_map::{SiteMap, Usable};
use self::survey::Probed;
use crate::Client;
use crate::endpoint::Unreachable;
use crate::error::restored;
use crate::shared::Shared;

/// With less time left, a write stops waiting for a load balancer, so that it fails with the refusal and not with a timeout.
const BALANCER_RETRY_MIN: Duration = Duration::from_millis(750);
/// A client in use surveys this often, because a replaced primary refuses nothing until it is fenced.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// The interval while the usable endpoints fail.
const SURVEY_INTERVAL_FAILING: Duration = Duration::from_millis(200);

/// The state of a client's search for the primary.
#[derive(Debug)]
pub(crate) struct Routing {
    map: watch::Sender<SiteMap>,
    survey: Shared<(), ()>,
    /// The last probe of each endpoint.
    probes: Vec<Shared<Probed, ()>>,
    /// When the last survey began.
    surveyed: Mutex<Instant>,
}

impl Routing {
    pub(crate) fn new(endpoints: &[String]) -> Self {
        Routing {
            map: watch::Sender::new(SiteMap::new(endpoints)),
            survey: Shared::default(),
            probes: endpoints.iter().map(|_| Shared::default()).collect(),
            surveyed: Mutex::new(Instant::now()),
        }
    }

    fn is_surveyed(&self) -> bool {
        self.map.borrow().is_surveyed()
    }

    pub(crate) fn has_sites(&self) -> bool {
        self.map.borrow().has_sites()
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
    access: Access,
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
    /// Another site is the primary or may become it soon, and the client has a way to it.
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
    /// The route of the next attempt. Waits `at_most` for the first survey, or for another one if no endpoint is usable.
    pub(crate) async fn route(&self, access: Access, at_most: Duration) -> Result<Route, Unreachable> {
        let may_choose = || access == Access::Direct || self.inner.routing.is_surveyed();
        if may_choose()
            && let Some(route) = self.known_route(access)
        {
            return Ok(route);
        }
        self.survey(at_most).await;
        if !may_choose() {
            return Err(self.inner.endpoints.preferred().1.silence());
        }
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
                access,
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
                access,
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
        let deadline = Instant::now() + at_most;
        let redirect = self.redirect_among_endpoints(route, status, at_most).await;
        let awaits_balancer = route.access == Access::Write
            && status.metadata().contains_key(JUST_SWITCHED)
            && Instant::now() + BALANCER_RETRY_MIN < deadline;
        if redirect.is_none() && awaits_balancer {
            // A load balancer routes connections, not requests.
            self.inner.endpoints.at(route.position).disconnect();
            // The old primary is about to close its connections, and resets those that have sent nothing yet. That must hit a
            // probe, because it would leave the outcome of a write unknown.
            let _ = timeout_at(deadline - BALANCER_RETRY_MIN, self.probe(route.position)).await;
            return Some(Redirect::Retry);
        }
        redirect
    }

    async fn redirect_among_endpoints(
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
        if has_claim && expectation == Expectation::NoSite && map.has_sites() {
            Some(Redirect::FirstContact)
        } else if has_claim || map.spans_sites() || map.awaits_stranger() {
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
}
