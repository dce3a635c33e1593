//! Tells a standby that has moved from a copy of its disks. Both call with a known ID and new URLs, but beside a copy the original
//! still answers.

use std::time::Duration;

use kvorum_api::member::MemberApi;
use kvorum_api::member::site::{Question, duplicate_of};
use kvorum_mvcc::site::{Call, SiteInfo};
use tonic::Status;

use super::{answers_to, refusal};

/// Two questions must fit into the time that the caller waits.
const PATIENCE: Duration = Duration::from_millis(1200);

/// The call to carry out in place of this one.
///
/// A duplicate may go on copying, because the primary cannot know which of the two is the original. It can neither replace the
/// stored URLs nor switch over.
pub(crate) async fn screen(api: &MemberApi, call: Call) -> Result<Call, Status> {
    let (Call::Enrol(caller) | Call::Rehearse(caller)) = &call else {
        return Ok(call);
    };
    let Some(duplicate) = find(api, caller).await else {
        return Ok(call);
    };
    api.handle.report_duplicate_site(duplicate.clone());
    match call {
        Call::Enrol(_) => Ok(Call::Describe),
        _ => Err(refusal(&format!("{duplicate}; stop the copy"))),
    }
}

async fn find(api: &MemberApi, caller: &SiteInfo) -> Option<String> {
    let id = caller.id;
    let known = api
        .handle
        .site_status()
        .others
        .into_iter()
        .find(|other| other.id == id)?;
    if caller.urls.iter().all(|url| known.urls.contains(url)) {
        return None;
    }

    // `--standby-of` alone is asked first. If this primary is a copy too, its stored URLs lead to the standby of the original.
    for urls in [Vec::new(), known.urls] {
        let question = Question {
            urls,
            patience: PATIENCE,
            is_enough: Box::new(move |card| card.id == id),
        };
        let answers = answers_to(api, question).await;
        if let Some(live) = answers.iter().flatten().find(|card| card.id == id) {
            return duplicate_of(live, caller);
        }
    }
    None
}
