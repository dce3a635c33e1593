//! Shows the progress of long steps on standard error: a bar on a terminal, otherwise a line every few seconds.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use indicatif::{HumanCount, ProgressBar, ProgressStyle};
use kvorum_model::units::rounded_size;

const BAR_INTERVAL: Duration = Duration::from_millis(200);
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Runs `work`, which reports its step, the bytes done, and their total or 0.
pub fn shown<T>(work: impl FnOnce(&mut dyn FnMut(&'static str, u64, u64)) -> T) -> T {
    shown_since(&mut Instant::now(), work)
}

/// Like [`shown`], for one of several steps that are only long together. `shown_at` is the time of the last output.
pub fn shown_since<T>(
    shown_at: &mut Instant,
    work: impl FnOnce(&mut dyn FnMut(&'static str, u64, u64)) -> T,
) -> T {
    let style = ProgressStyle::with_template("{spinner} {msg}").expect("the template is well-formed");
    let (bar, is_terminal) = (
        ProgressBar::new_spinner().with_style(style),
        io::stderr().is_terminal(),
    );
    let outcome = work(&mut |step, done, total| {
        if shown_at.elapsed() < if is_terminal { BAR_INTERVAL } else { LINE_INTERVAL } {
            return;
        }
        *shown_at = Instant::now();
        let text = match total {
            0 if done == 0 => step.to_owned(),
            0 => format!("{step}: {}", rounded_size(done)),
            _ => format!("{step}: {} of {}", rounded_size(done), rounded_size(total)),
        };
        match is_terminal {
            true => bar.set_message(text),
            false => eprintln!("{text}"),
        }
    });
    bar.finish_and_clear();
    outcome
}

/// The progress of work that is counted in items. It appears only if the work takes a while, and goes when it is dropped.
pub struct Steps {
    /// Such as `keys reverted`.
    what: &'static str,
    total: Option<u64>,
    bar: ProgressBar,
    shown_at: Instant,
}

impl Steps {
    /// Shows a bar if the total is known, and otherwise a spinner.
    pub fn new(what: &'static str, total: Option<u64>) -> Self {
        let template = match total {
            Some(_) => "{bar:30} {msg}  {eta} left",
            None => "{spinner} {msg}",
        };
        let style = ProgressStyle::with_template(template).expect("the template is well-formed");
        Steps {
            what,
            total,
            bar: ProgressBar::new(total.unwrap_or(0)).with_style(style),
            shown_at: Instant::now(),
        }
    }

    /// Shows no bar, because the terminal shows the items themselves.
    pub fn hide_bar(&self) {
        self.bar.set_draw_target(indicatif::ProgressDrawTarget::hidden());
    }

    /// Reports the number of items that are done so far.
    pub fn report(&mut self, done: u64) {
        let is_terminal = io::stderr().is_terminal();
        if self.shown_at.elapsed() < if is_terminal { BAR_INTERVAL } else { LINE_INTERVAL } {
            return;
        }
        self.shown_at = Instant::now();
        let total = self.total.map(|total| format!(" of {}", HumanCount(total)));
        let text = format!("{}{} {}", HumanCount(done), total.unwrap_or_default(), self.what);
        if is_terminal {
            self.bar.set_position(done);
            self.bar.set_message(text);
        } else {
            eprintln!("{text}");
        }
    }
}

impl Drop for Steps {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
