//! The first contact with a cluster, which reports wrong endpoints at once.

use tokio::time::Instant;

use crate::call::{Call, Reply};
use crate::error::rejected;
use crate::proto::etcd;
use crate::{Client, Error, ErrorKind, Options};

impl Client {
    /// Connects to a cluster with the default [`Options`]. `endpoints` is a list such as `a:2379,b:2379`; see
    /// [`Options::endpoints`].
    ///
    /// # Errors
    /// As [`Client::new`] and [`Client::connected`].
    pub async fn connect(endpoints: impl AsRef<str>) -> Result<Client, Error> {
        let endpoints = endpoints.as_ref().split(',').map(str::trim);
        let options = Options {
            endpoints: endpoints
                .filter(|text| !text.is_empty())
                .map(str::to_owned)
                .collect(),
            ..Options::default()
        };
        Client::new(options)?.connected().await
    }

    /// Returns this client as soon as one server has answered, and has accepted the credentials if there are any. Each
    /// endpoint is tried once, with its share of the time limit. Later calls retry until their deadline.
    ///
    /// # Errors
    /// [`Error::Unavailable`] with the error of each endpoint if none answers. [`Error::Rejected`] if the password is
    /// wrong or missing, or the server requires TLS.
    pub async fn connected(self) -> Result<Client, Error> {
        let call = Call::new("/etcdserverpb.Maintenance/Status", etcd::StatusRequest {});
        let deadline = Instant::now() + self.timeout;
        let mut failures = Vec::new();
        for left in (1..=self.inner.endpoints.len()).rev() {
            let remaining = deadline.saturating_duration_since(Instant::now());
            match self.read_once(&call, remaining.div_f64(left as f64)).await {
                Ok(Reply::Answer(..)) => return Ok(self),
                Ok(Reply::Refusal(status)) => {
                    let error = rejected(&status);
                    // etcd shows its status only to root. Other users are connected all the same. A demand for TLS has that
                    // code too, but comes from the transport.
                    let is_answer = std::error::Error::source(&status).is_none();
                    return match error.kind() {
                        ErrorKind::PermissionDenied if is_answer => Ok(self),
                        _ => Err(error),
                    };
                }
                Err(message) => failures.push(message),
            }
        }
        Err(Error::Unavailable {
            message: failures.join("; "),
        })
    }
}
