//! The service `kvorum.v1.Site`: shows a site, forces a switch, and repairs what one has left.

pub(crate) mod duplicates;

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use kvorum_api::activity::now_ms;
use kvorum_api::audit::Subject;
use kvorum_api::context::Context;
use kvorum_api::grpc::service::Service;
use kvorum_api::member::MemberApi;
use kvorum_api::member::site::{Question, Silence, Unanswered, site_name};
use kvorum_api::rpc;
use kvorum_mvcc::follow::{Following, Phase};
use kvorum_mvcc::site::{Kinship, Order, Relation, Role, Site, SiteId, SiteInfo};
use kvorum_proto::Outcome;
use kvorum_proto::kvorum::v1::{
    OtherSite, SiteAction, SiteChangeRequest, SiteRelation, SiteStatus, SiteStatusRequest,
};
use tonic::{Request, Status};

/// A site that has not answered after this time counts as lost. It is longer than an election.
const PATIENCE: Duration = Duration::from_secs(4);
/// With this metadata, a rejected certificate or login does not stop a failover.
const IGNORE_REJECTION_METADATA: &str = "kvorum-ignore-rejection";

pub(crate) fn service(api: MemberApi) -> Service<MemberApi> {
    Service::new("kvorum.v1.Site", api)
        .unary("Status", |api, request| {
            Box::pin(api.counted(rpc!("Site/Status"), status(api, request)))
        })
        .unary("Change", |api, request| {
            Box::pin(api.counted(rpc!("Site/Change"), change(api, request)))
        })
}

async fn status(api: &MemberApi, request: Request<SiteStatusRequest>) -> Result<SiteStatus, Status> {
    let context = Context::of(&request, &api.handle)?;
    api.require_observer(&context).await?;
    Ok(api.handle.site_status())
}

async fn change(api: &MemberApi, request: Request<SiteChangeRequest>) -> Result<SiteStatus, Status> {
    let context = Context::of(&request, &api.handle)?;
    let ignores_rejection = request
        .metadata()
        .get(IGNORE_REJECTION_METADATA)
        .is_some_and(|value| value == "true");
    let request = request.into_inner();
    let order = check(api, &context, request, ignores_rejection).await;
    let Some(order) = order.map_err(|status| Outcome::NotApplied.mark(status))? else {
        return Ok(api.handle.site_status());
    };
    if request.dry_run {
        return Ok(preview(api, order).await);
    }
    let is_force = matches!(order, Order::Force { .. });
    // Asking a site that is gone has taken much of the request's time.
    let has_changed = api.handle.order(order, api.handle.deadline(None)).await?;
    if is_force && !has_changed && api.handle.state().is_following() {
        let why = "the site has changed meanwhile; see `kvorum status`, and try again";
        return Err(Outcome::NotApplied.mark(refusal(why)));
    }
    tracing::warn!(action = ?request.action(), "an operator has changed this site");
    Ok(api.handle.site_status())
}

/// The status, with the writer that the order would choose, or what a forced site would meet.
async fn preview(api: &MemberApi, order: Order) -> SiteStatus {
    let mut status = api.handle.site_status();
    status.lacks_space = api.lacks_space();
    let mut third: Vec<_> = status
        .others
        .iter_mut()
        .filter(|other| other.id != status.writer)
        .collect();
    if matches!(
        order,
        Order::Force {
            is_detached: false,
            ..
        }
    ) && !third.is_empty()
    {
        // The lost primary is asked as well, because `--standby-of` names it. Its silence is not worth a wait.
        let urls = third.iter().flat_map(|other| other.urls.clone()).collect();
        let awaited = Mutex::new(third.iter().map(|other| other.id).collect::<BTreeSet<_>>());
        let is_last = move |card: &SiteInfo| {
            let mut awaited = awaited.lock().expect("no panic while held");
            awaited.remove(&card.id);
            awaited.is_empty()
        };
        let answers = ask_until(api, urls, is_last).await;
        let following = api.handle.state().following().unwrap_or_default();
        let lineage = following
            .site
            .as_ref()
            .map(|site| site.lineage.clone())
            .unwrap_or_default();
        let is_rival = |card: &&SiteInfo| {
            card.role == Role::Writer && lineage.kinship(&card.lineage) != Kinship::Unrelated
        };
        for rival in answers.iter().flatten().filter(is_rival) {
            let known = third.iter_mut().filter(|other| other.id == rival.id);
            known.for_each(|other| other.set_relation(SiteRelation::Rival));
        }
    }
    if let Order::Yield { rival: card, .. } | Order::Rejoin(card) = order {
        status.writer = card.id;
        status.others.retain(|other| other.id != card.id);
        status.others.push(OtherSite {
            id: card.id,
            urls: card.urls,
            ..OtherSite::default()
        });
    }
    status
}

/// The order for a request; `None` if it is carried out already.
async fn check(
    api: &MemberApi,
    context: &Context,
    request: SiteChangeRequest,
    ignores_rejection: bool,
) -> Result<Option<Order>, Status> {
    api.require_token(context, Subject::Nothing)?;
    api.require_admin(context, Subject::Nothing).await?;
    api.barrier(context).await?;
    let following = api.handle.state().following().unwrap_or_default();
    let Some(site) = &following.site else {
        return Err(refusal(match following.source != 0 && following.is_active() {
            true => {
                "this cluster copies its source through etcd's API; to use its data without the source, stop a member and \
                     run `kvorum restore` with its directory"
            }
            false => "this cluster is no standby of kvorum, and has none; check --endpoints",
        }));
    };
    let order = match request.action() {
        SiteAction::Force | SiteAction::Detach => {
            force(api, &following, site, request, ignores_rejection).await
        }
        SiteAction::Yield => yield_to_rival(api, site, request.other).await,
        SiteAction::Rejoin => rejoin(api, &following, site, request.other).await.map(Some),
        SiteAction::Forget => forget(site, request.other),
        SiteAction::None => {
            return Err(Status::invalid_argument(
                "kvorum: the request names no known action",
            ));
        }
    };
    order.map_err(|why| refusal(&why))
}

async fn force(
    api: &MemberApi,
    following: &Following,
    site: &Site,
    request: SiteChangeRequest,
    ignores_rejection: bool,
) -> Result<Option<Order>, String> {
    if site.role == Role::Writer {
        return Ok(None);
    }
    if following.phase == Phase::Promoting || following.attempts != request.promotions {
        return Err("another promotion has begun; see `kvorum status`".to_owned());
    }
    if !site.has_data() {
        return Err("this standby has not received its first copy".to_owned());
    }
    let is_detached = request.action() == SiteAction::Detach;
    if !is_detached {
        // The failover will fence whatever is at the stored URLs, so they are asked even if `--standby-of` has changed.
        let answers = ask(api, site.writer_urls().to_vec()).await;
        if let Some(why) = answers
            .iter()
            .flatten()
            .find_map(|card| objection(site, own_id(api), card))
        {
            return Err(format!(
                "cannot force a failover: {why}; for an independent copy, use `kvorum promote --detach`"
            ));
        }
        let rejection = answers
            .into_iter()
            .filter_map(Result::err)
            .find(|failure| matches!(failure.kind, Silence::Untrusted | Silence::Refusing));
        if let Some(rejection) = rejection.filter(|_| !ignores_rejection) {
            return Err(format!(
                "cannot force a failover: a certificate or login was rejected, so the primary may still take writes: {}; repair that, \
                 or stop the primary and add --ignore-rejection",
                rejection.why
            ));
        }
    }

    // The jump of revisions must cover the time without contact, even if the wall clock has stepped back.
    let earliest_ms = site.complete_ms.saturating_add(api.handle.site_status().lag_ms);
    Ok(Some(Order::Force {
        attempt: request.promotions.saturating_add(1),
        unix_ms: now_ms().max(earliest_ms),
        is_detached,
    }))
}

/// Why an answer shows that the writer is not lost.
fn objection(site: &Site, own: SiteId, card: &SiteInfo) -> Option<String> {
    if card.id == own {
        return None;
    }
    let name = site_name(card.id, &card.urls);
    let is_related = site.lineage.kinship(&card.lineage) != Kinship::Unrelated;
    match site.role {
        Role::Sealed { .. } => {
            is_related.then(|| format!("{name} answers with a leader, and will end its switchover"))
        }
        Role::Fenced { .. } => card.role.is_source().then(|| {
            format!(
                "{name} answers with a leader, and this site is fenced; save its changes with \
                 `kvorum standby changes --export FILE`, run `kvorum standby rejoin`, and then promote it"
            )
        }),
        _ => card
            .role
            .is_source()
            .then(|| format!("{name} answers with a leader, so switch over without --force")),
    }
}

async fn yield_to_rival(api: &MemberApi, site: &Site, chosen: SiteId) -> Result<Option<Order>, String> {
    if matches!(site.role, Role::Fenced { .. }) {
        return Ok(None);
    }
    let rivals = site
        .others
        .iter()
        .filter(|other| matches!(other.relation, Relation::Rival { .. }));
    let rivals: Vec<_> = rivals.filter(|_| site.role == Role::Writer).collect();
    if rivals.is_empty() {
        return Err(
            "this site is not in a split brain; to hand over to a standby, run `kvorum promote --endpoints STANDBY`"
                .to_owned(),
        );
    }
    // Otherwise both might yield.
    let urls = rivals.iter().flat_map(|rival| rival.urls.clone()).collect();
    let ids: Vec<SiteId> = rivals.iter().map(|rival| rival.id).collect();
    let is_meant = move |card: &SiteInfo| ids.contains(&card.id) && [0, card.id].contains(&chosen);
    Ok(Some(Order::Yield {
        rival: find_writer(api, urls, is_meant).await?,
        unix_ms: now_ms(),
    }))
}

async fn rejoin(
    api: &MemberApi,
    following: &Following,
    site: &Site,
    chosen: SiteId,
) -> Result<Order, String> {
    if site.role.is_source() || following.phase == Phase::Promoting {
        return Err("only a fenced site or a standby can rejoin; see `kvorum status`".to_owned());
    }
    let is_meant = move |card: &SiteInfo| [0, card.id].contains(&chosen);
    let urls = api.handle.site_links().primary_urls(site).to_vec();
    let writer = find_writer(api, urls, is_meant).await?;
    let revision = api.handle.state().facts().revision;
    if revision > 1 && writer.revision <= revision {
        return Err(format!(
            "{} is at revision {}, not above this cluster's {revision}, and revisions never go back; keep these directories, and \
             start the members with empty ones",
            site_name(writer.id, &writer.urls),
            writer.revision
        ));
    }
    if let Some(branch) = site.lower_branch(&writer) {
        let name = site_name(writer.id, &writer.urls);
        // If this is lost, the next attempt is refused, too.
        let _ = api
            .handle
            .order(Order::Note(writer), api.handle.deadline(None))
            .await;
        return Err(format!(
            "{name} lacks more than was listed: all changes after revision {branch}; run `kvorum standby changes` again, and then rejoin"
        ));
    }
    Ok(Order::Rejoin(writer))
}

fn forget(site: &Site, id: SiteId) -> Result<Option<Order>, String> {
    match site.role {
        Role::Writer if site.others.iter().any(|other| other.id == id) => Ok(Some(Order::Forget(id))),
        Role::Writer => Err(format!(
            "this site does not know a site {id:08x}; `kvorum standby list` shows the others"
        )),
        _ => Err("only the site that takes the writes can forget another one".to_owned()),
    }
}

/// The first primary that answers and is meant. Members that are silent do not delay it.
async fn find_writer(
    api: &MemberApi,
    urls: Vec<String>,
    is_meant: impl Fn(&SiteInfo) -> bool + Clone + Send + Sync + 'static,
) -> Result<SiteInfo, String> {
    let own = own_id(api);
    let is_writer = move |card: &SiteInfo| card.role == Role::Writer && card.id != own && is_meant(card);
    let answers = ask_until(api, urls, is_writer.clone()).await;
    if let Some(card) = answers.iter().flatten().find(|card| is_writer(card)) {
        return Ok(card.clone());
    }
    let failures = answers.into_iter().filter_map(Result::err);
    let why = failures.max_by_key(|failure| failure.kind);
    Err(format!(
        "cannot reach the site that takes the writes: {}; check --standby-of and the other --standby-… flags of this cluster's members",
        why.map_or("none of those that answer does".to_owned(), |failure| failure.why)
    ))
}

/// What the members at `urls` and in `--standby-of` say about their sites.
async fn ask(api: &MemberApi, urls: Vec<String>) -> Vec<Result<SiteInfo, Unanswered>> {
    ask_until(api, urls, |_| false).await
}

/// Like [`ask`], but ends with the first answer that `is_enough`.
async fn ask_until(
    api: &MemberApi,
    urls: Vec<String>,
    is_enough: impl Fn(&SiteInfo) -> bool + Send + Sync + 'static,
) -> Vec<Result<SiteInfo, Unanswered>> {
    let question = Question {
        urls,
        patience: PATIENCE,
        is_enough: Box::new(is_enough),
    };
    answers_to(api, question).await
}

pub(crate) async fn answers_to(api: &MemberApi, question: Question) -> Vec<Result<SiteInfo, Unanswered>> {
    match &api.sites {
        Some(ask) => ask(question).await,
        None => vec![Err(Unanswered {
            why: "this member cannot call other sites".to_owned(),
            kind: Silence::Refusing,
        })],
    }
}

fn own_id(api: &MemberApi) -> SiteId {
    api.handle.state().cluster().uuid as SiteId
}

fn refusal(why: &str) -> Status {
    Status::failed_precondition(format!("kvorum: {why}"))
}
