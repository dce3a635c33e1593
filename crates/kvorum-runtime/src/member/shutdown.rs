//! Stops a member when one of its threads reports a reason to stop or panics. Only the first report counts.

use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use kvorum_datadir::StartError;
use kvorum_datadir::loss::LossWatch;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::ending::End;

/// Reports why the member ends. Only the first report counts.
#[derive(Clone)]
pub struct Ending {
    pub(super) reported: Arc<watch::Sender<Option<End>>>,
    pub(super) loss: Arc<LossWatch>,
}

impl Ending {
    pub fn report(&self, end: End) {
        // A thread may stumble over a deleted file before the next regular check. An exit could then destroy the only copy.
        if matches!(end, End::Fatal(_) | End::Stranger(_)) && self.loss.look().is_some() {
            tracing::debug!(?end, "ignored a failure that follows the loss of files");
            return;
        }
        self.report_in_any_case(end);
    }

    fn report_in_any_case(&self, end: End) {
        self.reported.send_if_modified(|reported| {
            let first = reported.is_none();
            if first {
                *reported = Some(end);
            }
            first
        });
    }
}

/// Starts a thread. The member stops if `run` returns `Some` or panics.
pub(crate) fn thread(
    name: &str,
    ending: &Ending,
    run: impl FnOnce() -> Option<End> + Send + 'static,
) -> Result<JoinHandle<()>, StartError> {
    let (ending, name) = (ending.clone(), name.to_owned());
    let named = name.clone();
    let body = move || match std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)) {
        Ok(Some(end)) => ending.report(end),
        Ok(None) => {}
        Err(_) => ending.report(panicked(&named)),
    };
    std::thread::Builder::new()
        .name(name)
        .spawn(body)
        .map_err(StartError::other)
}

/// Starts a task. When `run` returns or panics, the member stops and the returned channel disconnects.
pub(crate) fn task(
    name: &'static str,
    ending: &Ending,
    runtime: &Handle,
    run: impl Future<Output = End> + Send + 'static,
) -> mpsc::Receiver<()> {
    let (ending, running) = (ending.clone(), runtime.spawn(run));
    let (alive, ended) = mpsc::channel();
    runtime.spawn(async move {
        ending.report_in_any_case(running.await.unwrap_or_else(|_| panicked(name)));
        drop(alive);
    });
    ended
}

fn panicked(name: &str) -> End {
    End::Fatal(format!("thread `{name}` panicked; see the message above"))
}
