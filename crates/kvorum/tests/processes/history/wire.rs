//! Sends one request to one member, by gRPC, the JSON gateway or REST. Nothing is retried here.

use std::sync::LazyLock;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use kvorum_client::{Client, Options};
use kvorum_proto::Outcome;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};

use super::book::Book;
use super::methods::{Method, WATCH};
use super::{DEADLINE, MEMBERS};
use crate::cluster::Cluster;

static DESCRIPTORS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(kvorum_proto::DESCRIPTORS).unwrap());

/// Where and how a request is sent.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    pub member: usize,
    pub gateway: bool,
    pub deadline: Duration,
}

impl Route {
    /// The path of `method` on this route.
    pub fn path(self, method: Method) -> String {
        let path = self.gateway.then(|| method.gateway_path());
        path.flatten().unwrap_or_else(|| method.0.to_owned())
    }

    pub fn label(self, method: Method) -> String {
        format!("{} at member {}", self.path(method), self.member)
    }
}

type Body = Lines<BufReader<TcpStream>>;

/// The messages of an answer.
pub enum Answers<A> {
    Grpc(Box<Streaming<A>>),
    Gateway(Body, MessageDescriptor),
}

impl<A: Message + Default> Answers<A> {
    pub async fn next(&mut self) -> Result<Option<A>, Status> {
        let (body, descriptor) = match self {
            Answers::Grpc(stream) => return stream.message().await,
            Answers::Gateway(body, descriptor) => (body, descriptor),
        };
        let Some(line) = body.next_line().await.map_err(broken)? else {
            return Ok(None);
        };
        let mut json: Value = serde_json::from_str(&line).map_err(broken)?;
        if json.get("error").is_some_and(|error| error != "") {
            let message = json["message"].as_str().or(json["error"]["message"].as_str());
            return Err(Status::unknown(message.unwrap_or(&line)));
        }
        let json = json.get_mut("result").map(Value::take).unwrap_or(json);
        let message = DynamicMessage::deserialize(descriptor.clone(), json).unwrap();
        Ok(Some(message.transcode_to().unwrap()))
    }
}

pub struct V1Answer {
    pub status: u16,
    head: Vec<String>,
    pub body: String,
}

impl V1Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut fields = self.head.iter().filter_map(|line| line.split_once(": "));
        fields.find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    pub fn revision(&self) -> Option<u64> {
        self.header("kvorum-revision")?.parse().ok()
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }
}

/// A stream of server-sent events.
pub struct V1Events(Body);

impl V1Events {
    /// The name, the data and the ID of the next complete event.
    pub async fn next(&mut self) -> Option<(String, Value, Option<String>)> {
        let (mut name, mut data, mut id) = (String::new(), String::new(), None);
        loop {
            let line = self.0.next_line().await.ok()??;
            match line.split_once(": ") {
                Some(("event", text)) => name = text.to_owned(),
                Some(("data", text)) => data = text.to_owned(),
                Some(("id", text)) => id = Some(text.to_owned()),
                _ if line.is_empty() && !data.is_empty() => {
                    return Some((name, serde_json::from_str(&data).unwrap(), id));
                }
                _ => {}
            }
        }
    }
}

fn broken(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}

/// Whether a write that failed like this had no effect.
pub fn is_not_applied(status: &Status) -> bool {
    Outcome::of(status) == Some(Outcome::NotApplied) || status.message() == "tcp connect error"
}

/// The connections to the members, and the book of the run.
pub struct Wire {
    addresses: Vec<String>,
    channels: Vec<Channel>,
    /// For each member, a Rust client that prefers it. These clients retry, also at other members.
    pub clients: Vec<Client>,
    pub book: Book,
}

impl Wire {
    pub fn new(cluster: &Cluster) -> Wire {
        Wire::to(&cluster.endpoints(0))
    }

    pub fn to(members: &[&str]) -> Wire {
        let addresses = |first| {
            let in_turn = members.iter().cycle().skip(first).take(members.len());
            in_turn.map(|address| (*address).to_owned()).collect::<Vec<_>>()
        };
        let connect = |address| {
            Endpoint::from_shared(format!("http://{address}"))
                .unwrap()
                .connect_lazy()
        };
        let client = |first| {
            let options = Options {
                endpoints: addresses(first),
                attempt_timeout: Duration::from_millis(300),
                ..Options::default()
            };
            Client::new(options).unwrap()
        };
        Wire {
            addresses: addresses(0),
            channels: addresses(0).into_iter().map(connect).collect(),
            clients: (0..MEMBERS).map(client).collect(),
            book: Book::default(),
        }
    }

    /// Returns the status and the body of the response.
    async fn http(&self, route: Route, verb: &str, path: &str, body: &str) -> Result<(u16, Body), Status> {
        let (status, _, body) = self.exchange(route, &format!("{verb} {path}"), "", body).await?;
        Ok((status, body))
    }

    /// Sends `METHOD PATH` with HTTP/1.0, so that the body of the response has no chunks. Returns its status, headers and body.
    async fn exchange(
        &self,
        route: Route,
        request_line: &str,
        headers: &str,
        body: &str,
    ) -> Result<(u16, Vec<String>, Body), Status> {
        let address = &self.addresses[route.member];
        let connected = TcpStream::connect(address).await;
        let mut stream = connected.map_err(|error| Outcome::NotApplied.mark(broken(error)))?;
        let (length, micros) = (body.len(), route.deadline.as_micros());
        let request = format!(
            "{request_line} HTTP/1.0\r\nhost: {address}\r\n{headers}grpc-timeout: {micros}u\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).await.map_err(broken)?;
        let mut lines = BufReader::with_capacity(1 << 18, stream).lines();
        let mut line = async || {
            lines
                .next_line()
                .await
                .map_err(broken)?
                .ok_or_else(|| broken("no response"))
        };
        let status = line().await?.split(' ').nth(1).unwrap().parse().unwrap();
        let mut head = vec![line().await?];
        while head.last().is_some_and(|last| !last.is_empty()) {
            head.push(line().await?);
        }
        Ok((status, head, lines))
    }

    /// Calls a route of `/v1` whose response has one line.
    pub async fn v1(&self, route: Route, line: &str, headers: &str, body: &str) -> Result<V1Answer, Status> {
        let exchange = async {
            let (status, head, mut body) = self.exchange(route, line, headers, body).await?;
            let body = body.next_line().await.map_err(broken)?.unwrap_or_default();
            assert!(!matches!(status, 400 | 500), "{line}: {body}");
            let answer = V1Answer { status, head, body };
            let is_whole = answer.header("content-length") == Some(&answer.body.len().to_string());
            is_whole.then_some(answer).ok_or_else(|| broken("half a body"))
        };
        timeout(route.deadline, exchange).await.map_err(broken)?
    }

    pub async fn v1_events(&self, route: Route, line: &str, headers: &str) -> Option<V1Events> {
        let (status, _, body) = self.exchange(route, line, headers, "").await.ok()?;
        (status == 200).then_some(V1Events(body))
    }

    /// Calls a REST route. Returns the status and the body.
    pub async fn rest(
        &self,
        route: Route,
        verb: &str,
        path: &str,
        body: &str,
    ) -> Result<(u16, String), Status> {
        let exchange = async {
            let (status, mut body) = self.http(route, verb, path, body).await?;
            let line = body.next_line().await.map_err(broken)?;
            Ok((status, line.ok_or_else(|| broken("no body"))?))
        };
        timeout(DEADLINE, exchange).await.map_err(broken)?
    }

    /// Sends the messages of one call.
    pub async fn open<Q, A>(
        &self,
        route: Route,
        method: Method,
        messages: Vec<Q>,
    ) -> Result<Answers<A>, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let path = route.path(method);
        if path != method.0 {
            let (service, name) = method.0[1..].split_once('/').unwrap();
            let service = DESCRIPTORS.get_service_by_name(service).unwrap();
            let described = service.methods().find(|it| it.name() == name).unwrap();
            let json = |message: &Q| {
                let message = DynamicMessage::decode(described.input(), &message.encode_to_vec()[..]);
                serde_json::to_string(&message.unwrap()).unwrap()
            };
            let body: String = messages.iter().map(json).collect();
            let (status, body) = self.http(route, "POST", &path, &body).await?;
            let mut answers = Answers::Gateway(body, described.output());
            return match status {
                200 => Ok(answers),
                _ => Err(answers.next().await.err().unwrap_or_else(|| broken(status))),
            };
        }
        // The request side of a watch stays open.
        let rest = stream::pending().take(usize::from(method == WATCH));
        let mut request = Request::new(stream::iter(messages).chain(rest));
        request.set_timeout(route.deadline);
        let channel = self.channels[route.member].clone();
        let mut grpc = tonic::client::Grpc::new(channel).max_decoding_message_size(usize::MAX);
        grpc.ready().await.map_err(broken)?;
        let codec = tonic_prost::ProstCodec::default();
        let answer = grpc.streaming(request, path.parse().unwrap(), codec).await?;
        Ok(Answers::Grpc(Box::new(answer.into_inner())))
    }

    /// Sends one message and reads the answer to its end.
    pub async fn collect<Q, A>(&self, route: Route, method: Method, message: Q) -> Result<Vec<A>, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let exchange = async {
            let (mut answers, mut all) = (self.open(route, method, vec![message]).await?, Vec::new());
            while let Some(answer) = answers.next().await? {
                all.push(answer);
            }
            if all.is_empty() {
                Err(broken("no answer"))
            } else {
                Ok(all)
            }
        };
        let result = timeout(route.deadline, exchange).await.map_err(broken)?;
        match &result {
            Ok(_) => self.book.note_use(route.path(method)),
            Err(status) => assert!(
                !matches!(
                    status.code(),
                    Code::InvalidArgument | Code::Unimplemented | Code::DataLoss
                ),
                "{}: {status}",
                route.label(method)
            ),
        }
        result
    }

    /// Calls a unary method.
    pub async fn call<Q, A>(&self, route: Route, method: Method, message: Q) -> Result<A, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        Ok(self.collect(route, method, message).await?.remove(0))
    }
}
