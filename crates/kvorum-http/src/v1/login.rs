//! Exchanges a user's password for a token, and ends that token.

use http::StatusCode;
use kvorum_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use kvorum_proto::kvorum::v1::{LogoutRequest, LogoutResponse};
use serde::Deserialize;
use serde_json::json;

use super::call::Call;
use super::{Answer, Failure};
use crate::answers::json_response;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Login {
    user: String,
    password: String,
}

pub(super) async fn log_in(call: &Call<'_>, body: &[u8]) -> Answer {
    // The parser's message could quote the password.
    let Login { user, password } = serde_json::from_slice(body).map_err(|_| {
        Failure::invalid(r#"the body is not a login; send {"user":"NAME","password":"PASSWORD"}"#)
    })?;
    let request = AuthenticateRequest { name: user, password };
    let login: AuthenticateResponse = call.grpc("/etcdserverpb.Auth/Authenticate", request).await?;
    Ok(json_response(StatusCode::OK, &json!({ "token": login.token })))
}

pub(super) async fn log_out(call: &Call<'_>) -> Answer {
    let LogoutResponse {} = call.grpc("/kvorum.v1.Tokens/Logout", LogoutRequest {}).await?;
    Ok(json_response(StatusCode::OK, &json!({})))
}
