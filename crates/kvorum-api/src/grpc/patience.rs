//! The time limit of a long call, such as a wait for a lock or a physical compaction. The request timeout does not apply
//! to it, so that the call lasts as long as its caller allows.

use std::time::Instant;

use http::HeaderMap;
use tonic::{Request, Status};

use crate::context::timeout_of;
use crate::errors::Cause;
use crate::member::MemberApi;
use crate::port::http::Phase;

/// How long a caller is willing to wait.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// Without a deadline, the call lasts until the caller disconnects, which drops its future.
    deadline: Option<Instant>,
}

impl Patience {
    /// Reads the timeout of a request that has just arrived.
    pub fn of<T>(request: &Request<T>) -> Patience {
        Patience::of_headers(request.metadata().as_ref())
    }

    /// Like [`Patience::of`], for an HTTP request.
    pub fn of_headers(headers: &HeaderMap) -> Patience {
        let timeout = timeout_of(headers);
        Patience {
            deadline: timeout.and_then(|timeout| Instant::now().checked_add(timeout)),
        }
    }

    /// Awaits `work`. Fails if the caller's deadline passes or this member stops first.
    pub async fn wait_for<T>(self, api: &MemberApi, work: impl Future<Output = T>) -> Result<T, Status> {
        let mut phase = api.phase.clone();
        let late = async {
            match self.deadline {
                Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            // The deadline comes first, so that `work` begins no further step for a caller that has given up.
            () = late => Err(Status::deadline_exceeded("context deadline exceeded")),
            result = work => Ok(result),
            _ = phase.wait_for(|phase| *phase >= Phase::Draining) => Err(Cause::Stopped.of_read().into()),
        }
    }
}
