//! A kvorum member for the tests of your program. It is the real server, on threads of the test's process.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let member = kvorum_testing::Member::start().await?;
//!
//! let client = member.client();
//! client.put("greeting", "hello").await?;
//! assert_eq!(client.get_prefix("").await?[0].value, "hello");
//! # Ok(())
//! # }
//! ```

#![allow(clippy::disallowed_methods, reason = "starts a thread, and finds a free port")]

use std::io;
use std::net::TcpListener;
use std::thread::JoinHandle;
use std::time::Duration;

use kvorum_client::{Client, Options};
use kvorum_server::options::{Address, BCRYPT_COST_MIN};
use kvorum_server::runtime::ServeError;
use kvorum_server::{MemberOptions, Observer};
use tokio::sync::oneshot;

const HOST: &str = "127.0.0.1";
/// How many ports are tried. Another process can take a free port before the member binds it.
const PORTS_MAX: usize = 10;
/// Time limit for the first read. Tests run on busy machines.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The stop blocks the test's thread, so its clients cannot close their connections. The member does not wait for them.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(10);

/// An empty cluster of one member, on a free port of the loopback address. Dropping it stops the member and deletes its
/// data, so keep it in a variable.
///
/// Members share nothing, so tests can run in parallel:
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use kvorum_client::Client;
/// use kvorum_testing::Member;
///
/// let (one, other) = (Member::start().await?, Member::start().await?);
/// one.client().put("key", "value").await?;
/// assert_eq!(other.client().get("key").await?, None);
///
/// let endpoint = one.endpoint().to_owned();
/// let client = Client::connect(&endpoint).await?;
/// assert!(client.get("key").await?.is_some());
/// drop(one);
/// assert!(Client::connect(&endpoint).await.is_err());
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "dropping a member stops it"]
#[non_exhaustive]
pub struct Member {
    endpoint: String,
    /// The member stops when this is dropped.
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Member {
    /// Starts a member, and waits until it answers reads and writes.
    ///
    /// # Errors
    /// The member cannot get a port, a thread or a temporary directory, or does not become ready.
    pub async fn start() -> io::Result<Member> {
        let mut ports = 1;
        let member = loop {
            match Member::on_a_free_port().await {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && ports < PORTS_MAX => ports += 1,
                started => break started?,
            }
        };
        let client = member.client().with_timeout(START_TIMEOUT);
        client.get("ready").await.map_err(io::Error::other)?;
        Ok(member)
    }

    async fn on_a_free_port() -> io::Result<Member> {
        let directory = tempfile::Builder::new().prefix("kvorum-").tempdir()?;
        let address = Address::new(HOST, TcpListener::bind((HOST, 0))?.local_addr()?.port());
        let mut options = MemberOptions::default();
        options.data_dir = directory.path().join("data");
        options.network.listen_client = vec![address.clone()];
        options.network.listen_peer = address.clone();
        options.network.peer_threads = Some(0);
        options.serving.drain_timeout = DRAIN_TIMEOUT;
        options.auth.bcrypt_cost = BCRYPT_COST_MIN;
        let (stop, stopped) = oneshot::channel();
        let (serve, served) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name("kvorum".to_owned())
            .spawn(move || {
                // A message cannot be sent if the caller has gone away. The member then stops anyway.
                let observer = Observer::default().on_listening(|| serve.send(()).unwrap_or(()));
                let result = kvorum_server::serve(options, async { stopped.await.unwrap_or(()) }, observer);
                drop(directory);
                drop(end.send(result));
            })?;
        let member = Member {
            endpoint: address.to_string(),
            stop: Some(stop),
            thread: Some(thread),
        };
        if served.await.is_ok() {
            return Ok(member);
        }
        Err(match ended.await {
            Ok(Err(error @ ServeError::Bind { .. })) => io::Error::new(io::ErrorKind::AddrInUse, error),
            Ok(Err(error)) => io::Error::other(error),
            Ok(Ok(())) | Err(_) => io::Error::other("the member ended during its start"),
        })
    }

    /// `host:port`, for any client of kvorum or etcd.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// A new client of this member, with the default options.
    pub fn client(&self) -> Client {
        let options = Options {
            endpoints: vec![self.endpoint.clone()],
            ..Options::default()
        };
        Client::new(options).expect("a host and a port are an endpoint")
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.stop = None;
        // A panic of the thread has been printed already.
        drop(self.thread.take().map(JoinHandle::join));
    }
}
