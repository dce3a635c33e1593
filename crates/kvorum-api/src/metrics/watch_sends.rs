//! etcd 3.7's histograms of the time that a watch stream needs to send one response.

use std::time::Instant;

use kvorum_mvcc::watch::WatchOutput;

use super::{Exposition, Histogram};
use crate::prometheus::Bounds;

/// The durations of watch responses, by their kind.
#[derive(Debug, Default)]
pub struct WatchSends {
    events: Histogram,
    per_event: Histogram,
    control: Histogram,
    progress: Histogram,
}

/// A response that is being sent.
#[derive(Debug)]
pub struct WatchSend {
    started: Instant,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    /// This many events. 0 for a large revision, whose events are read while they are sent.
    Events(u32),
    Control,
    Progress,
}

impl WatchSend {
    /// Starts to measure the response for `output`.
    #[allow(clippy::disallowed_methods)] // metrics may read the clock: no replicated state depends on them
    pub fn begin(output: &WatchOutput) -> WatchSend {
        let kind = match output {
            WatchOutput::Events { events, .. } => Kind::Events(events.len().try_into().unwrap_or(u32::MAX)),
            WatchOutput::Created { .. } | WatchOutput::Canceled { .. } => Kind::Control,
            WatchOutput::Progress { .. } => Kind::Progress,
        };
        let started = Instant::now();
        WatchSend { started, kind }
    }
}

impl WatchSends {
    /// Records that the connection has taken a response and is ready for the next.
    pub fn end(&self, send: WatchSend) {
        let took = send.started.elapsed();
        match send.kind {
            Kind::Events(count) => {
                self.events.observe(took);
                if let Some(each) = took.checked_div(count) {
                    self.per_event.observe(each);
                }
            }
            Kind::Control => self.control.observe(took),
            Kind::Progress => self.progress.observe(took),
        }
    }

    /// Adds the histograms, once a response was measured.
    pub(crate) fn render(&self, page: &mut Exposition) {
        let all = [
            (
                "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
                "Time to send a watch response with events.",
                &self.events,
            ),
            (
                "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
                "Time to send a watch response with events, divided by their number.",
                &self.per_event,
            ),
            (
                "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
                "Time to send the response for a created or canceled watcher.",
                &self.control,
            ),
            (
                "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
                "Time to send a progress notification.",
                &self.progress,
            ),
        ];
        if all.iter().any(|(.., durations)| durations.has_any()) {
            for (name, help, durations) in all {
                page.histogram(name, help).histogram(&[], Bounds::Disk, durations);
            }
        }
    }
}
