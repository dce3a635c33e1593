//! The log of a member: text lines or JSON objects, written to standard error, standard output or files.
//!
//! JSON lines have etcd's format: `level`, `ts`, `caller`, `msg`, then the fields of the event. Some supervisors wait for
//! etcd's messages. An event with the target `fatal` has that level, which `tracing` lacks. A line that cannot be written
//! is lost and counted; it neither blocks nor stops the member ([`kvorum_cli::output`]).

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::Arc;

use kvorum_cli::failure::{self, Failure};
use kvorum_cli::output::{self, Notice, Queue, Stream, Target};
use kvorum_commands::settings::config::{LogFormat, LogOptions, LogOutput};
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::registry::LookupSpan;

/// Starts the log. From then on, background threads write all output of this process.
///
/// # Errors
/// A file cannot be opened.
pub fn start(options: &LogOptions) -> Result<(), Failure> {
    let notice: Notice = match options.format {
        LogFormat::Json => lost_as_json,
        LogFormat::Text => lost_as_text,
    };
    output::in_background(notice).map_err(|error| cannot_start(&error))?;
    let outputs = options.outputs.iter().map(|output| open(output, notice));
    let outputs = Outputs(outputs.collect::<Result<_, _>>()?);
    let is_terminal = options.outputs == [LogOutput::Stderr] && io::stderr().is_terminal();
    let builder = tracing_subscriber::fmt()
        .with_max_level(options.level)
        .with_writer(outputs);
    match options.format {
        LogFormat::Json => builder.event_format(Json).init(),
        LogFormat::Text => builder.with_ansi(is_terminal).init(),
    }
    Ok(())
}

fn cannot_start(error: &io::Error) -> Failure {
    Failure::error(format!(
        "cannot start a thread for the log: {}",
        failure::os(error)
    ))
}

fn open(output: &LogOutput, notice: Notice) -> Result<Queue, Failure> {
    let standard = |stream| output::standard(stream).expect("started before").clone();
    match output {
        LogOutput::Stderr => Ok(standard(Stream::Stderr)),
        LogOutput::Stdout => Ok(standard(Stream::Stdout)),
        LogOutput::File(path) => {
            let file = open_file(path).map_err(|error| {
                Failure::error(format!(
                    "cannot open the log {}: {}",
                    path.display(),
                    failure::os(&error)
                ))
            })?;
            Queue::start(Target::File(file), notice).map_err(|error| cannot_start(&error))
        }
    }
}

fn open_file(path: &Path) -> io::Result<File> {
    let is_pipe = std::fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_fifo());
    OpenOptions::new()
        .create(true)
        .append(true)
        // Opening a named pipe for writing only would block until it has a reader.
        .read(is_pipe)
        .open(path)
}

/// All outputs. Each line goes to all of them.
#[derive(Clone, Debug)]
struct Outputs(Vec<Queue>);

/// Writes one line to all outputs.
struct Line<'a> {
    outputs: &'a Outputs,
    /// True for errors: the line may have the reason why the member stops.
    urgent: bool,
}

impl Write for Line<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let shared: Arc<[u8]> = line.into();
        for queue in &self.outputs.0 {
            queue.push(shared.clone(), self.urgent);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Outputs {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line {
            outputs: self,
            urgent: false,
        }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> Line<'a> {
        Line {
            outputs: self,
            urgent: *metadata.level() == Level::ERROR,
        }
    }
}

/// The message that reports lost lines.
const LOST: &str = "lost log lines";

fn lost_as_text(lines: u64, reason: &str) -> String {
    let target = module_path!();
    format!(
        "{}  WARN {target}: {LOST} lines={lines} reason={reason:?}\n",
        now()
    )
}

fn lost_as_json(lines: u64, reason: &str) -> String {
    let rest = [("lines", lines.into()), ("reason", reason.into())];
    let fields = Fields {
        message: LOST.to_owned(),
        rest: rest
            .map(|(key, value)| (key.to_owned(), value))
            .into_iter()
            .collect(),
    };
    line("warn", now(), caller(file!(), line!()), fields) + "\n"
}

/// The current time in the format of all lines.
fn now() -> String {
    let mut time = String::new();
    // If the clock is before 1970, the time is empty.
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    time
}

/// Formats events as one JSON object per line.
#[derive(Clone, Copy, Debug)]
struct Json;

impl<S, N> FormatEvent<S, N> for Json
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let metadata = event.metadata();
        let caller = caller(metadata.file().unwrap_or("unknown"), metadata.line().unwrap_or(0));
        let level = match metadata.target() {
            "fatal" => "fatal",
            _ => metadata.level().as_str(),
        };
        writeln!(writer, "{}", line(level, now(), caller, fields))
    }
}

/// Formats a line. The four common keys come first; serde_json's map would sort them with the others.
fn line(level: &str, time: String, caller: String, fields: Fields) -> String {
    let head = [
        ("level", level.to_ascii_lowercase()),
        ("ts", time),
        ("caller", caller),
        ("msg", fields.message),
    ];
    let head = head.map(|(key, value)| format!("{}:{}", Value::from(key), Value::from(value)));
    let rest = Value::Object(fields.rest).to_string();
    match rest.strip_prefix("{}") {
        Some(_) => format!("{{{}}}", head.join(",")),
        None => format!("{{{},{}", head.join(","), &rest[1..]),
    }
}

/// The caller in zap's format: the last two parts of the path, and the line.
fn caller(file: &str, line: u32) -> String {
    let short = file
        .rmatch_indices('/')
        .nth(1)
        .map_or(file, |(at, _)| &file[at + 1..]);
    format!("{short}:{line}")
}

/// The message and fields of an event.
#[derive(Debug, Default)]
struct Fields {
    message: String,
    rest: Map<String, Value>,
}

impl Fields {
    fn note(&mut self, field: &Field, value: Value) {
        match field.name() {
            "message" => self.message = value.as_str().map_or(value.to_string(), str::to_owned),
            // The common keys are reserved: rename a field with the same name.
            name @ ("level" | "ts" | "caller" | "msg") => drop(self.rest.insert(format!("{name}_"), value)),
            name => drop(self.rest.insert(name.to_owned(), value)),
        }
    }
}

impl Visit for Fields {
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.note(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.note(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.note(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.note(field, value.into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.note(field, value.into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.note(field, format!("{value:?}").into());
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    fn written(run: impl FnOnce()) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        let both = [
            LogOutput::File(path.clone()),
            LogOutput::File(dir.path().join("b.log")),
        ];
        let outputs = both.iter().map(|output| open(output, lost_as_json).unwrap());
        let outputs = Outputs(outputs.collect());
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::INFO)
            .with_writer(outputs.clone())
            .event_format(Json)
            .finish();
        tracing::subscriber::with_default(subscriber, run);
        let deadline = Instant::now() + Duration::from_secs(60);
        assert!(outputs.0.iter().all(|queue| queue.wait_until_written(deadline)));
        let text = std::fs::read_to_string(&path).unwrap();
        assert_eq!(text, std::fs::read_to_string(dir.path().join("b.log")).unwrap());
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn each_line_is_one_object_of_etcds_form() {
        let lines = written(|| {
            tracing::info!(name = "n\n1", "local-member-id" = %"8e9e", term = 7, level = "x", "ready \"here\"");
            tracing::warn!("second");
            tracing::debug!("below the level");
        });
        assert_eq!(lines.len(), 2, "{lines:?}");
        let first: Value = serde_json::from_str(&lines[0]).unwrap();
        assert!(
            lines[0].starts_with("{\"level\":\"info\",\"ts\":\"20"),
            "{}",
            lines[0]
        );
        assert_eq!(first["msg"], "ready \"here\"");
        assert_eq!(
            (first["name"].as_str().unwrap(), first["term"].as_i64().unwrap()),
            ("n\n1", 7)
        );
        assert_eq!(
            (first["local-member-id"].as_str(), first["level_"].as_str()),
            (Some("8e9e"), Some("x"))
        );
        let caller = first["caller"].as_str().unwrap();
        assert!(caller.starts_with("serve/log.rs:"), "{caller}");
        let ts = first["ts"].as_str().unwrap();
        assert!(ts.len() == 27 && ts.ends_with('Z'), "{ts}");
        let second: Value = serde_json::from_str(&lines[1]).unwrap();
        assert_eq!(
            (second["level"].as_str(), second["msg"].as_str()),
            (Some("warn"), Some("second"))
        );
    }

    #[test]
    fn lost_lines_are_reported_in_the_form_of_the_others() {
        let json: Value = serde_json::from_str(&lost_as_json(3, "no \"space\"")).unwrap();
        let part = |key: &str| json[key].as_str().unwrap().to_owned();
        assert_eq!((part("level"), part("msg")), ("warn".into(), LOST.into()));
        assert_eq!(
            (json["lines"].as_u64(), part("reason")),
            (Some(3), "no \"space\"".into())
        );
        assert!(part("caller").starts_with("serve/log.rs:"), "{json}");

        // `tracing_subscriber` defines the format of the other lines, and a new version may change it.
        let dir = tempfile::tempdir().unwrap();
        let output = LogOutput::File(dir.path().join("log"));
        let outputs = Outputs(vec![open(&output, lost_as_text).unwrap()]);
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(outputs.clone());
        tracing::subscriber::with_default(subscriber.finish(), || {
            tracing::warn!(lines = 3, reason = "no space", "{LOST}");
        });
        assert!(outputs.0[0].wait_until_written(Instant::now() + Duration::from_secs(60)));
        let logged = std::fs::read_to_string(dir.path().join("log")).unwrap();
        let without_time = |line: &str| line.split_once(' ').unwrap().1.replace("::tests", "");
        assert_eq!(without_time(&lost_as_text(3, "no space")), without_time(&logged));
    }

    #[test]
    fn a_log_that_cannot_be_opened_is_named() {
        let output = LogOutput::File("/nowhere/kvorum.log".into());
        let refused = open(&output, lost_as_text).unwrap_err().to_string();
        assert!(refused.contains("/nowhere/kvorum.log"), "{refused}");
    }
}
