//! The service `kvorum.v1.Tokens`: creates, lists and revokes API tokens, and ends logins.

use std::time::Duration;

use kvorum_api::activity::now_ms;
use kvorum_api::audit::Subject;
use kvorum_api::auth::api_tokens;
use kvorum_api::context::Context;
use kvorum_api::grpc::service::Service;
use kvorum_api::member::MemberApi;
use kvorum_api::rpc;
use kvorum_model::units::format_duration;
use kvorum_model::{ApiToken, AuthCommand, Command, Error, Secret};
use kvorum_mvcc::API_TOKENS;
use kvorum_proto::kvorum::v1 as pb;
use kvorum_proto::{Outcome, has_form_of_api_token, status_of};
use tonic::{Request, Status};

const VALID_DEFAULT: Duration = Duration::from_hours(90 * 24);
const VALID_MAX: Duration = Duration::from_hours(3650 * 24);
const NAME_BYTES_MAX: usize = 64;

pub(crate) fn service(api: MemberApi) -> Service<MemberApi> {
    Service::new("kvorum.v1.Tokens", api)
        .unary("Create", |api, request| {
            Box::pin(api.counted(rpc!("Tokens/Create"), create(api, request)))
        })
        .unary("List", |api, request| {
            Box::pin(api.counted(rpc!("Tokens/List"), list(api, request)))
        })
        .unary("Revoke", |api, request| {
            Box::pin(api.counted(rpc!("Tokens/Revoke"), revoke(api, request)))
        })
        .unary("Logout", |api, request| {
            Box::pin(api.counted(rpc!("Tokens/Logout"), log_out(api, request)))
        })
}

async fn create(
    api: &MemberApi,
    request: Request<pb::CreateTokenRequest>,
) -> Result<pb::CreateTokenResponse, Status> {
    let mut context = Context::of(&request, &api.handle)?;
    // A retry has another secret, so a session could not repeat the response.
    context.session = None;
    let request = request.into_inner();
    let prepared = async {
        require_admin(api, &context, &request.user).await?;
        require_level(api, "cannot create an API token")?;
        if context.api_token().is_some() {
            return Err(Status::permission_denied(
                "kvorum: cannot create an API token with an API token; authenticate with a password or a certificate",
            ));
        }
        new_token(request)
    };
    let (token, created) = prepared.await.map_err(not_applied)?;

    let command = AuthCommand::TokenCreate(created.clone());
    api.write(&context, Command::Auth(command)).await?;
    tracing::info!(
        user = created.user,
        name = created.name,
        "auth: created an API token"
    );
    let created = Some(described(&created));
    Ok(pb::CreateTokenResponse { token, created })
}

/// The secret, and what the cluster stores.
fn new_token(request: pb::CreateTokenRequest) -> Result<(String, ApiToken), Status> {
    let pb::CreateTokenRequest { user, name, valid_ms } = request;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
    if !name.starts_with(char::is_alphanumeric)
        || name.len() > NAME_BYTES_MAX
        || !name.chars().all(is_allowed)
    {
        return Err(Status::invalid_argument(format!(
            "kvorum: the name of a token starts with a letter or digit, and has at most {NAME_BYTES_MAX} ASCII letters, digits \
             and `-_.@`"
        )));
    }
    if has_form_of_api_token(&name) {
        return Err(Status::invalid_argument(
            "kvorum: the name is itself an API token; choose a name that says who uses the token, such as `ci`",
        ));
    }
    let valid = match Duration::from_millis(valid_ms) {
        Duration::ZERO => VALID_DEFAULT,
        valid if valid <= VALID_MAX => valid,
        valid => {
            let [valid, max] = [valid, VALID_MAX].map(format_duration);
            let text = format!("kvorum: a token cannot be valid for {valid}: the most is {max}");
            return Err(Status::invalid_argument(text));
        }
    };

    let (secret, hash) = api_tokens::generate()
        .map_err(|error| Status::internal(format!("kvorum: cannot create a token: {error}")))?;
    let created_ms = now_ms();
    let token = ApiToken {
        hash,
        user,
        name,
        created_ms,
        expires_ms: created_ms + valid.as_millis() as u64,
    };
    Ok((secret, token))
}

async fn list(
    api: &MemberApi,
    request: Request<pb::ListTokensRequest>,
) -> Result<pb::ListTokensResponse, Status> {
    let context = Context::of(&request, &api.handle)?;
    let user = &request.get_ref().user;
    let subject = if user.is_empty() {
        Subject::Nothing
    } else {
        Subject::User(user)
    };
    api.require_token(&context, subject)?;
    api.barrier(&context).await?;
    api.require_admin(&context, subject).await?;

    let auth = api.handle.state().auth();
    if !user.is_empty() && auth.user(user).is_err() {
        return Err(status_of(&Error::UserNotFound));
    }
    let wanted = auth
        .api_tokens()
        .filter(|token| user.is_empty() || token.user == *user);
    let mut tokens: Vec<pb::ApiToken> = wanted.map(described).collect();
    tokens.sort_by(|one, other| (&one.user, &one.name).cmp(&(&other.user, &other.name)));
    Ok(pb::ListTokensResponse { tokens })
}

async fn revoke(
    api: &MemberApi,
    request: Request<pb::RevokeTokenRequest>,
) -> Result<pb::RevokeTokenResponse, Status> {
    let context = Context::of(&request, &api.handle)?;
    let pb::RevokeTokenRequest { user, name } = request.into_inner();
    require_admin(api, &context, &user).await.map_err(not_applied)?;
    require_level(api, "cannot revoke an API token").map_err(not_applied)?;
    let name = api_tokens::name_of(&api.handle.state().auth(), &user, name);
    let name = name.ok_or_else(|| not_applied(status_of(&Error::TokenNotFound)))?;

    let command = AuthCommand::TokenRevoke {
        user: user.clone(),
        name: name.clone(),
    };
    api.write(&context, Command::Auth(command)).await?;
    tracing::info!(user, name, "auth: revoked an API token");
    Ok(pb::RevokeTokenResponse {})
}

async fn log_out(api: &MemberApi, request: Request<pb::LogoutRequest>) -> Result<pb::LogoutResponse, Status> {
    let context = Context::of(&request, &api.handle)?;
    let token = simple_token(api, &context).await.map_err(not_applied)?;
    api.write(&context, Command::Auth(AuthCommand::LogOut(token)))
        .await?;
    Ok(pb::LogoutResponse {})
}

/// The caller's token, if a logout can end it.
async fn simple_token(api: &MemberApi, context: &Context) -> Result<Secret, Status> {
    api.require_token(context, Subject::Nothing)?;
    api.barrier(context).await?;
    api.require_user(context).await?;
    if !api.handle.state().auth().is_enabled() {
        return Err(status_of(&Error::AuthNotEnabled));
    }
    let why = match context.token.as_deref() {
        None => "the request has no token, so no login is to be ended",
        Some(_) if context.api_token().is_some() => {
            "the token is an API token; an administrator ends it with `kvorum token revoke USER NAME`"
        }
        Some(_) if api.jwt.is_some() => "members do not store JSON Web Tokens; discard the token",
        Some(token) => {
            require_level(api, "cannot log out")?;
            return Ok(Secret(token.to_owned().into()));
        }
    };
    Err(Status::failed_precondition(format!(
        "kvorum: cannot log out: {why}"
    )))
}

/// Also catches up, so that the feature level is current.
async fn require_admin(api: &MemberApi, context: &Context, user: &str) -> Result<(), Status> {
    api.require_token(context, Subject::User(user))?;
    api.barrier(context).await?;
    api.require_admin(context, Subject::User(user)).await
}

fn require_level(api: &MemberApi, failure: &str) -> Result<(), Status> {
    match api.handle.state().cluster().feature_level {
        API_TOKENS.. => Ok(()),
        level => Err(Status::failed_precondition(format!(
            "kvorum: {failure}: that needs feature level {API_TOKENS}, and the cluster has level {level}; finish its upgrade \
             (`kvorum upgrade status`)"
        ))),
    }
}

fn not_applied(status: Status) -> Status {
    Outcome::NotApplied.mark(status)
}

fn described(token: &ApiToken) -> pb::ApiToken {
    pb::ApiToken {
        user: token.user.clone(),
        name: token.name.clone(),
        created_ms: token.created_ms,
        expires_ms: token.expires_ms,
        is_expired: token.is_expired(now_ms()),
    }
}
