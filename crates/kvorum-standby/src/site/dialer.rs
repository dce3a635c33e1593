//! The calls to other sites.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use kvorum_api::condition::{Present, reported};
use kvorum_api::member::site::{Question, Silence, Unanswered};
use kvorum_client::proto::EtcdError;
use kvorum_client::proto::v1::SiteStatus;
use kvorum_client::words::{BAD_ENDPOINT, NOT_CONNECTED, SPEAKS_TLS};
use kvorum_client::{Bytes, Client, Code, Error, Pieces};
use kvorum_mvcc::site::{Call, Page, SiteInfo, Wish};
use kvorum_mvcc::{decompress_frame, floor};
use kvorum_options::standby::StandbyOptions;

use super::copier::Remote;
use crate::Failure;
use crate::source::connect_with;

/// After so long without progress, another member is tried. A switch that waits for it is cancelled.
const TIMEOUT: Duration = Duration::from_secs(3);
/// For a rehearsal, in which the source connects to this site and logs in.
const REHEARSAL_TIMEOUT: Duration = Duration::from_secs(7);
/// For a search after one in which no member has responded in time. On a slow disk, a login takes longer than [`TIMEOUT`].
const SLOW_SEARCH_TIMEOUT: Duration = Duration::from_secs(7);
/// How long the member that answered last is asked alone. It is far less than a read waits, so that reads leave a dead member.
const HEAD_START: Duration = Duration::from_millis(300);

/// Calls each member by itself, because the URLs may lead to several sites. It keeps the connections that work.
pub(crate) struct Dialer {
    options: StandbyOptions,
    timeout: Duration,
    members: Mutex<BTreeMap<String, Member>>,
    /// The URL at which [`Dialer::find`] has last succeeded.
    found: Mutex<Option<String>>,
    /// Whether no member has responded to the last [`Dialer::find`].
    was_silent: AtomicBool,
}

/// A member of another site.
#[derive(Clone)]
pub(crate) struct Member {
    client: Client,
    url: String,
    /// Whether the URL is in `--standby-of`.
    is_given: bool,
}

/// What a member of another site reports. The parts beside the card are empty if it has not sent them.
#[derive(Default)]
pub(super) struct Inspection {
    /// It has only the URLs that the site advertises.
    pub card: SiteInfo,
    pub site: SiteStatus,
    pub conditions: Vec<Present>,
}

/// The answer at each URL.
pub(super) type Round = BTreeMap<String, Result<Inspection, Unanswered>>;

/// The `host:port` of a URL.
pub(super) fn address(url: &str) -> &str {
    url.split_once("://")
        .map_or(url, |(_, rest)| rest)
        .trim_end_matches('/')
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic while held")
}

impl Dialer {
    pub fn new(options: &StandbyOptions) -> Dialer {
        Dialer {
            options: options.clone(),
            timeout: TIMEOUT,
            members: Mutex::default(),
            found: Mutex::default(),
            was_silent: AtomicBool::new(false),
        }
    }

    /// Asks on new connections.
    pub async fn probe(options: &StandbyOptions, question: Question) -> Vec<Result<SiteInfo, Unanswered>> {
        let dialer = Dialer {
            timeout: question.patience,
            ..Dialer::new(options)
        };
        let urls = dialer.urls(&question.urls);
        let mut calls: FuturesUnordered<_> =
            urls.iter().map(|url| dialer.call(url, Call::Describe)).collect();
        let mut answers = Vec::new();
        while let Some(answer) = calls.next().await {
            let is_enough = answer.as_ref().is_ok_and(&question.is_enough);
            answers.push(answer);
            if is_enough {
                break;
            }
        }
        answers
    }

    /// [`check_floor`] for the member in `--standby-of` that answers first.
    pub async fn check_floor(&self) -> Result<(), String> {
        let source = connect_with(&self.options, self.timeout).map_err(|error| error.to_string())?;
        check_floor(&source.with_timeout(self.timeout)).await
    }

    /// The URLs in `--standby-of`.
    pub fn given(&self) -> &[String] {
        &self.options.endpoints
    }

    /// `--standby-of`, and then the `advertised` URLs. With TLS, none of those may take the password elsewhere in plaintext.
    pub fn urls(&self, advertised: &[String]) -> Vec<String> {
        let is_secure = |url: &String| {
            self.options
                .tls
                .endpoint(url)
                .is_some_and(|(is_secure, _)| is_secure)
        };
        let needs_tls = self.options.endpoints.iter().any(is_secure);
        let mut urls = self.options.endpoints.clone();
        for url in advertised {
            if !urls.contains(url) && (is_secure(url) || !needs_tls) {
                urls.push(url.clone());
            }
        }
        urls
    }

    pub async fn call(&self, url: &str, call: Call) -> Result<SiteInfo, Unanswered> {
        self.call_within(url, call, self.timeout).await
    }

    async fn call_within(&self, url: &str, call: Call, patience: Duration) -> Result<SiteInfo, Unanswered> {
        let fences = call.fences();
        let mut member = self.member(url)?;
        member.client = member.client.with_timeout(patience);
        // After a failure, the certificates are read again.
        member.ask(call).await.map_err(|error| {
            lock(&self.members).remove(url);
            unanswered(url, fences, &error)
        })
    }

    /// Asks all members at once for their state.
    pub(super) async fn inspect_all(&self, advertised: &[String], patience: Duration) -> Round {
        let inspect = |url: String| async move {
            let answer = self.inspect(&url, patience).await;
            (url, answer)
        };
        join_all(self.urls(advertised).into_iter().map(inspect))
            .await
            .into_iter()
            .collect()
    }

    async fn inspect(&self, url: &str, patience: Duration) -> Result<Inspection, Unanswered> {
        let client = self.member(url)?.client.with_timeout(patience);
        let described = client.call_site(Call::Describe.encode()).await;
        let card = described
            .and_then(|bytes| SiteInfo::decode(&bytes).ok_or_else(unreadable))
            .map_err(|error| {
                lock(&self.members).remove(url);
                unanswered(url, false, &error)
            })?;
        let (site, status) = tokio::join!(client.site_status(), client.status());
        Ok(Inspection {
            card,
            site: site.unwrap_or_default(),
            conditions: status.as_ref().map(reported).unwrap_or_default(),
        })
    }

    /// The first member whose card `check` accepts. Otherwise fails with the reason that tells most.
    pub async fn find(
        &self,
        advertised: &[String],
        check: impl Fn(&SiteInfo) -> Result<(), Failure>,
    ) -> Result<(Member, SiteInfo), Unanswered> {
        let urls = self.urls(advertised);
        let patience = match self.was_silent.swap(false, Ordering::Relaxed) {
            true => SLOW_SEARCH_TIMEOUT,
            false => self.timeout,
        };
        let last = lock(&self.found).clone();
        let favoured = urls.iter().position(|url| Some(url) == last.as_ref());
        let ask = |(at, url): (usize, _)| async move {
            if favoured.is_some_and(|favoured| favoured != at) {
                tokio::time::sleep(HEAD_START).await;
            }
            (at, self.call_within(url, Call::Describe, patience).await)
        };
        let mut answers: FuturesUnordered<_> = urls.iter().map(String::as_str).enumerate().map(ask).collect();
        let mut failures = BTreeMap::new();
        while let Some((at, answer)) = answers.next().await {
            let failure = match answer.map(|card| (check(&card), card)) {
                Ok((Ok(()), card)) => {
                    *lock(&self.found) = Some(urls[at].clone());
                    return Ok((self.member(&urls[at])?, card));
                }
                Ok((Err(failure), _)) => Unanswered {
                    why: failure.to_string(),
                    kind: Silence::Refusing,
                },
                Err(failure) => failure,
            };
            failures.insert((std::cmp::Reverse(failure.kind), at), failure);
        }
        self.forget_found();
        let is_silent = failures.values().all(|failure| failure.kind == Silence::Absent);
        self.was_silent.store(is_silent, Ordering::Relaxed);
        Err(failures.into_values().next().unwrap_or_else(|| Unanswered {
            why: "no address of the primary is known; start this cluster's members with --standby-of"
                .to_owned(),
            kind: Silence::Absent,
        }))
    }

    /// Lets the next [`Dialer::find`] ask all members at once.
    pub fn forget_found(&self) {
        if let Some(url) = lock(&self.found).take() {
            lock(&self.members).remove(&url);
        }
    }

    fn member(&self, url: &str) -> Result<Member, Unanswered> {
        if let Some(member) = lock(&self.members).get(url) {
            return Ok(member.clone());
        }
        let mut options = self.options.clone();
        options.endpoints = vec![url.to_owned()];
        // There is no other endpoint, so one attempt may take all of a call's time.
        let client =
            connect_with(&options, REHEARSAL_TIMEOUT).map_err(|error| unanswered(url, false, &error))?;
        let member = Member {
            client: client.with_timeout(self.timeout),
            url: url.to_owned(),
            is_given: self.options.endpoints.iter().any(|given| given == url),
        };
        lock(&self.members).insert(url.to_owned(), member.clone());
        Ok(member)
    }
}

fn unanswered(url: &str, fences: bool, error: &Error) -> Unanswered {
    let role = if fences { "kvorum:fence" } else { "kvorum:copy" };
    let (kind, why) = match error {
        Error::Rejected {
            code: Code::Unimplemented,
            ..
        } => (
            Silence::NoSite,
            format!("{url} is etcd, or a kvorum whose upgrade to 0.4.0 is not finished"),
        ),
        Error::Rejected {
            code: Code::PermissionDenied,
            ..
        } => (
            Silence::Refusing,
            format!("{url} refuses this site's user; grant it the role {role}"),
        ),
        Error::Rejected { code, message }
            if *code == Code::Unauthenticated || EtcdError::AuthenticationFailed.is_in(message) =>
        {
            let advice =
                "give a user and its password in --standby-user, or its certificate in --standby-cert";
            (
                Silence::Refusing,
                format!("{url} has authentication on, and refuses this site; {advice}"),
            )
        }
        error => {
            let text = error.to_string();
            let text = text.strip_prefix("kvorum: ").unwrap_or(&text);
            let has_place = text.contains(address(url)) || matches!(error, Error::Rejected { .. });
            (
                if is_tls_rejection(error) {
                    Silence::Untrusted
                } else {
                    Silence::Absent
                },
                if has_place {
                    text.to_owned()
                } else {
                    format!("{url}: {text}")
                },
            )
        }
    };
    Unanswered { why, kind }
}

/// Whether TLS has failed for good. A handshake that is closed or times out is `Unavailable` instead, as behind a load balancer
/// whose servers are gone.
fn is_tls_rejection(error: &Error) -> bool {
    match error {
        Error::Rejected { message, .. } => message.contains(NOT_CONNECTED) || message.contains(SPEAKS_TLS),
        // This member's own certificate has expired, or cannot be read.
        Error::Config(message) => !message.starts_with(BAD_ENDPOINT),
        _ => false,
    }
}

impl Member {
    pub async fn check_floor(&self) -> Result<(), Failure> {
        check_floor(&self.client).await.map_err(Failure::Trouble)
    }

    async fn ask(&self, call: Call) -> Result<SiteInfo, Error> {
        let client = match call {
            Call::Rehearse(_) => self.client.with_timeout(REHEARSAL_TIMEOUT),
            _ => self.client.clone(),
        };
        let bytes = client.call_site(call.encode()).await?;
        Ok(self.located(SiteInfo::decode(&bytes).ok_or_else(unreadable)?))
    }

    /// Puts the URL that an operator has given first, because the advertised ones may not lead there from here.
    fn located(&self, mut card: SiteInfo) -> SiteInfo {
        if self.is_given {
            let advertised = card
                .urls
                .iter()
                .position(|url| address(url) == address(&self.url));
            let url = advertised.map_or_else(|| self.url.clone(), |at| card.urls.remove(at));
            card.urls.insert(0, url);
        }
        card
    }

    async fn pull(&self, wish: Option<Bytes>, level: u32) -> Result<Pieces, Error> {
        match self.client.pull_site(wish.clone(), level).await {
            // The token may have expired. A call renews it.
            Err(Error::Rejected { .. }) => {
                self.ask(Call::Describe).await?;
                self.client.pull_site(wish, level).await
            }
            opened => opened,
        }
    }

    fn trouble(&self, error: &Error) -> Failure {
        Failure::Trouble(unanswered(&self.url, false, error).why)
    }
}

impl Remote for Member {
    async fn call(&self, call: Call) -> Result<SiteInfo, Failure> {
        let fences = call.fences();
        let answer = self.ask(call).await;
        answer.map_err(|error| Failure::Trouble(unanswered(&self.url, fences, &error).why))
    }

    async fn page(&self, wish: Wish, level: u32) -> Result<Page, Failure> {
        let receive = async {
            let mut pieces = self.pull(Some(wish.encode()), level).await?;
            let mut bytes = Vec::new();
            while let Some(piece) = next_piece(&mut pieces).await? {
                bytes.extend_from_slice(&piece);
            }
            Page::decode(&bytes).ok_or_else(unreadable)
        };
        let mut page = receive.await.map_err(|error| self.trouble(&error))?;
        page.card = self.located(page.card);
        Ok(page)
    }

    async fn snapshot(
        &self,
        level: u32,
        mut take: impl AsyncFnMut(Bytes) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut pieces = self
            .pull(None, level)
            .await
            .map_err(|error| self.trouble(&error))?;
        while let Some(piece) = next_piece(&mut pieces)
            .await
            .map_err(|error| self.trouble(&error))?
        {
            take(piece).await?;
        }
        Ok(())
    }
}

/// The bytes of the next piece, as they were before any compression.
async fn next_piece(pieces: &mut Pieces) -> Result<Option<Bytes>, Error> {
    match pieces.next().await? {
        Some(piece) if piece.is_compressed => {
            decompress_frame(piece.bytes).map(Some).map_err(|_| unreadable())
        }
        piece => Ok(piece.map(|piece| piece.bytes)),
    }
}

/// Fails if the source says that its binary is below the [`floor`].
async fn check_floor(source: &Client) -> Result<(), String> {
    match source.status().await {
        Ok(status) if floor::excludes_version(&status.version) => {
            Err(floor::refusal(&format!("the source's member {}", status.name)))
        }
        _ => Ok(()),
    }
}

fn unreadable() -> Error {
    Error::Protocol("this version cannot read it; upgrade the standby before its primary".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_certificate_is_no_absence_and_a_closed_handshake_is() {
        let kind = |error: Error| unanswered("a:1", false, &error).kind;
        let message = || format!("{NOT_CONNECTED} to a:1");
        let rejected = Error::Rejected {
            code: Code::FailedPrecondition,
            message: message(),
        };
        assert_eq!(kind(rejected), Silence::Untrusted);
        assert_eq!(
            kind(Error::Config("cert has expired".to_owned())),
            Silence::Untrusted
        );
        assert_eq!(kind(Error::Unavailable { message: message() }), Silence::Absent);
    }
}
