//! Shows the progress of long steps on standard error: a bar on a terminal, otherwise a line every few seconds.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, ProgressBar, ProgressStyle};

const BAR_INTERVAL: Duration = Duration::from_millis(200);
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// The clock is read once for this many bytes.
const STRIDE_BYTES: u64 = 1 << 20;

/// Runs `work`, which reports its step, the bytes done, and their total or 0.
pub(crate) fn shown<T>(work: impl FnOnce(kvorum_runtime::Progress<'_>) -> T) -> T {
    let style = ProgressStyle::with_template("{spinner} {msg}").expect("the template is well-formed");
    let (bar, is_terminal) = (
        ProgressBar::new_spinner().with_style(style),
        io::stderr().is_terminal(),
    );
    let (mut shown_at, mut looked_at) = (Instant::now(), 0u64);
    let outcome = work(&mut |step, done, total| {
        if done.abs_diff(looked_at) < STRIDE_BYTES {
            return;
        }
        looked_at = done;
        if shown_at.elapsed() < if is_terminal { BAR_INTERVAL } else { LINE_INTERVAL } {
            return;
        }
        shown_at = Instant::now();
        let text = match total {
            0 => format!("{step}: {}", HumanBytes(done)),
            _ => format!("{step}: {} of {}", HumanBytes(done), HumanBytes(total)),
        };
        match is_terminal {
            true => bar.set_message(text),
            false => eprintln!("{text}"),
        }
    });
    bar.finish_and_clear();
    outcome
}
