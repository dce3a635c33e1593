//! etcd's Auth service: users, roles, permissions, and the login with a password, which returns a token.
//!
//! Changes are written to the Raft log. Queries are answered after a read barrier. The member that receives a password
//! also hashes it, so the Raft log contains only the hash.
//!
//! Each change also writes a message that begins with `auth:` to this member's log output. The message names the user
//! who made the change, and contains no password or token.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kvorum_api::audit::Subject;
use kvorum_api::auth::jwt::Jwt;
use kvorum_api::context::{Context, accepts_status_token};
use kvorum_api::errors::unexpected_reply;
use kvorum_api::grpc::resuming::retried;
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::reads::blocking;
use kvorum_api::rpc;
use kvorum_model::{Access, AuthCommand, Command, Error, KeyRange, Permission, Reply, Secret};
use kvorum_mvcc::AuthState;
use kvorum_proto::authpb;
use kvorum_proto::authpb::permission::Type;
use kvorum_proto::{Outcome, etcdserverpb as pb, refused, status_of};
use tonic::{Request, Response, Status};

/// Number of random letters at the beginning of a token, as in etcd. They have about 91 bits of randomness.
const TOKEN_LETTERS: usize = 16;
/// The login error of a member that can verify JWTs but has no private key to sign them.
const VERIFIES_ONLY: &str = "kvorum: this member cannot sign tokens: its --auth-token has no priv-key; log in at a \
                             member that has the private key, or get a token from your JWT issuer";

/// Describes a change for log messages, without passwords.
fn described(command: &AuthCommand) -> String {
    let keys = |range: &KeyRange| {
        let key = range.key.escape_ascii();
        match &range.end[..] {
            [] => format!("key {key}"),
            [0] => format!("keys from {key}"),
            end => format!("keys from {key} to {}", end.escape_ascii()),
        }
    };
    match command {
        AuthCommand::Enable => "enable authentication".to_owned(),
        AuthCommand::Disable => "disable authentication".to_owned(),
        AuthCommand::Authenticate { user, .. } => format!("log in user {user}"),
        AuthCommand::UserAdd { name, .. } => format!("add user {name}"),
        AuthCommand::UserDelete { name } => format!("delete user {name}"),
        AuthCommand::UserChangePassword { name, .. } => format!("change password of user {name}"),
        AuthCommand::UserGrantRole { name, role } => format!("grant role {role} to user {name}"),
        AuthCommand::UserRevokeRole { name, role } => format!("revoke role {role} from user {name}"),
        AuthCommand::RoleAdd { name } => format!("add role {name}"),
        AuthCommand::RoleDelete { name } => format!("delete role {name}"),
        AuthCommand::RoleGrantPermission { name, permission } => {
            let access = format!("{:?}", permission.access).to_lowercase();
            format!("grant role {name} {access} access to {}", keys(&permission.range))
        }
        AuthCommand::RoleRevokePermission { name, range } => {
            format!("revoke access to {} from role {name}", keys(range))
        }
        AuthCommand::TokenCreate(token) => format!("create token {} of user {}", token.name, token.user),
        AuthCommand::TokenRevoke { user, name } => format!("revoke token {name} of user {user}"),
        AuthCommand::LogOut(_) => "log out".to_owned(),
    }
}

/// The gRPC service `etcdserverpb.Auth`.
#[derive(Clone, Debug)]
pub struct AuthService(MemberApi);

impl AuthService {
    /// Creates the service.
    pub(crate) fn of(api: MemberApi) -> Self {
        AuthService(api)
    }

    /// Writes an auth command to the Raft log and waits for its result. Returns the header for the response.
    async fn change<T>(
        &self,
        request: &Request<T>,
        command: AuthCommand,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        self.change_as(Context::of(request, &self.0.handle)?, command)
            .await
    }

    async fn change_as(
        &self,
        context: Context,
        command: AuthCommand,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        let shown = described(&command);
        let command = Command::Auth(command);
        let by = match self.0.user(&context, Subject::Command(&command)).await {
            Ok(Some(user)) => user,
            Ok(None) if self.0.handle.state().auth().is_enabled() => "nobody".to_owned(),
            Ok(None) => "anybody (authentication is disabled)".to_owned(),
            Err(error) => return Err(refused(&error)),
        };
        let answer = self.0.write(&context, command).await.inspect_err(|error| {
            if error.refusal().is_some() {
                tracing::warn!(%by, change = %shown, %error, "auth: refused");
            }
        })?;
        tracing::info!(%by, change = %shown, "auth: changed");
        Ok(Some(self.0.header_of(&answer)))
    }

    /// Waits for a read barrier. Returns the caller's context, the auth state, and the header for the response.
    async fn ask<T>(
        &self,
        request: &Request<T>,
    ) -> Result<(Context, Arc<AuthState>, Option<pb::ResponseHeader>), Status> {
        let context = Context::of(request, &self.0.handle)?;
        // `AuthStatus` is open to callers with an invalid token, too. The other methods check the token afterwards.
        let anonymous = Context {
            token: None,
            ..context.clone()
        };
        self.0.barrier(&anonymous).await?;
        let state = self.0.handle.state();
        let header = self.0.header(state.facts().revision);
        Ok((context, state.auth(), Some(header)))
    }

    /// Waits for a read barrier and checks that the caller is an administrator. Returns the auth state and the header
    /// for the response.
    async fn ask_as_admin<T>(
        &self,
        request: &Request<T>,
    ) -> Result<(Arc<AuthState>, Option<pb::ResponseHeader>), Status> {
        let (context, auth, header) = self.ask(request).await?;
        self.0.require_admin(&context, Subject::Nothing).await?;
        Ok((auth, header))
    }

    /// Like [`Self::ask_as_admin`], but also lets users query their own account or roles. `is_own` receives the
    /// caller's user name and decides whether the request is such a query.
    async fn ask_about_own<T>(
        &self,
        request: &Request<T>,
        subject: Subject<'_>,
        is_own: impl FnOnce(&AuthState, &str) -> bool,
    ) -> Result<(Arc<AuthState>, Option<pb::ResponseHeader>), Status> {
        let (context, auth, header) = self.ask(request).await?;
        self.0.require_admin_or(&context, subject, is_own).await?;
        Ok((auth, header))
    }

    async fn log_in(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<pb::AuthenticateResponse, Status> {
        let mut context = Context::of(&request, &self.0.handle)?;
        // Ignore any old token in the request, because a login needs none. Ignore the client session too: a session
        // caches responses for retries, and this response contains the new token, which must not be cached.
        (context.token, context.session) = (None, None);
        let accepts_status_token = accepts_status_token(request.metadata().as_ref());
        let pb::AuthenticateRequest { name, password } = request.into_inner();
        if kvorum_proto::has_form_of_api_token(&name) {
            return Err(Outcome::NotApplied.mark(Status::invalid_argument(
                "kvorum: the name of the user is an API token, which needs no login; send it as `Authorization: Bearer`, or set \
                 KVORUM_TOKEN",
            )));
        }
        // A leader that has just lost its majority still counts as one, so the full login begins in any case.
        tokio::select! {
            biased;
            () = self.0.outage(&context), if accepts_status_token => {}
            answer = self.log_in_fully(&context, &name, &password) => return answer,
        }
        Ok(pb::AuthenticateResponse {
            token: self.0.log_in_for_status(&context, &name, password).await?,
            header: Some(self.0.header(self.0.handle.state().facts().revision)),
        })
    }

    /// Returns a token that all members accept.
    async fn log_in_fully(
        &self,
        context: &Context,
        name: &str,
        password: &str,
    ) -> Result<pb::AuthenticateResponse, Status> {
        self.0.barrier(context).await?;
        loop {
            let jwt = self.0.jwt.as_ref();
            if jwt.is_some_and(|jwt| !jwt.issues()) {
                return Err(Outcome::NotApplied.mark(Status::failed_precondition(VERIFIES_ONLY)));
            }
            let checked = self.0.check_password(context, name, password.to_owned()).await?;
            let Some(auth_revision) = checked else {
                tracing::warn!(user = %name, "auth: login failed");
                return Err(refused(&Error::AuthenticationFailed));
            };
            if let Some(jwt) = jwt {
                match self.issue(context, jwt, name, auth_revision).await? {
                    Some(answer) => return Ok(answer),
                    None => continue,
                }
            }
            let command = Command::Auth(AuthCommand::Authenticate {
                user: name.to_owned(),
                token: random_letters()?,
                auth_revision,
            });
            let answer = match self.0.write(context, command).await {
                // Users or roles have changed since the password check. The password may have changed, too, so it is
                // checked again.
                Err(error)
                    if error.refusal() == Some(&Error::OldAuthRevision)
                        && std::time::Instant::now() < context.deadline =>
                {
                    continue;
                }
                written => written?,
            };
            let header = Some(self.0.header_of(&answer));
            let Reply::Authenticated(token) = answer.reply else {
                return Err(unexpected_reply());
            };
            tracing::info!(user = %name, "auth: logged in");
            let token = String::from_utf8(token.0.into());
            let token = token.map_err(|_| Status::internal("kvorum: the token is not valid UTF-8"))?;
            self.0.note_login(&token, name);
            return Ok(pb::AuthenticateResponse { header, token });
        }
    }

    /// Signs a token for a user whose password was correct at `auth_revision`. Returns `None` if the password may have
    /// changed since then.
    async fn issue(
        &self,
        context: &Context,
        jwt: &Arc<Jwt>,
        user: &str,
        auth_revision: u64,
    ) -> Result<Option<pb::AuthenticateResponse>, Status> {
        self.0.barrier(context).await?;
        let state = self.0.handle.state();
        if state.auth().revision() != auth_revision {
            return Ok(None);
        }
        let (jwt, name) = (jwt.clone(), user.to_owned());
        let token = blocking(move || jwt.issue(&name, auth_revision)).await?;
        let token = token.map_err(|why| Status::internal(format!("kvorum: cannot sign a token: {why}")))?;
        tracing::info!(user, "auth: logged in");
        let header = Some(self.0.header(state.facts().revision));
        Ok(Some(pb::AuthenticateResponse { header, token }))
    }

    async fn add_user(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Result<pb::AuthUserAddResponse, Status> {
        self.check_first(&request, Subject::User(&request.get_ref().name))
            .await?;
        let message = request.get_ref();
        let no_password = message.options.is_some_and(|options| options.no_password);
        let password = match no_password {
            true => Secret::default(),
            // As in etcd, `UserAdd` ignores `hashed_password`. Only `UserChangePassword` uses that field.
            false => self.hash(&message.password).await?,
        };
        let command = AuthCommand::UserAdd {
            name: message.name.clone(),
            password,
            no_password,
        };
        let header = self.change(&request, command).await?;
        Ok(pb::AuthUserAddResponse { header })
    }

    async fn change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<pb::AuthUserChangePasswordResponse, Status> {
        self.check_first(&request, Subject::User(&request.get_ref().name))
            .await?;
        let message = request.get_ref();
        let password = match message.password.is_empty() {
            false => self.hash(&message.password).await?,
            true => {
                let hash = BASE64.decode(&message.hashed_password).map_err(|_| {
                    let text = "kvorum: hashedPassword is not base64";
                    Outcome::NotApplied.mark(Status::invalid_argument(text))
                })?;
                Secret(hash.into())
            }
        };
        let command = AuthCommand::UserChangePassword {
            name: message.name.clone(),
            password,
        };
        let header = self.change(&request, command).await?;
        Ok(pb::AuthUserChangePasswordResponse { header })
    }

    async fn hash(&self, password: &str) -> Result<Secret, Status> {
        let hashed = self.0.handle.passwords().hash(password.to_owned()).await;
        hashed.map_err(|status| Outcome::NotApplied.mark(status))
    }

    /// Checks that the caller is an administrator. Call this before hashing a password, so that unauthorized callers
    /// cannot make this member compute expensive hashes. Waits for a read barrier first: like any write, the request
    /// must see all earlier changes of roles, also during an election.
    async fn check_first<T>(&self, request: &Request<T>, subject: Subject<'_>) -> Result<(), Status> {
        let context = Context::of(request, &self.0.handle)?;
        let permitted = async {
            self.0.barrier(&context).await?;
            self.0.require_admin(&context, subject).await
        };
        permitted.await.map_err(|status| Outcome::NotApplied.mark(status))
    }

    async fn grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<pb::AuthRoleGrantPermissionResponse, Status> {
        self.check_first(&request, Subject::Role(&request.get_ref().name))
            .await?;
        let message = request.get_ref();
        let permission = message.perm.clone();
        let permission = permission.ok_or_else(|| refused(&Error::PermissionNotGiven))?;
        let command = AuthCommand::RoleGrantPermission {
            name: message.name.clone(),
            permission: Permission {
                access: match Type::try_from(permission.perm_type) {
                    Ok(Type::Read) => Access::Read,
                    Ok(Type::Write) => Access::Write,
                    Ok(Type::Readwrite) => Access::ReadWrite,
                    Err(_) => {
                        let text = "kvorum: unknown permission type";
                        return Err(Outcome::NotApplied.mark(Status::invalid_argument(text)));
                    }
                },
                range: KeyRange {
                    key: permission.key,
                    end: permission.range_end,
                },
            },
        };
        let header = self.change(&request, command).await?;
        Ok(pb::AuthRoleGrantPermissionResponse { header })
    }

    async fn get_role(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Result<pb::AuthRoleGetResponse, Status> {
        let role = &request.get_ref().role;
        let (auth, header) = self
            .ask_about_own(&request, Subject::Role(role), |auth, user| {
                auth.has_role(user, role)
            })
            .await?;
        let permissions = auth.role(role).map_err(|error| status_of(&error))?;
        let perm = permissions.into_iter().map(|permission| authpb::Permission {
            perm_type: match permission.access {
                Access::Read => Type::Read,
                Access::Write => Type::Write,
                Access::ReadWrite => Type::Readwrite,
            }
            .into(),
            key: permission.range.key,
            range_end: permission.range.end,
        });
        Ok(pb::AuthRoleGetResponse {
            header,
            perm: perm.collect(),
        })
    }

    async fn get_user(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Result<pb::AuthUserGetResponse, Status> {
        let name = &request.get_ref().name;
        let (auth, header) = self
            .ask_about_own(&request, Subject::User(name), |_, user| user == name)
            .await?;
        let roles = auth.user(name).map_err(|error| status_of(&error))?;
        Ok(pb::AuthUserGetResponse {
            header,
            roles: roles.map(str::to_owned).collect(),
        })
    }
}

/// Random letters for a token.
fn random_letters() -> Result<Secret, Status> {
    const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let mut letters = Vec::with_capacity(TOKEN_LETTERS);
    while letters.len() < TOKEN_LETTERS {
        let mut bytes = [0; TOKEN_LETTERS];
        getrandom::fill(&mut bytes)
            .map_err(|error| Status::internal(format!("kvorum: cannot create a token: {error}")))?;
        // Skips bytes with a value of 208 (4 × 52) or more, so that all 52 letters are equally likely.
        let fair = bytes.into_iter().filter(|byte| *byte < 4 * LETTERS.len() as u8);
        let left = TOKEN_LETTERS - letters.len();
        letters.extend(fair.map(|byte| LETTERS[byte as usize % LETTERS.len()]).take(left));
    }
    Ok(Secret(letters.into()))
}

// The gRPC methods.
impl AuthService {
    pub(crate) async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Result<Response<pb::AuthEnableResponse>, Status> {
        let call = async {
            let header = self.change(&request, AuthCommand::Enable).await?;
            Ok(pb::AuthEnableResponse { header })
        };
        self.0.counted(rpc!("Auth/AuthEnable"), call).await
    }

    pub(crate) async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Result<Response<pb::AuthDisableResponse>, Status> {
        let call = async {
            let header = self.change(&request, AuthCommand::Disable).await?;
            Ok(pb::AuthDisableResponse { header })
        };
        self.0.counted(rpc!("Auth/AuthDisable"), call).await
    }

    /// Open to every caller, as in etcd 3.7, because a client must be able to find out whether it has to log in.
    pub(crate) async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Result<Response<pb::AuthStatusResponse>, Status> {
        let call = async {
            let (_, auth, header) = self.ask(&request).await?;
            Ok(pb::AuthStatusResponse {
                header,
                enabled: auth.is_enabled(),
                auth_revision: auth.revision(),
            })
        };
        self.0.counted(rpc!("Auth/AuthStatus"), call).await
    }

    pub(crate) async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        self.0
            .counted(rpc!("Auth/Authenticate"), self.log_in(request))
            .await
            // The steps without an outcome come before the write of the token.
            .map_err(|status| retried(Outcome::NotApplied.mark_if_missing(status)))
    }

    pub(crate) async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Result<Response<pb::AuthUserAddResponse>, Status> {
        self.0.counted(rpc!("Auth/UserAdd"), self.add_user(request)).await
    }

    pub(crate) async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Result<Response<pb::AuthUserGetResponse>, Status> {
        self.0.counted(rpc!("Auth/UserGet"), self.get_user(request)).await
    }

    pub(crate) async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Result<Response<pb::AuthUserListResponse>, Status> {
        let call = async {
            let (auth, header) = self.ask_as_admin(&request).await?;
            let users = auth.users().map(str::to_owned).collect();
            Ok(pb::AuthUserListResponse { header, users })
        };
        self.0.counted(rpc!("Auth/UserList"), call).await
    }

    pub(crate) async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Result<Response<pb::AuthUserDeleteResponse>, Status> {
        let name = request.get_ref().name.clone();
        let call = async {
            let header = self.change(&request, AuthCommand::UserDelete { name }).await?;
            Ok(pb::AuthUserDeleteResponse { header })
        };
        self.0.counted(rpc!("Auth/UserDelete"), call).await
    }

    pub(crate) async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<Response<pb::AuthUserChangePasswordResponse>, Status> {
        self.0
            .counted(rpc!("Auth/UserChangePassword"), self.change_password(request))
            .await
    }

    pub(crate) async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Result<Response<pb::AuthUserGrantRoleResponse>, Status> {
        let pb::AuthUserGrantRoleRequest { user: name, role } = request.get_ref().clone();
        let call = async {
            let command = AuthCommand::UserGrantRole { name, role };
            let header = self.change(&request, command).await?;
            Ok(pb::AuthUserGrantRoleResponse { header })
        };
        self.0.counted(rpc!("Auth/UserGrantRole"), call).await
    }

    pub(crate) async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Result<Response<pb::AuthUserRevokeRoleResponse>, Status> {
        let pb::AuthUserRevokeRoleRequest { name, role } = request.get_ref().clone();
        let call = async {
            let command = AuthCommand::UserRevokeRole { name, role };
            let header = self.change(&request, command).await?;
            Ok(pb::AuthUserRevokeRoleResponse { header })
        };
        self.0.counted(rpc!("Auth/UserRevokeRole"), call).await
    }

    pub(crate) async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Result<Response<pb::AuthRoleAddResponse>, Status> {
        let name = request.get_ref().name.clone();
        let call = async {
            let header = self.change(&request, AuthCommand::RoleAdd { name }).await?;
            Ok(pb::AuthRoleAddResponse { header })
        };
        self.0.counted(rpc!("Auth/RoleAdd"), call).await
    }

    pub(crate) async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Result<Response<pb::AuthRoleGetResponse>, Status> {
        self.0.counted(rpc!("Auth/RoleGet"), self.get_role(request)).await
    }

    pub(crate) async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Result<Response<pb::AuthRoleListResponse>, Status> {
        let call = async {
            let (auth, header) = self.ask_as_admin(&request).await?;
            let roles = auth.roles().map(str::to_owned).collect();
            Ok(pb::AuthRoleListResponse { header, roles })
        };
        self.0.counted(rpc!("Auth/RoleList"), call).await
    }

    pub(crate) async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Result<Response<pb::AuthRoleDeleteResponse>, Status> {
        let name = request.get_ref().role.clone();
        let call = async {
            let header = self.change(&request, AuthCommand::RoleDelete { name }).await?;
            Ok(pb::AuthRoleDeleteResponse { header })
        };
        self.0.counted(rpc!("Auth/RoleDelete"), call).await
    }

    pub(crate) async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<pb::AuthRoleGrantPermissionResponse>, Status> {
        self.0
            .counted(rpc!("Auth/RoleGrantPermission"), self.grant_permission(request))
            .await
    }

    pub(crate) async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<pb::AuthRoleRevokePermissionResponse>, Status> {
        let pb::AuthRoleRevokePermissionRequest {
            role: name,
            key,
            range_end: end,
        } = request.get_ref().clone();
        let call = async {
            let range = KeyRange { key, end };
            let command = AuthCommand::RoleRevokePermission { name, range };
            let header = self.change(&request, command).await?;
            Ok(pb::AuthRoleRevokePermissionResponse { header })
        };
        self.0.counted(rpc!("Auth/RoleRevokePermission"), call).await
    }
}
