//! The service `kvorum.v1.Replication`: what other sites ask of this one. Each answer is from a state that a leader has confirmed.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::Stream;
use kvorum_api::activity::now_ms;
use kvorum_api::audit::Subject;
use kvorum_api::context::Context;
use kvorum_api::grpc::service::Service;
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::download::Download;
use kvorum_api::member::access::reads::state_status;
use kvorum_api::member::site::Question;
use kvorum_api::replica::local::LocalState;
use kvorum_api::rpc;
use kvorum_mvcc::site::{Call, Feed, Order, SiteInfo, Wish};
use kvorum_mvcc::{Compressor, SITES, floor};
use kvorum_proto::kvorum::v1::{SiteBytes, SitePiece};
use kvorum_proto::{READS_COMPRESSED, STANDBY_LEVEL};
use tokio::sync::mpsc;
use tonic::{Request, Status};

/// Beside `root`, users with this role may copy everything, also the hashes of passwords.
const COPY_ROLE: &str = "kvorum:copy";
/// Users with this role may copy, and may stop the writes for a switch.
const FENCE_ROLE: &str = "kvorum:fence";
/// The size of a message of a stream.
const PIECE_BYTES: usize = 256 << 10;
/// Pieces of a snapshot that may wait for the standby.
const PIECES_AHEAD: usize = 8;
/// How long a pull waits for a new revision, and how often it looks for one. Writes do no work for a waiting pull.
const WAIT: Duration = Duration::from_millis(200);
const POLL: Duration = Duration::from_millis(10);
/// Less than the caller waits, so that it learns the cause.
const REHEARSAL: Duration = Duration::from_secs(5);

type Piece = Result<SitePiece, Status>;

pub(crate) fn service(api: MemberApi) -> Service<MemberApi> {
    Service::new("kvorum.v1.Replication", api)
        .unary("Call", |api, request| {
            Box::pin(api.counted(rpc!("Replication/Call"), call(api, request)))
        })
        .stream("Pull", |api, request| {
            Box::pin(api.streamed(rpc!("Replication/Pull"), false, pull(api, request)))
        })
        .stream("Snapshot", |api, request| {
            Box::pin(api.streamed(rpc!("Replication/Snapshot"), false, snapshot(api, request)))
        })
}

async fn call(api: &MemberApi, request: Request<SiteBytes>) -> Result<SiteBytes, Status> {
    let context = Context::of(&request, &api.handle)?;
    let call = Call::decode(&request.get_ref().bytes);
    // First, because a site that refuses the caller counts as one with a leader.
    api.barrier(&context).await?;
    require_right(api, &context, call.as_ref().is_some_and(Call::fences)).await?;
    let call = call.ok_or_else(malformed)?;
    let call = crate::site::duplicates::screen(api, call).await?;
    if let Call::Rehearse(caller) = &call {
        rehearse(api, caller).await?;
    }
    if let Some(order) = call.order(now_ms()) {
        obey(api, &context, order).await?;
    }
    Ok(SiteBytes {
        bytes: feed(api)?.card().encode(),
    })
}

async fn obey(api: &MemberApi, context: &Context, order: Order) -> Result<(), Status> {
    let feed = feed(api)?;
    let (card, following) = (feed.card(), feed.following());
    drop(feed);
    let is_news = match following.as_ref().and_then(|following| following.site.as_ref()) {
        Some(site) => site.is_changed_by(&order, card.id, card.revision),
        None => matches!(order, Order::Enrol(_)),
    };
    if is_news {
        api.obey(context, order).await?;
    }
    Ok(())
}

/// Fails unless the caller has all accounts, and this member can copy from it, as it must after a switch.
async fn rehearse(api: &MemberApi, caller: &SiteInfo) -> Result<(), Status> {
    let has_tokens = api.handle.state().auth().api_tokens().next().is_some();
    if caller.feature_level < kvorum_mvcc::API_TOKENS && has_tokens {
        return Err(Status::failed_precondition(format!(
            "kvorum: the switchover would end all API tokens, because the standby has feature level {}; upgrade the standby first",
            caller.feature_level
        )));
    }
    let id = caller.id;
    let question = Question {
        urls: caller.urls.clone(),
        patience: REHEARSAL,
        is_enough: Box::new(move |card| card.id == id),
    };
    let answers = crate::site::answers_to(api, question).await;
    if answers.iter().flatten().any(|card| card.id == id) {
        return Ok(());
    }
    let failures = answers.into_iter().filter_map(Result::err);
    let why = failures.max_by_key(|failure| failure.kind);
    let why = why.map_or("another cluster answers at its URLs".to_owned(), |failure| {
        failure.why
    });
    // The advice in `why` is for a standby, and would mislead the operator here.
    let cause = why.split("; ").next().unwrap_or_default();
    Err(Status::failed_precondition(format!(
        "kvorum: the primary could not become the standby afterwards: {cause}; give its members the --standby-… flags for this site"
    )))
}

async fn pull(
    api: &MemberApi,
    request: Request<SiteBytes>,
) -> Result<impl Stream<Item = Piece> + use<>, Status> {
    let context = Context::of(&request, &api.handle)?;
    require_right(api, &context, false).await?;
    let wish = Wish::decode(&request.get_ref().bytes).ok_or_else(malformed)?;
    let feature_level = announced_level(&request)?;
    let until = context.deadline.min(Instant::now() + WAIT);
    while wish.leases.is_none()
        && wish.handover_from.is_none()
        && api.handle.state().facts().revision <= wish.revision
        && Instant::now() < until
    {
        tokio::time::sleep(POLL).await;
    }
    api.barrier(&context).await?;
    let feed = feed(api)?;
    // The caller may have lost its role during the wait, before the newest changes of this feed.
    require_right(api, &context, false).await?;
    let page = api
        .reads
        .on_thread(move || feed.answer(&wish, feature_level).map(|page| page.encode()));
    let page = page.await?.map_err(|error| state_status(error.into()))?;
    Ok(futures_util::stream::iter(pieces(page, None)))
}

async fn snapshot(api: &MemberApi, request: Request<SiteBytes>) -> Result<Download<SitePiece>, Status> {
    let context = Context::of(&request, &api.handle)?;
    require_right(api, &context, false).await?;
    let feature_level = announced_level(&request)?;
    api.barrier(&context).await?;
    let state = &**api.handle.state();
    let held = crate::snapshot::held_for_client(state, "a snapshot for a standby");
    let feed = feed_of(&*held)?;
    // The barrier may have brought a change of the caller's roles.
    require_right(api, &context, false).await?;
    let reads_compressed = request.metadata().contains_key(READS_COMPRESSED);
    let mut compressor = reads_compressed.then(Compressor::default);
    let (sender, receiver) = mpsc::channel(PIECES_AHEAD);
    tokio::task::spawn_blocking(move || {
        // A send fails if the standby has disconnected.
        let mut send =
            |frame| pieces(frame, compressor.as_mut()).all(|piece| sender.blocking_send(piece).is_ok());
        if let Err(error) = feed.frames(feature_level, &mut send) {
            let _ = sender.blocking_send(Err(state_status(error.into())));
        }
    });
    Ok(Download::new(api, &context, receiver))
}

/// The feature level of the calling standby's cluster. It must get no data of a higher level.
///
/// Fails if its binary is below the [`floor`]. Such a site may still [`call`], because it must be able to fence this one.
fn announced_level(request: &Request<SiteBytes>) -> Result<u32, Status> {
    let header = |name: &str| request.metadata().get(name)?.to_str().ok();
    let version = header("user-agent").and_then(|agent| agent.strip_prefix("kvorum/"));
    if version.is_some_and(floor::excludes_version) {
        let why = floor::refusal("the standby");
        return Err(Status::failed_precondition(format!("kvorum: {why}")));
    }

    let level = header(STANDBY_LEVEL).and_then(|text| text.parse::<u32>().ok());
    level.filter(|level| *level >= SITES).ok_or_else(malformed)
}

fn pieces(mut rest: Bytes, mut compressor: Option<&mut Compressor>) -> impl Iterator<Item = Piece> {
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let raw = rest.split_to(rest.len().min(PIECE_BYTES));
        let raw_bytes = raw.len();
        let bytes = match &mut compressor {
            Some(compressor) => compressor.pack(raw),
            None => raw,
        };
        // A piece may begin within a value, so its first bytes cannot tell.
        let is_compressed = bytes.len() < raw_bytes;
        Some(Ok(SitePiece { bytes, is_compressed }))
    })
}

async fn require_right(api: &MemberApi, context: &Context, fences: bool) -> Result<(), Status> {
    api.require_token(context, Subject::Nothing)?;
    let roles: &[&str] = if fences {
        &[FENCE_ROLE]
    } else {
        &[FENCE_ROLE, COPY_ROLE]
    };
    api.require_any_role(context, roles).await
}

fn feed(api: &MemberApi) -> Result<Box<dyn Feed>, Status> {
    feed_of(&**api.handle.state())
}

fn feed_of(state: &dyn LocalState) -> Result<Box<dyn Feed>, Status> {
    // The same code as from etcd, so the standby copies this cluster through etcd's API.
    let feed = (state.cluster().feature_level >= SITES).then(|| state.feed());
    feed.ok_or_else(|| {
        Status::unimplemented(
            "kvorum: this cluster cannot have a standby that takes over; see `kvorum upgrade status`",
        )
    })
}

fn malformed() -> Status {
    Status::invalid_argument("kvorum: the request is not from a site, or from one of a later version")
}
