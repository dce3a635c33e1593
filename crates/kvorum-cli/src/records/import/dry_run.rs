//! What a cluster would refuse of well-formed records: keys without a permission, and keys or records above its limits.

use std::io::IsTerminal;
use std::time::Duration;

use bytes::Bytes;
use kvorum_client::proto::auth::permission::Type;
use kvorum_client::{Client, ErrorKind, Op, Txn};
use kvorum_model::{Command, CommandLimits, PutRequest};

use super::input::Place;
use crate::args::{ClientArgs, TIMEOUT};
use crate::escape;
use crate::failure::{Code, Failure, user_message};
use crate::permitted::Permitted;
use crate::records::rehearsal::Rehearsal;

/// A dry run often has no cluster, so it waits only briefly for one, unless --timeout is given.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Sample {
    place: Place,
    key: Bytes,
    value: Bytes,
}

struct Cluster {
    client: Client,
    /// `None` if all keys are, or if the server is etcd, which does not tell.
    writable: Option<Permitted>,
}

pub(super) struct DryRun {
    /// The error says why no cluster is asked.
    cluster: Result<Cluster, String>,
    /// If these two are within the limits, all records are.
    longest_key: Option<Sample>,
    largest: Option<Sample>,
}

impl DryRun {
    /// Fails if the cluster refuses the given user, because it would refuse the import.
    pub(super) async fn start(args: &ClientArgs) -> Result<DryRun, Failure> {
        Ok(DryRun {
            cluster: connect(args).await?,
            longest_key: None,
            largest: None,
        })
    }

    pub(super) fn client(&self) -> Option<Client> {
        Some(self.cluster.as_ref().ok()?.client.clone())
    }

    pub(super) fn check(&mut self, place: Place, key: &Bytes, value: &Bytes) -> Result<(), Failure> {
        if let Ok(Cluster {
            writable: Some(writable),
            ..
        }) = &self.cluster
            && !writable.contains(key)
        {
            let failure = Failure::error(format!(
                "{place}: permission denied: you may not write {}",
                escape::key(key)
            ));
            return Err(
                failure.advise("`kvorum user get NAME` and `kvorum role get ROLE` show a user's permissions")
            );
        }
        let sample = || {
            Some(Sample {
                place,
                key: key.clone(),
                value: value.clone(),
            })
        };
        if (self.longest_key.as_ref()).is_none_or(|longest| key.len() > longest.key.len()) {
            self.longest_key = sample();
        }
        let bytes = key.len() + value.len();
        if (self.largest.as_ref()).is_none_or(|largest| bytes > largest.key.len() + largest.value.len()) {
            self.largest = sample();
        }
        Ok(())
    }

    /// Checks the limits, after the last record.
    pub(super) async fn finish(&self) -> Result<(), Failure> {
        if let Err(why) = &self.cluster {
            eprintln!("checking with the default limits, and without permissions: {why}");
        }
        for sample in self.longest_key.iter().chain(&self.largest) {
            let checked = match &self.cluster {
                Ok(cluster) => ask(&cluster.client, sample).await,
                Err(_) => check_default_limits(sample),
            };
            checked.map_err(|failure| failure.context(&sample.place.to_string()))?;
        }
        Ok(())
    }
}

/// The inner error says why no cluster is asked.
async fn connect(args: &ClientArgs) -> Result<Result<Cluster, String>, Failure> {
    if args.user.as_ref().is_some_and(|user| !user.has_password()) && !std::io::stdin().is_terminal() {
        return Ok(Err("the user has no password".to_owned()));
    }
    let connected = args
        .identity()
        .and_then(|identity| Ok(identity.client(args.given_endpoints(), args.timeout.unwrap_or(TIMEOUT))?));
    let client = match connected {
        Ok(client) => client,
        Err(failure) => return Ok(Err(failure.to_string())),
    };
    let impatient = client.with_timeout(args.timeout.unwrap_or(CONNECT_TIMEOUT));
    let writable = match Permitted::of_caller(&impatient, Type::Write).await {
        Ok(writable) => writable,
        Err(error) if error.kind() == ErrorKind::Unsupported => None,
        Err(error) if args.user.is_some() && error.kind() == ErrorKind::Unauthenticated => {
            return Err(error.into());
        }
        Err(error) => return Ok(Err(user_message(&error.to_string()).to_owned())),
    };
    Ok(Ok(Cluster { client, writable }))
}

async fn ask(client: &Client, sample: &Sample) -> Result<(), Failure> {
    let rehearsal = Rehearsal::of(Txn::new().then(Op::put(&sample.key, &sample.value)));
    match rehearsal.check_request(client).await {
        Ok(()) => Ok(rehearsal.check_room(client).await?),
        Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::TooLarge) => {
            Err(Failure::from(error).with_code(Code::Usage))
        }
        Err(error) => Err(error.into()),
    }
}

fn check_default_limits(sample: &Sample) -> Result<(), Failure> {
    let put = Command::Put(PutRequest {
        key: sample.key.clone(),
        value: sample.value.clone(),
        ..PutRequest::default()
    });
    put.validate(&CommandLimits::default()).map_err(|error| {
        Failure::usage(user_message(&error.to_string()))
            .advise("if your cluster has higher limits, name it with --endpoints")
    })
}
