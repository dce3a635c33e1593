//! API tokens. [`Client::with_token`] makes a client that authenticates with one.

use std::time::Duration;

use crate::proto::v1;
use crate::{Client, Error};

impl Client {
    /// Creates an API token of `user`. Only this response has its secret. A `valid` of zero stands for 90 days.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the name is taken, authentication is off, or this client is no administrator or uses an API token.
    /// After [`Error::Unknown`], revoke the name before you use it again.
    pub async fn token_create(
        &self,
        user: &str,
        name: &str,
        valid: Duration,
    ) -> Result<v1::CreateTokenResponse, Error> {
        let request = v1::CreateTokenRequest {
            user: user.to_owned(),
            name: name.to_owned(),
            valid_ms: valid
                .as_nanos()
                .div_ceil(1_000_000)
                .try_into()
                .unwrap_or(u64::MAX),
        };
        self.admin("/kvorum.v1.Tokens/Create", request).await
    }

    /// The API tokens of one user or of all, including the expired ones.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn tokens(&self, user: Option<&str>) -> Result<Vec<v1::ApiToken>, Error> {
        let user = user.unwrap_or_default().to_owned();
        let request = v1::ListTokensRequest { user };
        let listed: v1::ListTokensResponse = self.read("/kvorum.v1.Tokens/List", request).await?;
        Ok(listed.tokens)
    }

    /// Revokes an API token, and ends its watches and waits.
    ///
    /// # Errors
    /// [`Error::Rejected`] if there is no such token. After [`Error::Unknown`], repeat the call.
    pub async fn token_revoke(&self, user: &str, name: &str) -> Result<(), Error> {
        let request = v1::RevokeTokenRequest {
            user: user.to_owned(),
            name: name.to_owned(),
        };
        let v1::RevokeTokenResponse {} = self.admin("/kvorum.v1.Tokens/Revoke", request).await?;
        Ok(())
    }
}
