//! Commands that run while a cluster is being installed repeat their work until it succeeds.

use std::time::{Duration, Instant};

use clap::Args;
use kvorum_cli::advice;
use kvorum_cli::failure::Failure;
use kvorum_client::Error;
use kvorum_model::units::{format_duration, parse_duration};

const PAUSE: Duration = Duration::from_millis(250);

#[derive(Args, Clone, Copy)]
pub(crate) struct Patience {
    /// How long to try
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse_duration)]
    wait: Duration,
}

/// Why an attempt did not finish the work.
pub(crate) enum Setback {
    /// What the work waits for.
    Waits(String),
    Failed(Error),
}

impl From<Error> for Setback {
    fn from(error: Error) -> Self {
        Setback::Failed(error)
    }
}

impl Patience {
    /// Repeats `attempt`, which must be harmless, until it succeeds, is refused, or the time is over. Prints each new reason to wait.
    pub(crate) async fn repeat<T>(
        self,
        mut attempt: impl AsyncFnMut() -> Result<T, Setback>,
    ) -> Result<T, Failure> {
        let (began, mut told) = (Instant::now(), Vec::new());
        loop {
            let (why, failure) = match attempt().await {
                Ok(done) => return Ok(done),
                Err(Setback::Waits(why)) => (why.clone(), Failure::error(why)),
                Err(Setback::Failed(error @ (Error::Unavailable { .. } | Error::Unknown { .. }))) => {
                    (error.to_string(), error.into())
                }
                Err(Setback::Failed(error)) => return Err(error.into()),
            };
            if began.elapsed() + PAUSE >= self.wait {
                return Err(failure.context(&format!("not done after {}", format_duration(self.wait))));
            }
            // Different members may answer in turn.
            if !told.contains(&why) {
                eprintln!("{}", advice::text(&why));
                told.truncate(15);
                told.insert(0, why);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
