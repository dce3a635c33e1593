//! Ends a member. Each of its threads can do this, by reporting a reason or by a panic. Only the first report counts.

use std::sync::Arc;
use std::thread::JoinHandle;

use tokio::sync::watch;

use crate::ending::End;
use crate::ending::StartError;

/// Reports why the member ends. Only the first report counts.
#[derive(Clone)]
pub(super) struct Ending(pub(super) Arc<watch::Sender<Option<End>>>);

impl Ending {
    pub(super) fn report(&self, end: End) {
        self.0.send_if_modified(|reported| {
            let first = reported.is_none();
            if first {
                *reported = Some(end);
            }
            first
        });
    }
}

/// Starts a thread. If it returns a reason or panics, the member ends.
pub(super) fn thread(
    name: &str,
    ending: &Ending,
    run: impl FnOnce() -> Option<End> + Send + 'static,
) -> Result<JoinHandle<()>, StartError> {
    let (ending, name) = (ending.clone(), name.to_owned());
    let named = name.clone();
    let body = move || match std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)) {
        Ok(Some(end)) => ending.report(end),
        Ok(None) => {}
        Err(_) => ending.report(End::Fatal(format!(
            "thread `{named}` panicked; see the message above"
        ))),
    };
    std::thread::Builder::new()
        .name(name)
        .spawn(body)
        .map_err(StartError::other)
}
