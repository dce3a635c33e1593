//! The service `kvorum.v1.Inspect`. This file has the methods that read keys.

mod cluster;
mod doctor;
mod moment;
mod undo;

use bytes::Bytes;
use kvorum_api::audit::Subject;
use kvorum_api::context::Context;
use kvorum_api::grpc::service::Service;
use kvorum_api::member::MemberApi;
use kvorum_api::rpc;
use kvorum_api::space::advice::share_of;
use kvorum_api::versions::version_message;
use kvorum_model::{Access, Error, ROOT_ROLE};
use kvorum_mvcc::inspect::{Difference, Part, Query, Scope, Size, Span};
use kvorum_proto::kvorum::v1 as pb;
use kvorum_proto::status_of;
use tonic::Status;

/// The most items in one response.
const LIMIT_MAX: u32 = 10_000;
const SIZES_MAX: u32 = 1000;
const SEARCH_TEXT_BYTES_MAX: usize = 1024;

pub(crate) fn service(api: MemberApi) -> Service<MemberApi> {
    /// Each handler takes the request's context and message, and then what its `with` reads from the metadata.
    macro_rules! methods {
        ($($name:literal => $handler:path $(| with $option:path)?,)*) => {
            Service::new("kvorum.v1.Inspect", api)
                $(.unary($name, |api, request| Box::pin(async move {
                    let call = async {
                        let context = Context::of(&request, &api.handle)?;
                        let (_metadata, _, message) = request.into_parts();
                        $handler(api, &context, message $(, $option(&_metadata)?)?).await
                    };
                    api.counted(rpc!(concat!("Inspect/", $name)), call).await
                })))*
        };
    }
    methods! {
        "List" => list,
        "Search" => search,
        "Usage" => usage,
        "Moment" => moment::moment,
        "Versions" => versions,
        "Changes" => changes,
        "Diff" => diff,
        "PlanUndo" => undo::plan | with undo::Leased::of,
        "Undo" => undo::undo | with undo::Leased::of,
        "Permits" => permits,
        "Top" => cluster::top,
        "Checkup" => cluster::checkup,
        "Backup" => cluster::backup,
    }
}

fn limit(given: u32, default: u32, max: u32) -> usize {
    (if given == 0 { default } else { given.min(max) }) as usize
}

fn invalid(text: &str) -> Status {
    Status::invalid_argument(format!("kvorum: {text}"))
}

async fn list(
    api: &MemberApi,
    context: &Context,
    request: pb::ListRequest,
) -> Result<pb::ListResponse, Status> {
    let part = Part::new(
        request.revision,
        request.start,
        limit(request.limit, 1000, LIMIT_MAX),
    );
    api.inspect(context, Scope::prefix(request.prefix), move |seen| {
        let folder = seen.inspector.list(&seen.scope, &part)?;
        let children = folder.children.items.into_iter().map(|child| {
            let metadata = child.metadata.unwrap_or_default();
            pb::Child {
                path: child.path,
                is_folder: child.is_folder,
                keys: child.keys,
                value_bytes: metadata.value_bytes as u64,
                mod_revision: metadata.mod_revision,
                lease: metadata.lease,
            }
        });
        Ok(pb::ListResponse {
            revision: folder.children.revision,
            children: children.collect(),
            next: folder.children.next.unwrap_or_default(),
            keys: if part.start.is_empty() { folder.keys } else { 0 },
            is_restricted: seen.scope.is_restricted(),
            is_partial: folder.is_partial,
        })
    })
    .await
}

async fn search(
    api: &MemberApi,
    context: &Context,
    request: pb::SearchRequest,
) -> Result<pb::SearchResponse, Status> {
    let part = Part::new(
        request.revision,
        request.start,
        limit(request.limit, 100, LIMIT_MAX),
    );
    let mut query = Query::new(request.text);
    query.ignore_case = request.ignore_case;
    query.beginning_bytes = request.value_bytes_max as usize;
    if request.in_keys || request.in_values {
        (query.in_keys, query.in_values) = (request.in_keys, request.in_values);
    }
    if !(1..=SEARCH_TEXT_BYTES_MAX).contains(&query.text.len()) {
        return Err(invalid("the text to search for must have 1 to 1024 bytes"));
    }
    api.inspect(context, Scope::prefix(request.prefix), move |seen| {
        let (found, searched) = seen.inspector.search(&seen.scope, &query, &part)?;
        let matches = found.items.into_iter().map(|found| {
            let in_value = found.excerpt.is_some();
            let (offset, excerpt) = found.excerpt.unwrap_or_default();
            pb::Match {
                key: found.key,
                in_key: found.in_key,
                in_value,
                excerpt,
                excerpt_offset: offset as u64,
                value_bytes: found.value_bytes as u64,
                value: found.beginning,
            }
        });
        Ok(pb::SearchResponse {
            revision: found.revision,
            matches: matches.collect(),
            next: found.next.unwrap_or_default(),
            searched,
        })
    })
    .await
}

async fn usage(
    api: &MemberApi,
    context: &Context,
    request: pb::UsageRequest,
) -> Result<pb::UsageResponse, Status> {
    let size = |size: Size| pb::Size {
        path: size.path,
        is_folder: size.is_folder,
        keys: size.keys,
        live_bytes: size.live_bytes,
        history_bytes: size.history_bytes,
    };
    let unflushed_bytes = api.handle.fill().unflushed_bytes;
    api.inspect(context, Scope::prefix(request.prefix), move |seen| {
        let usage = seen
            .inspector
            .usage(&seen.scope, limit(request.limit, 20, SIZES_MAX))?;
        let mut main_prefixes = Vec::new();
        if request.with_main_prefixes && !usage.is_partial && seen.inspector.survey()? {
            let census = seen.inspector.census(&seen.scope, unflushed_bytes)?;
            main_prefixes.extend(
                census
                    .main_prefixes()
                    .iter()
                    .map(|prefix| share_of(prefix, census.bytes())),
            );
        }
        Ok(pb::UsageResponse {
            main_prefixes,
            revision: seen.inspector.revision(),
            total: Some(size(usage.total)),
            children: usage.children.into_iter().map(size).collect(),
            largest: usage.largest.into_iter().map(size).collect(),
            is_history_estimated: usage.is_history_estimated,
            is_history_partial: usage.is_history_partial,
            is_partial: usage.is_partial,
            is_restricted: seen.scope.is_restricted(),
        })
    })
    .await
}

async fn versions(
    api: &MemberApi,
    context: &Context,
    request: pb::VersionsRequest,
) -> Result<pb::VersionsResponse, Status> {
    let part = Part::new(
        request.revision,
        Bytes::new(),
        limit(request.limit, 100, LIMIT_MAX),
    );
    let part = part.with_values(request.value_bytes_max as usize);
    api.inspect(context, one_key(request.key.clone())?, move |seen| {
        let (versions, next) = seen.inspector.versions(&seen.scope, &part)?;
        Ok(pb::VersionsResponse {
            versions: versions
                .into_iter()
                .map(|found| version_message(request.key.clone(), found))
                .collect(),
            next_revision: next.unwrap_or(0),
        })
    })
    .await
}

async fn changes(
    api: &MemberApi,
    context: &Context,
    request: pb::ChangesRequest,
) -> Result<pb::ChangesResponse, Status> {
    if !request.start.is_empty() && !Part::is_place_of_change(&request.start) {
        return Err(invalid("`start` must be the `next` of an earlier response"));
    }
    let part = Part::new(
        request.revision,
        request.start,
        limit(request.limit, 1000, LIMIT_MAX),
    );
    let part = part.with_values(request.value_bytes_max as usize);
    api.inspect(context, Scope::prefix(request.prefix), move |seen| {
        let found = seen.inspector.changes(&seen.scope, request.after, &part)?;
        Ok(pb::ChangesResponse {
            revision: found.revision,
            changes: found
                .items
                .into_iter()
                .map(|(key, found)| version_message(key, found))
                .collect(),
            next: found.next.unwrap_or_default(),
            is_restricted: seen.scope.is_restricted(),
        })
    })
    .await
}

async fn diff(
    api: &MemberApi,
    context: &Context,
    request: pb::DiffRequest,
) -> Result<pb::DiffResponse, Status> {
    if request.from < 1 || (1..request.from).contains(&request.revision) {
        return Err(invalid(
            "`from` must be a revision of at least 1, and not after `revision`",
        ));
    }
    let part = Part::new(
        request.revision,
        request.start,
        limit(request.limit, 1000, LIMIT_MAX),
    );
    let part = part.with_values(request.value_bytes_max as usize);
    api.inspect(context, Scope::prefix(request.prefix), move |seen| {
        let found = seen
            .inspector
            .differences(&seen.scope, Span::new(request.from, None), &part)?;
        Ok(pb::DiffResponse {
            revision: found.revision,
            differences: found.items.into_iter().map(difference).collect(),
            next: found.next.unwrap_or_default(),
            is_restricted: seen.scope.is_restricted(),
        })
    })
    .await
}

async fn permits(
    api: &MemberApi,
    context: &Context,
    request: pb::PermitsRequest,
) -> Result<pb::PermitsResponse, Status> {
    let subject = Subject::User(&request.user);
    api.require_token(context, subject)?;
    if !context.local {
        api.barrier(context).await?;
    }
    let is_own = |_: &_, caller: &str| request.user.is_empty() || request.user == caller;
    api.require_admin_or(context, subject, is_own).await?;
    let caller = api
        .user(context, subject)
        .await
        .map_err(|error| status_of(&error))?;
    let auth = api.handle.state().auth();
    let user = Some(request.user).filter(|user| !user.is_empty()).or(caller);
    let login = pb::Login {
        has_password: user.as_ref().is_some_and(|user| auth.has_password(user)),
        is_passwordless: user.as_ref().is_some_and(|user| auth.is_passwordless(user)),
        certificate_user: context.certified.as_deref().unwrap_or_default().to_owned(),
    };
    let mut response = pb::PermitsResponse {
        login: Some(login),
        is_auth_enabled: auth.is_enabled(),
        is_admin: true,
        ..pb::PermitsResponse::default()
    };
    let Some(user) = user else {
        return Ok(response);
    };
    let roles: Vec<&str> = auth.user(&user).map_err(|error| status_of(&error))?.collect();
    let allowing = |access: Access| {
        let allows = |role: &&&str| {
            let permissions = auth.role(role).unwrap_or_default();
            let mut ranges = permissions.iter().filter(|granted| granted.access.allows(access));
            **role == ROOT_ROLE || ranges.any(|granted| granted.range.contains(&request.key))
        };
        let roles = roles.iter().filter(|_| !request.key.is_empty()).filter(allows);
        roles.map(|role| (*role).to_owned()).collect()
    };
    (response.read_by, response.write_by) = (allowing(Access::Read), allowing(Access::Write));
    response.is_admin = roles.contains(&ROOT_ROLE);
    Ok(pb::PermitsResponse { user, ..response })
}

fn one_key(key: Bytes) -> Result<Scope, Status> {
    match key.is_empty() {
        true => Err(status_of(&Error::EmptyKey)),
        false => Ok(Scope::key(key)),
    }
}

fn difference(difference: Difference) -> pb::Difference {
    pb::Difference {
        key: difference.key,
        before: difference
            .before
            .map(|before| version_message(Bytes::new(), before)),
        after: Some(version_message(Bytes::new(), difference.after)),
    }
}
