//! Questions before a large change, and the way back after a deletion. Scripts meet no question.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use kvorum_cli::failure::Failure;
use kvorum_cli::{context, escape};
use kvorum_client::proto::etcd::RangeRequest;
use kvorum_client::proto::v1::{MomentRequest, moment_request};
use kvorum_client::{Client, Code, Error, prefix_range};

use super::command_line::CommandLine;
use super::words::count;
use crate::ClientArgs;

/// Time limit for finding out whether the server can undo.
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);

/// From this number of deleted keys on, the log of a script gets the way back too.
const LARGE_DELETION_KEYS: i64 = 100;

/// Whether input and output are both terminals.
pub fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// Asks on the terminal. Every answer but yes means no.
pub async fn ask(question: &str) -> Result<bool, Failure> {
    write!(io::stdout(), "{question}{} [y/N] ", context::remark())?;
    io::stdout().flush()?;
    // On another thread, so that connections answer the server's pings while the user thinks.
    let answer = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await;
    let Ok(Some(Ok(answer))) = answer else {
        println!("");
        return Ok(false);
    };
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}

/// On a terminal, says how many keys have the prefix, and fails unless the user wants to delete them.
pub async fn confirm_deletion(client: &Client, prefix: &[u8]) -> Result<(), Failure> {
    if !can_ask() {
        return Ok(());
    }
    let (key, range_end) = prefix_range(prefix);
    let request = RangeRequest {
        key,
        range_end,
        count_only: true,
        ..Default::default()
    };
    let keys = match client.range(request).await {
        Ok(answer) if answer.count == 0 => return Ok(()),
        Ok(answer) => count(answer.count as u64, "key"),
        // A user may have the permission to write without the one to read.
        Err(Error::Rejected {
            code: Code::PermissionDenied,
            ..
        }) => "all keys".to_owned(),
        Err(error) => return Err(error.into()),
    };
    let question = match prefix {
        [] => format!("Delete everything in the store ({keys})?"),
        _ => format!("Delete {keys} with the prefix {}?", escape::key(prefix)),
    };
    match ask(&question).await? {
        true => Ok(()),
        false => Err(Failure::error("cancelled; nothing was deleted")),
    }
}

/// Whether the deletion of a range with this many keys calls for [`offer_undo`].
pub fn deserves_undo(deleted: i64) -> bool {
    deleted >= LARGE_DELETION_KEYS || (deleted > 0 && io::stderr().is_terminal())
}

/// Says on standard error how to undo the deletion at `revision`, if the server can do that.
pub async fn offer_undo(client: &Client, args: &ClientArgs, prefix: &[u8], revision: i64) {
    let inspect = client.inspect();
    let moment = Some(moment_request::Moment::Revision(revision - 1));
    let found = tokio::time::timeout(OFFER_TIMEOUT, inspect.moment(MomentRequest { moment })).await;
    if let Ok(Ok(_)) = found {
        let undo = CommandLine::new("undo", &[prefix])
            .option("--since", Some(revision - 1))
            .option("--until", Some(revision));
        eprintln!(
            "to get the keys back while the history is kept: {}",
            undo.for_client(args)
        );
    }
}
