//! The HTTP client below S3's library. The library's own one limits the total time of a transfer, refuses a trusted self-signed
//! certificate, and needs the system's authorities even without TLS.
//!
//! Each error that leaves here has a [`Failure`] inside.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use kvorum_model::units::parse_duration;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::{Certificate, Client, ClientBuilder, NoProxy, Proxy, Url};
use tokio::time::timeout;

use super::failure::{Failure, FailureKind, causes};
use super::refusal::Refusal;
use super::variables::Variables;

/// The progress of an upload is counted in such pieces.
const PIECE_BYTES: usize = 16 << 10;
/// Sockets and proxies may buffer this much of an upload. Its progress is not visible, so it gets the time of a slow link.
const BUFFERED_BYTES_MAX: usize = 8 << 20;
const BUFFERED_BYTES_PER_SECOND: usize = 32 << 10;
/// No object of a backup is larger.
const RESPONSE_BYTES_MAX: usize = 512 << 20;
const TRUST_ADVICE: &str = "set AWS_CA_BUNDLE to a file with the certificate of the server or of its CA";

/// Makes one transport for the bucket, and one for the source of credentials.
#[derive(Debug)]
pub(super) struct Transports(pub Variables);

impl HttpConnector for Transports {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Transport {
            variables: self.0.clone(),
            options: options.clone(),
            client: Mutex::default(),
        }))
    }
}

#[derive(Debug)]
struct Transport {
    variables: Variables,
    options: ClientOptions,
    /// Made again after a failed handshake, so that new authorities need no restart.
    client: Mutex<Option<Client>>,
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // A query may have a token.
        let mut subject = format!("{} {}", request.method(), request.uri());
        subject.truncate(subject.find('?').unwrap_or(subject.len()));
        let is_for_bucket =
            request.headers().contains_key("x-amz-date") || self.variables.is_true("AWS_SKIP_SIGNATURE");
        self.exchange(request).await.map_err(|mut failure| {
            failure.text = format!("{subject}: {failure}");
            if !is_for_bucket {
                failure.text = format!(
                    "cannot get the credentials of a role: {failure}; {}; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY there, for a \
                     profile with `aws configure export-credentials --format env-no-export`; a service other than Amazon's also needs AWS_ENDPOINT_URL",
                    self.variables.describe_credentials()
                );
                // A missing role is not a missing object.
                if failure.kind == FailureKind::Missing {
                    failure.kind = FailureKind::Permanent;
                }
            }
            HttpError::new(HttpErrorKind::Unknown, failure)
        })
    }
}

impl Transport {
    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let (head, body) = request.into_parts();
        let url = Url::parse(&head.uri.to_string()).map_err(|error| permanent(&error))?;
        let body = body
            .collect()
            .await
            .map_err(|error| permanent(&error))?
            .to_bytes();
        let silence_max = self.duration(ClientConfigKey::Timeout)?;
        let sent_bytes = Arc::new(AtomicUsize::new(0));
        let mut request = reqwest::Request::new(head.method, url.clone());
        request.headers_mut().clone_from(&head.headers);
        *request.body_mut() = Some(counted(body, sent_bytes.clone()));

        let sending = self.client(&url)?.execute(request);
        let response = while_sending(sending, &sent_bytes, silence_max).await?;
        let mut response = response.map_err(|error| self.broken(error))?;
        let body = self.receive(&mut response, silence_max).await?;
        let status = response.status();
        let is_listing = url.query().is_some_and(|query| query.contains("list-type="));
        // On this answer the library may fall back to version 1 of the instance metadata.
        let is_fallback = status == StatusCode::FORBIDDEN && url.path() == "/latest/api/token";
        if !status.is_success() && !is_fallback {
            let region = response.headers().get("x-amz-bucket-region");
            let refusal = Refusal {
                status,
                body: &String::from_utf8_lossy(&body),
                region: region.and_then(|region| region.to_str().ok()),
                is_listing,
                secrets: &secrets(&url, &head.headers),
            };
            let mut failure = refusal.failure();
            if refusal.concerns_credentials() && head.headers.contains_key("x-amz-date") {
                failure.text = format!("{failure}; {}", self.variables.describe_credentials());
            }
            return Err(failure);
        }
        if is_listing && is_dead_end(&String::from_utf8_lossy(&body)) {
            return Err(FailureKind::Permanent
                .because("the listing is truncated; the server must support ListObjectsV2"));
        }
        let mut whole = HttpResponse::new(body.into());
        *whole.status_mut() = status;
        *whole.headers_mut() = std::mem::take(response.headers_mut());
        Ok(whole)
    }

    async fn receive(
        &self,
        response: &mut reqwest::Response,
        silence_max: Duration,
    ) -> Result<Vec<u8>, Failure> {
        let mut pieces = Vec::new();
        let mut bytes = 0;
        while bytes <= RESPONSE_BYTES_MAX {
            let piece = timeout(silence_max, response.chunk())
                .await
                .map_err(|_| stalled(silence_max))?;
            let Some(piece) = piece.map_err(|error| self.broken(error))? else {
                return Ok(pieces.concat());
            };
            bytes += piece.len();
            pieces.push(piece);
        }
        Err(FailureKind::Permanent.because("the answer is larger than any object of a backup"))
    }

    fn broken(&self, error: reqwest::Error) -> Failure {
        let error = error.without_url();
        if !error.is_connect() {
            return FailureKind::Transient.because(deepest(&error));
        }
        let Some(tls) = causes(&error).find_map(|cause| cause.downcast_ref::<rustls::Error>()) else {
            return FailureKind::Unreachable.because(format!("cannot connect: {}", deepest(&error)));
        };
        *self.cached() = None;
        let why = kvorum_tls::client::explain(&std::io::Error::other(tls.clone()));
        match tls {
            rustls::Error::InvalidCertificate(rustls::CertificateError::NotValidForNameContext {
                ..
            })
            | rustls::Error::InvalidMessage(_) => {
                FailureKind::Permanent.because(format!("{why} (check AWS_ENDPOINT_URL)"))
            }
            rustls::Error::InvalidCertificate(_) => {
                FailureKind::Permanent.because(format!("{why} ({TRUST_ADVICE})"))
            }
            _ => FailureKind::Unreachable.because(why),
        }
    }

    fn cached(&self) -> MutexGuard<'_, Option<Client>> {
        self.client.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn client(&self, url: &Url) -> Result<Client, Failure> {
        let mut cached = self.cached();
        if let Some(client) = &*cached {
            return Ok(client.clone());
        }
        let client = match self.client_with_authorities() {
            // Only a proxy or a redirection would need them.
            Err(_) if url.scheme() == "http" => self
                .builder()?
                .tls_certs_only([])
                .build()
                .map_err(|error| permanent(&error))?,
            client => client?,
        };
        Ok(cached.insert(client).clone())
    }

    fn client_with_authorities(&self) -> Result<Client, Failure> {
        let mut builder = self.builder()?;
        if self.variables.is_true("AWS_ALLOW_INVALID_CERTIFICATES") {
            builder = builder.tls_danger_accept_invalid_certs(true);
        } else if let Some(path) = self.variables.get("AWS_CA_BUNDLE") {
            let options = kvorum_tls::ClientOptions {
                ca_file: Some(path.into()),
                ..Default::default()
            };
            let config = options
                .config(kvorum_tls::HTTP_1)
                .map_err(|why| FailureKind::Permanent.because(why.replacen("cacert", "AWS_CA_BUNDLE", 1)))?;
            builder = builder.tls_backend_preconfigured(Arc::unwrap_or_clone(config));
        } else {
            let of_proxy = self
                .variables
                .get("AWS_PROXY_CA_CERTIFICATE")
                .map(|pem| Certificate::from_pem(pem.as_bytes()));
            let of_proxy = of_proxy.transpose().map_err(|error| permanent(&error))?;
            builder = match self.variables.is_true("AWS_DISABLE_SYSTEM_CERTIFICATES") {
                true => builder.tls_certs_only(of_proxy),
                false => builder.tls_certs_merge(of_proxy),
            };
        }
        builder.build().map_err(|error| {
            FailureKind::Permanent.because(format!(
                "{} (install ca-certificates, or {TRUST_ADVICE})",
                deepest(&error)
            ))
        })
    }

    fn builder(&self) -> Result<ClientBuilder, Failure> {
        // An error means that it is installed already.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let allows_http = self.options.get_config_value(&ClientConfigKey::AllowHttp);
        let agent = self.variables.get("AWS_USER_AGENT");
        let builder = Client::builder()
            .user_agent(agent.unwrap_or(concat!("kvorum/", env!("CARGO_PKG_VERSION"))))
            .http1_only()
            .https_only(allows_http.as_deref() != Some("true"))
            .connect_timeout(self.duration(ClientConfigKey::ConnectTimeout)?);
        let Some(proxy) = self.variables.get("AWS_PROXY_URL") else {
            let proxies = self.variables.proxies().into_iter();
            return Ok(proxies.fold(builder.no_proxy(), ClientBuilder::proxy));
        };
        let proxy = Proxy::all(proxy)
            .map_err(|_| FailureKind::Permanent.because("write AWS_PROXY_URL as http://HOST:PORT"))?;
        let excluded = self
            .variables
            .get("AWS_PROXY_EXCLUDES")
            .and_then(NoProxy::from_string);
        Ok(builder.proxy(proxy.no_proxy(excluded)))
    }

    /// The value of its variable, or the library's default.
    fn duration(&self, key: ClientConfigKey) -> Result<Duration, Failure> {
        let text = self.options.get_config_value(&key).unwrap_or_default();
        parse_duration(&text).map_err(|_| {
            FailureKind::Permanent.because(format!(
                "write AWS_{} like 30s",
                key.as_ref().to_ascii_uppercase()
            ))
        })
    }
}

/// The library would take this page for the last one, and the newest changes would seem not to exist.
fn is_dead_end(page: &str) -> bool {
    page.contains("<IsTruncated>true<") && !page.contains("<NextContinuationToken>")
}

/// A body that counts the bytes that the connection has taken.
fn counted(body: Bytes, sent_bytes: Arc<AtomicUsize>) -> reqwest::Body {
    if body.len() <= PIECE_BYTES {
        return body.into();
    }
    let starts = (0..body.len()).step_by(PIECE_BYTES);
    reqwest::Body::wrap_stream(stream::iter(starts.map(move |start| {
        let end = body.len().min(start + PIECE_BYTES);
        sent_bytes.store(end, Ordering::Relaxed);
        Ok::<_, Infallible>(body.slice(start..end))
    })))
}

/// Waits for `response` as long as `sent_bytes` grows.
pub(super) async fn while_sending<T>(
    response: impl Future<Output = T>,
    sent_bytes: &AtomicUsize,
    silence_max: Duration,
) -> Result<T, Failure> {
    const TICK: Duration = Duration::from_secs(1);
    let mut response = pin!(response);
    let mut seen_bytes = 0;
    let mut silence = Duration::ZERO;
    loop {
        if let Ok(response) = timeout(TICK, &mut response).await {
            return Ok(response);
        }
        let bytes = sent_bytes.load(Ordering::Relaxed);
        silence = if bytes > seen_bytes {
            Duration::ZERO
        } else {
            silence + TICK
        };
        seen_bytes = bytes;
        let draining =
            Duration::from_secs((bytes.min(BUFFERED_BYTES_MAX) / BUFFERED_BYTES_PER_SECOND) as u64);
        if silence >= silence_max.saturating_add(draining) {
            return Err(stalled(silence));
        }
    }
}

/// Pieces of the credentials in a request. They end where a server would escape a character.
fn secrets(url: &Url, headers: &HeaderMap) -> Vec<String> {
    const HEADERS: [&str; 4] = [
        "x-amz-security-token",
        "x-amz-s3session-token",
        "x-amz-server-side-encryption-customer-key",
        "x-aws-ec2-metadata-token",
    ];
    let header = |name: &str| headers.get(name)?.to_str().ok();
    let mut values: Vec<&str> = HEADERS.into_iter().filter_map(header).collect();
    // Either a token, or a signature behind public fields.
    values.extend(header("authorization").and_then(|value| value.rsplit("Signature=").next()));
    let query = url.query().unwrap_or_default().split('&');
    values.extend(query.filter_map(|pair| pair.strip_prefix("WebIdentityToken=")));
    let pieces = values
        .iter()
        .flat_map(|value| value.split(['/', '+', '=', '%', ' ']));
    pieces
        .filter(|piece| piece.len() >= 6)
        .chain(["Credential="])
        .map(str::to_owned)
        .collect()
}

fn stalled(silence: Duration) -> Failure {
    FailureKind::Transient.because(format!(
        "timed out after {} s without progress",
        silence.as_secs()
    ))
}

fn permanent(error: &(dyn std::error::Error + 'static)) -> Failure {
    FailureKind::Permanent.because(deepest(error))
}

fn deepest(error: &(dyn std::error::Error + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}
