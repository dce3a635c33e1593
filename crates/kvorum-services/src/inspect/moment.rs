//! Turns times into revisions, and revisions into times.

use kvorum_api::activity::now_ms;
use kvorum_api::context::Context;
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::inspection::not_kept;
use kvorum_api::time::rfc_3339;
use kvorum_model::{Error, Revision};
use kvorum_mvcc::inspect::Inspector;
use kvorum_proto::kvorum::v1 as pb;
use kvorum_proto::kvorum::v1::moment_request::Moment;
use kvorum_proto::status_of;
use tonic::Status;

pub(super) async fn moment(
    api: &MemberApi,
    context: &Context,
    request: pb::MomentRequest,
) -> Result<pb::MomentResponse, Status> {
    let now_ms = now_ms();
    let ask = |inspector: &Inspector| {
        let has_times = api.handle.state().cluster().has_revision_times();
        let revision = match request.moment {
            None | Some(Moment::Revision(..=0)) => inspector.revision(),
            Some(Moment::Revision(revision)) => kept(revision, inspector)?,
            Some(_) if !has_times => return Err(no_times()),
            Some(Moment::TimeMs(time_ms)) => revision_at(time_ms, inspector)?,
            Some(Moment::AgoMs(ago_ms)) => revision_at(now_ms.saturating_sub(ago_ms), inspector)?,
        };
        Ok(pb::MomentResponse {
            revision,
            time_ms: inspector.time_of(revision).unwrap_or(0),
            oldest_revision: inspector.oldest(),
            oldest_time_ms: inspector.time_of(inspector.oldest()).unwrap_or(0),
            newest_revision: inspector.revision(),
            now_ms,
        })
    };
    api.inspect_times(context, ask).await?
}

fn kept(revision: Revision, inspector: &Inspector) -> Result<Revision, Status> {
    match revision {
        _ if revision > inspector.revision() => Err(status_of(&Error::FutureRevision)),
        _ if revision < inspector.oldest() => Err(not_kept(&format!("revision {revision}"), inspector)),
        _ => Ok(revision),
    }
}

fn revision_at(time_ms: u64, inspector: &Inspector) -> Result<Revision, Status> {
    let time = rfc_3339(time_ms / 1000);
    let is_oldest_timed = inspector.time_of(inspector.oldest()).is_some();
    match inspector.revision_at(time_ms) {
        Some(revision) if revision >= inspector.oldest() => Ok(revision),
        None if !is_oldest_timed => {
            let since = inspector.times_since().map(|ms| rfc_3339(ms.div_ceil(1000)));
            let reach = since.map_or("no revision has a time yet".to_owned(), |since| {
                format!("times reach back to {since}")
            });
            Err(Status::out_of_range(format!(
                "kvorum: the revision at {time} is not known: {reach}; name a revision, from {} on",
                inspector.oldest()
            )))
        }
        _ => Err(not_kept(&format!("the revision at {time}"), inspector)),
    }
}

fn no_times() -> Status {
    Status::failed_precondition(
        "kvorum: revisions get times once the upgrade is finished (`kvorum upgrade status`); name a revision",
    )
}
