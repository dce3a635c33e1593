//! The result of a run, as text or as one JSON object.

use std::io::Write;
use std::time::{Duration, Instant};

use kvorum_cli::failure::Failure;
use kvorum_model::units::format_duration;
use serde_json::{Value, json};

use super::errors::Errors;
use super::load::CallMetrics;
use super::process::{Usage, own_cpu, usage};

/// A running measurement.
pub struct Measuring {
    start: Instant,
    client_cpu: Duration,
    servers: Vec<(u32, Option<Usage>)>,
}

/// Duration and resource usage of a measurement.
pub struct Measured {
    elapsed: Duration,
    client_cpu: Duration,
    /// Each server's process ID, with its CPU and memory usage before and after the run (`None` if the process exited).
    servers: Vec<(u32, Option<(Usage, Usage)>)>,
}

impl Measuring {
    /// Starts a measurement. `pids` are the server processes.
    pub fn start(pids: &[u32]) -> Self {
        Measuring {
            servers: pids.iter().map(|pid| (*pid, usage(*pid))).collect(),
            start: Instant::now(),
            client_cpu: own_cpu(),
        }
    }

    /// Ends the measurement.
    pub fn end(self) -> Measured {
        let servers = self.servers.into_iter();
        Measured {
            elapsed: self.start.elapsed(),
            client_cpu: own_cpu() - self.client_cpu,
            servers: servers
                .map(|(pid, before)| (pid, before.zip(usage(pid))))
                .collect(),
        }
    }
}

/// The report of a run.
pub struct Report<'a> {
    /// The parameters of the run, as a JSON object.
    pub setting: Value,
    /// Name and metrics of each kind of call or event.
    pub kinds: Vec<(&'a str, &'a CallMetrics)>,
    /// The name and number of the items in one call: `("keys", 10)` means 10 keys per call. `None` for one key per
    /// call.
    pub in_each: Option<(&'a str, u64)>,
    /// Number of completed operations; the divisor for the CPU time per operation. Each key of a transaction or range
    /// counts as one operation.
    pub ops: u64,
    /// The errors of the run.
    pub errors: &'a Errors,
    /// Duration and resource usage.
    pub measured: &'a Measured,
}

impl Report<'_> {
    /// Prints the report.
    ///
    /// # Errors
    /// The run had errors, or no call completed.
    pub fn print(self, as_json: bool) -> Result<(), Failure> {
        let mut out = kvorum_cli::print::Output::start();
        if as_json {
            out.json(&self.json())?;
        } else {
            self.text(&mut out)?;
        }
        out.end()?;
        if !self.errors.is_empty() {
            return Err(Failure::error(format!(
                "{} calls failed or returned a wrong response",
                self.errors.count
            )));
        }
        if self.ops == 0 {
            return Err(Failure::error(
                "no call completed in time; use a longer --duration or a lower --in-flight",
            ));
        }
        Ok(())
    }

    fn seconds(&self) -> f64 {
        self.measured.elapsed.as_secs_f64()
    }

    fn cpu_us_per_op(&self, cpu: Duration) -> f64 {
        cpu.as_secs_f64() * 1e6 / self.ops.max(1) as f64
    }

    fn json(&self) -> Value {
        let server = |(pid, usage): &(u32, Option<(Usage, Usage)>)| match usage {
            Some((before, after)) => {
                let cpu = after.cpu.saturating_sub(before.cpu);
                json!({
                    "pid": pid,
                    "cpu_seconds": cpu.as_secs_f64(),
                    "cpu_us_per_op": self.cpu_us_per_op(cpu),
                    "rss_bytes": after.rss,
                })
            }
            None => json!({"pid": pid, "error": "the process ended"}),
        };
        let mut line = self.setting.clone();
        line["seconds"] = json!(self.seconds());
        line["ops"] = json!(self.ops);
        line["ops_per_second"] = json!(self.ops as f64 / self.seconds());
        line["errors"] = json!(self.errors.count);
        line["error_texts"] = json!(self.errors.texts);
        line["client_cpu_seconds"] = json!(self.measured.client_cpu.as_secs_f64());
        line["client_cpu_us_per_op"] = json!(self.cpu_us_per_op(self.measured.client_cpu));
        line["servers"] = self.measured.servers.iter().map(server).collect();
        for (kind, metrics) in &self.kinds {
            line[*kind] = metrics_json(metrics, self.seconds());
        }
        line
    }

    fn text(&self, out: &mut impl Write) -> Result<(), Failure> {
        let seconds = self.seconds();
        for (kind, metrics) in &self.kinds {
            let shown = |nanos: u64| format_duration(Duration::from_micros(nanos.div_ceil(1000)));
            let at = |quantile: f64| shown(metrics.latency.value_at_quantile(quantile));
            writeln!(
                out,
                "{}: {:.0}/s  p50 {}  p99 {}  p99.9 {}  max {}  ({} in {seconds:.1} s)",
                kind.replace('_', " "),
                metrics.done as f64 / seconds,
                at(0.5),
                at(0.99),
                at(0.999),
                shown(metrics.latency.max()),
                metrics.done,
            )?;
        }
        if let Some((what, each)) = self.in_each {
            writeln!(out, "{what}: {:.0}/s, {each} per call", self.ops as f64 / seconds)?;
        }
        let cpu = self.cpu_us_per_op(self.measured.client_cpu);
        writeln!(out, "client: {cpu:.1} us CPU per operation")?;
        for (pid, usage) in &self.measured.servers {
            match usage {
                Some((before, after)) => writeln!(
                    out,
                    "process {pid}: {:.1} us CPU per operation, {} MiB resident",
                    self.cpu_us_per_op(after.cpu.saturating_sub(before.cpu)),
                    after.rss >> 20,
                )?,
                None => writeln!(out, "process {pid}: ended")?,
            }
        }
        for (text, count) in &self.errors.texts {
            writeln!(out, "error, {count} times: {text}")?;
        }
        Ok(())
    }
}

fn metrics_json(metrics: &CallMetrics, seconds: f64) -> Value {
    let micros = |nanos: u64| nanos as f64 / 1000.0;
    let at = |quantile: f64| micros(metrics.latency.value_at_quantile(quantile));
    json!({
        "ops": metrics.done,
        "ops_per_second": metrics.done as f64 / seconds,
        "p99_us_by_second": metrics.p99_by_second.iter().map(|p99| p99.map(micros)).collect::<Value>(),
        "latency_us": {
            "mean": metrics.latency.mean() / 1000.0,
            "p50": at(0.5),
            "p90": at(0.9),
            "p99": at(0.99),
            "p99_9": at(0.999),
            "max": micros(metrics.latency.max()),
        },
    })
}
