//! The functions of `status` with the released form of a member's status.

use std::time::Duration;

use kvorum_client::Error;
use kvorum_client::proto::v1::StatusResponse;

use crate::commands::status as current;
use crate::{Failure, Identity};

/// The status of one server, or the error of the request.
pub struct Answer {
    /// `host:port`, or `https://host:port`.
    pub endpoint: String,
    /// The server's status, or the error if the request failed.
    pub status: Result<StatusResponse, Error>,
}

fn converted(answers: &[Answer]) -> Vec<current::Answer> {
    let convert = |answer: &Answer| current::Answer {
        endpoint: answer.endpoint.clone(),
        status: answer.status.clone().map(Into::into),
    };
    answers.iter().map(convert).collect()
}

/// See [`current::ask`].
pub async fn ask(
    endpoints: Vec<String>,
    identity: &Identity,
    timeout: Duration,
) -> Result<Vec<Answer>, Failure> {
    let convert = |answer: current::Answer| Answer {
        endpoint: answer.endpoint,
        status: answer.status.map(Into::into),
    };
    let answers = current::ask(endpoints, identity, timeout).await?;
    Ok(answers.into_iter().map(convert).collect())
}

/// See [`current::diagnosis`].
pub fn diagnosis(answers: &[Answer]) -> Option<String> {
    current::diagnosis(&converted(answers))
}

/// See [`current::table`].
pub fn table(answers: &[Answer]) -> String {
    current::table(&converted(answers))
}

/// See [`current::notes`].
pub fn notes(status: &StatusResponse) -> Vec<String> {
    current::notes(&status.clone().into())
}

/// See [`current::role`].
pub fn role(status: &StatusResponse) -> &'static str {
    current::role(&status.clone().into())
}
