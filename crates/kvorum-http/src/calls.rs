//! Calls of this member's own gRPC services on behalf of an HTTP request. They pass the same checks as a client's gRPC call.

use bytes::{BufMut, Bytes, BytesMut};
use http::uri::PathAndQuery;
use http::{Extensions, HeaderMap};
use http_body_util::{BodyExt, Full};
use kvorum_api::audit::RequestAudit;
use kvorum_api::context::CertificateUser;
use kvorum_api::context::credentials::token_of_http;
use kvorum_api::grpc::routes::Services;
use kvorum_api::memory::budget::Held;
use kvorum_api::port::Secured;
use prost_reflect::prost::Message;
use tonic::body::Body;
use tonic::metadata::{AsciiMetadataKey, MetadataMap, MetadataValue};
use tonic::{Code, Status};

/// Size of gRPC's message prefix: a one-byte compression flag and a four-byte length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// The metadata, identity and audit record of an HTTP request, which each of its calls gets.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) metadata: MetadataMap,
    audit: RequestAudit,
    certified: Option<CertificateUser>,
}

impl Caller {
    pub(crate) fn of(headers: &HeaderMap, extensions: &Extensions) -> Caller {
        Caller {
            metadata: metadata_of(headers),
            audit: RequestAudit::of(extensions),
            certified: extensions.get().cloned(),
        }
    }

    /// Calls a method with [`framed`] requests. Returns the frames of the responses, and the memory that they have reserved.
    /// Fails if the service refuses the call before it responds.
    pub(crate) async fn start(
        self,
        services: &Services,
        path: PathAndQuery,
        requests: Body,
    ) -> Result<(Body, Option<Held>), Status> {
        let mut request = http::Request::new(requests);
        *request.uri_mut() = path.into();
        *request.headers_mut() = self.metadata.into_headers();
        request.extensions_mut().insert(self.audit);
        if let Some(CertificateUser(user)) = self.certified {
            request.extensions_mut().insert(Secured { user: Some(user) });
        }

        let Ok(response) = services.call_within(request).await;
        let (mut head, body) = response.into_parts();
        check(&head.headers)?;
        Ok((body, head.extensions.remove()))
    }

    /// Calls a method with one request, and returns its only response.
    pub(crate) async fn unary<A: Message + Default>(
        self,
        services: &Services,
        path: &'static str,
        request: impl Message,
    ) -> Result<A, Status> {
        let request = Body::new(Full::new(framed(&request)));
        let (body, _held) = self
            .start(services, PathAndQuery::from_static(path), request)
            .await?;
        let response = body.collect().await?;
        response.trailers().map_or(Ok(()), check)?;

        let frame = response.to_bytes();
        let message = frame
            .get(PREFIX_BYTES..)
            .ok_or_else(|| Status::internal("kvorum: the service did not respond"))?;
        A::decode(message).map_err(|error| Status::internal(error.to_string()))
    }
}

pub(crate) fn framed(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut out = BytesMut::with_capacity(PREFIX_BYTES + length);
    out.put_u8(0);
    out.put_u32(length as u32);
    message.encode_raw(&mut out);
    out.freeze()
}

/// Fails if headers or trailers contain a gRPC error.
pub(crate) fn check(headers: &HeaderMap) -> Result<(), Status> {
    let failed = Status::from_header_map(headers).filter(|status| status.code() != Code::Ok);
    failed.map_or(Ok(()), Err)
}

/// Converts HTTP request headers to gRPC metadata. The token becomes `authorization`, and `Grpc-Metadata-NAME`
/// becomes `NAME`. Other headers are dropped unless `HANDED_ON` lists them.
fn metadata_of(headers: &HeaderMap) -> MetadataMap {
    const HANDED_ON: [&str; 5] = [
        "grpc-timeout",
        "hasleader",
        "kvorum-session",
        "kvorum-consistency",
        "kvorum-include-leased",
    ];
    let mut metadata = MetadataMap::new();
    for (name, value) in headers {
        let name = match name.as_str().strip_prefix("grpc-metadata-") {
            Some(name) if !name.starts_with("grpc-") && !name.ends_with("-bin") => name,
            None if HANDED_ON.contains(&name.as_str()) => name.as_str(),
            _ => continue,
        };
        let name = AsciiMetadataKey::from_bytes(name.as_bytes());
        if let (Ok(name), Ok(value)) = (name, MetadataValue::try_from(value.as_bytes())) {
            metadata.append(name, value);
        }
    }
    if let Some(Ok(token)) = token_of_http(headers).map(MetadataValue::try_from) {
        metadata.remove("token");
        metadata.insert("authorization", token);
    }
    metadata
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn callers_metadata() {
        let check = |name: &'static str, value: &str, expected: Option<(&str, &str)>| {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().unwrap());
            let metadata = metadata_of(&headers);
            let pairs: Vec<_> = metadata
                .as_ref()
                .iter()
                .map(|(name, value)| (name.as_str(), value.to_str().unwrap()))
                .collect();
            assert_eq!(pairs, expected.into_iter().collect::<Vec<_>>(), "{name}: {value}");
        };
        check("authorization", "t.1", Some(("authorization", "t.1")));
        check("authorization", "Bearer t.1", Some(("authorization", "t.1")));
        check("authorization", "bearer  t.1 ", Some(("authorization", "t.1")));
        check("grpc-metadata-token", "t.1", Some(("authorization", "t.1")));
        check("token", "t.1", Some(("authorization", "t.1")));
        check("grpc-metadata-grpc-timeout", "1S", None);
        check("grpc-timeout", "1S", Some(("grpc-timeout", "1S")));
        check("kvorum-session", "1-1", Some(("kvorum-session", "1-1")));
        check("cookie", "token=t.1", None);
        check("user-agent", "curl", None);
    }
}
