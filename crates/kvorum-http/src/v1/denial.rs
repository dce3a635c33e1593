//! The texts of 401 and 403. etcd's errors say neither how to authenticate nor which access is missing.
//!
//! A text names only keys that the request has named. The keys of a lease may belong to another user.

use kvorum_api::activity::now_ms;
use kvorum_api::locks::LockName;
use kvorum_api::port::Secured;
use kvorum_api::time::rfc_3339;
use kvorum_model::{Access, Caller, KeyRange, RequestOp, TxnRequest};
use kvorum_mvcc::API_TOKENS;

use super::call::Call;
use super::{Failure, Kind, Route};
use crate::certificate;
use crate::precondition::Precondition;

/// An access that a request needs.
type Need = (Access, KeyRange);

/// Explains a failure that is about the caller. `txn_needs` is empty for other routes.
#[cold]
pub(super) fn explained(failure: Failure, call: &Call<'_>, route: Route, txn_needs: Vec<Need>) -> Failure {
    if route == Route::Login || !matches!(failure.kind, Kind::Unauthenticated | Kind::PermissionDenied) {
        return failure;
    }
    let has_jwt =
        call.api.jwt.is_some() && call.context.token.is_some() && call.context.api_token().is_none();
    match (failure.kind, call.api.named_user(&call.context)) {
        (Kind::PermissionDenied, Some(user)) => {
            let text = missing_access(call, &user, &needs(call, route, txn_needs));
            failure.reworded(Kind::PermissionDenied, format!("permission denied: {text}"))
        }
        // The credentials are still good, but a client would give up after a 401.
        (_, Some(_)) if !has_jwt => failure.reworded(
            Kind::Unavailable,
            "users or permissions have changed while the request was running; try again".to_owned(),
        ),
        _ => {
            let text = format!("{}; {}", what_is_wrong(call), how_to_authenticate(call));
            failure.reworded(Kind::Unauthenticated, text)
        }
    }
}

fn what_is_wrong(call: &Call<'_>) -> String {
    let auth = call.api.handle.state().auth();
    let is_basic = |token: &str| {
        token
            .get(..6)
            .is_some_and(|scheme| scheme.eq_ignore_ascii_case("Basic "))
    };
    let text = match (call.context.api_token(), call.context.token.as_deref()) {
        (Some(hash), _) => match auth.api_token(hash).filter(|token| token.is_expired(now_ms())) {
            Some(token) => return format!("the API token expired at {}", rfc_3339(token.expires_ms / 1000)),
            None => "the API token was revoked, or is not one of this cluster",
        },
        (None, Some(token)) if is_basic(token) => "Basic authentication is not supported",
        (None, Some(_)) => "invalid auth token: it is unknown or has expired",
        (None, None) => "authentication is on, and the request has no token",
    };
    text.to_owned()
}

/// The ways that work on the port of this request.
fn how_to_authenticate(call: &Call<'_>) -> String {
    let has_api_tokens = call.api.handle.state().cluster().feature_level >= API_TOKENS;
    let login = match &call.api.jwt {
        Some(jwt) if !jwt.issues() => "a token from your JWT issuer",
        _ => "a token from POST /v1/login",
    };
    let mut text = match has_api_tokens {
        true => format!(
            "send `Authorization: Bearer TOKEN` with an API token (`kvorum token create`), or {login}"
        ),
        false => format!("send `Authorization: Bearer TOKEN` with {login}"),
    };
    if call
        .head
        .extensions
        .get::<Secured>()
        .is_some_and(|secured| secured.user.is_some())
    {
        text += &format!(
            "; to act as the user of the client certificate, send `{}: true` and no token, over HTTP/2 and without a proxy",
            certificate::HEADER
        );
    }
    text
}

fn missing_access(call: &Call<'_>, user: &str, needs: &[Need]) -> String {
    let auth = call.api.handle.state().auth();
    if auth.user(user).is_err() {
        return format!("there is no user `{user}`; an administrator adds it with `kvorum user add`");
    }
    let caller = Caller {
        user: user.to_owned(),
        auth_revision: auth.revision(),
    };
    let is_missing = |(access, range): &&Need| auth.check(Some(&caller), range, *access).is_err();
    let Some((access, range)) = needs.iter().find(is_missing) else {
        return format!(
            "the user `{user}` may not access all keys of the lease, or its permissions have just changed; use a lease of your own"
        );
    };

    let verb = if *access == Access::Read { "read" } else { "write" };
    let key = String::from_utf8_lossy(&range.key);
    let keys = match range {
        _ if range.is_point() => format!("the key `{key}`"),
        _ if *range == KeyRange::prefix(b"") => "all keys".to_owned(),
        _ => format!("all keys with the prefix `{key}`"),
    };
    format!("the user `{user}` may not {verb} {keys}; it needs a role with that permission")
}

/// The accesses to the keys that the request names.
fn needs(call: &Call<'_>, route: Route, txn_needs: Vec<Need>) -> Vec<Need> {
    let named = call.query.bytes("key").or(call.query.bytes("name"));
    let named = named.unwrap_or_else(|| call.name.clone());
    let keys = match call.query.bytes("prefix") {
        None if !named.is_empty() => KeyRange::point(named.clone()),
        prefix => KeyRange::prefix(&prefix.unwrap_or_default()),
    };
    let is_conditional =
        Precondition::of(&call.head.headers).is_ok_and(|given| given != Precondition::default());
    let queue = || LockName::new(&named).keys().clone();
    match route {
        Route::Get | Route::GetOrList | Route::Watch => vec![(Access::Read, keys)],
        Route::Put | Route::Delete if is_conditional => {
            vec![(Access::Write, keys.clone()), (Access::Read, keys)]
        }
        Route::Put | Route::Delete => vec![(Access::Write, keys)],
        Route::Txn => txn_needs,
        Route::Holder => vec![(Access::Read, queue())],
        Route::Lock => vec![(Access::Read, queue()), (Access::Write, queue())],
        Route::Unlock => vec![(Access::Write, queue())],
        Route::Grant | Route::Inspect | Route::Renew | Route::Revoke | Route::Login | Route::Logout => {
            Vec::new()
        }
    }
}

pub(super) fn needs_of_txn(txn: &TxnRequest) -> Vec<Need> {
    let compared = txn
        .compare
        .iter()
        .map(|compare| (Access::Read, compare.range.clone()));
    let mut needs = Vec::from_iter(compared);
    for operation in txn.success.iter().chain(&txn.failure) {
        match operation {
            RequestOp::Range(read) => needs.push((Access::Read, read.range.clone())),
            RequestOp::Put(put) => needs.push((Access::Write, KeyRange::point(put.key.clone()))),
            RequestOp::DeleteRange(delete) => needs.push((Access::Write, delete.range.clone())),
            RequestOp::Txn(nested) => needs.extend(needs_of_txn(nested)),
        }
    }
    needs
}
