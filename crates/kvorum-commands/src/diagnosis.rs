//! Finds the cause of a timeout or a refusal for space of a client command.

use std::pin::Pin;
use std::time::Duration;

use kvorum_cli::args::ClientArgs;
use kvorum_cli::failure::{Failure, READ_BACK};

use crate::commands::status;

/// Time limit of the status requests after a failed command.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_millis(500);

/// The future of a running command.
pub type CommandFuture<'a> = Pin<Box<dyn Future<Output = Result<(), Failure>> + 'a>>;

/// Runs a client command. After a timeout, queries the status of all endpoints and adds the cause to the error. Members
/// answer status requests even without a leader.
pub async fn run_with_diagnosis(client: ClientArgs, command: CommandFuture<'_>) -> Result<(), Failure> {
    let Err(failure) = command.await else {
        return Ok(());
    };
    if failure.is_out_of_space() {
        return Err(match crate::inspect::quota::advice(&client).await {
            Some(advice) => failure.advise(advice),
            None => failure,
        });
    }
    if !failure.is_timeout() {
        return Err(failure);
    }
    let identity = client.identity()?;
    let answers = status::ask(client.endpoints, &identity, DIAGNOSIS_TIMEOUT).await;
    let Some(why) = answers.ok().and_then(|answers| status::diagnosis(&answers)) else {
        return Err(failure);
    };
    let read_back = failure.is_unknown().then_some(READ_BACK);
    let advice: Vec<&str> = [why.as_str()].into_iter().chain(read_back).collect();
    Err(failure.advise(advice.join("; ")))
}
