//! A watch that the member keeps for its own work.

use kvorum_model::{Event, KeyRange, Revision};
use kvorum_mvcc::watch::{WatchOutput, WatchRequest};
use tonic::Status;

use super::MayWatch;
use crate::member::MemberApi;
use crate::replica::watching::{StreamAnswers, StreamRequests};

/// An open watch on one key range.
pub struct Changes {
    /// Not used, but keeps the request side of the watch stream open.
    _requests: StreamRequests,
    answers: StreamAnswers,
    waiting: std::vec::IntoIter<WatchOutput>,
}

impl Changes {
    pub(crate) async fn open(
        api: &MemberApi,
        may_watch: MayWatch,
        range: KeyRange,
        start_revision: Revision,
    ) -> Changes {
        let (requests, answers) = api.watch.open();
        let request = WatchRequest {
            range,
            start_revision,
            ..WatchRequest::default()
        };
        requests.create(may_watch, request).await;
        Changes {
            _requests: requests,
            answers,
            waiting: Vec::new().into_iter(),
        }
    }

    /// Waits for the events of the next revisions, and returns them with the hub's revision. `None` if compaction ended the watch.
    pub async fn next(&mut self) -> Result<Option<(Revision, Vec<Event>)>, Status> {
        loop {
            match self.waiting.next() {
                Some(WatchOutput::Events { revision, events, .. }) => return Ok(Some((revision, events))),
                Some(WatchOutput::Canceled { compact_revision, .. }) if compact_revision > 0 => {
                    return Ok(None);
                }
                Some(WatchOutput::Canceled { reason, .. }) => return Err(Status::unknown(reason)),
                Some(WatchOutput::Created { .. } | WatchOutput::Progress { .. }) => continue,
                None => {}
            }
            match std::future::poll_fn(|context| self.answers.poll(context)).await {
                Some(outputs) => self.waiting = outputs.into_iter(),
                None => return Err(self.answers.failure()),
            }
        }
    }
}
