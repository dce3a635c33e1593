//! `watch`: prints changes, and runs a command for each. The watch resumes after a lost connection.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;

use bytes::Bytes;
use kvorum_cli::failure;
use kvorum_client::proto::etcd::WatchResponse;
use kvorum_client::proto::mvcc::Event;
use kvorum_client::{Error, WatchItem, WatchOptions, Watcher, prefix_range};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::etcdctl::concurrency::ended;
use crate::etcdctl::keys::bytes;
use crate::etcdctl::line::{Line, given, number_of};
use crate::etcdctl::print::{self, Printer};
use crate::etcdctl::{Failed, Global, go};

/// Maximum length of a line of `watch --interactive`, in bytes.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// Runs `watch`. It ends only with an error.
pub async fn run(global: &Global, line: &Line) -> Result<(), Failed> {
    if line.matches.get_flag("interactive") {
        return interactive(global).await;
    }
    let (options, command) = request(line)?;
    let mut watch = Watch {
        watcher: global.client().await?.watch(options),
        command,
        out: global.printer(),
    };
    loop {
        let item = watch.watcher.next().await;
        if !watch.show(item).await? {
            return Err(Failed::interrupted("watch is canceled by the server"));
        }
    }
}

/// What to watch, and the command to run for each event. The key may come from the environment.
fn request(line: &Line) -> Result<(WatchOptions, Vec<OsString>), Failed> {
    let matches = &line.matches;
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let variables = (variable("ETCDCTL_WATCH_KEY"), variable("ETCDCTL_WATCH_RANGE_END"));
    let words = given(matches);
    let (range, command) = words.split_at(words.len().saturating_sub(line.after_dashes.unwrap_or(0)));
    let bad_number = |why: &str| Err(Failed::arguments(format!("bad number of arguments{why}")));
    let (key, end) = match (&variables, range) {
        ((None, Some(end)), _) => {
            let end = go::quoted(end.as_bytes());
            return Err(Failed::arguments(format!(
                "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={end}"
            )));
        }
        _ if line.after_dashes == Some(0) => return bad_number(" (found separator --, but no commands)"),
        ((Some(key), end), []) => (key, end.as_ref()),
        ((Some(_), _), _) => return bad_number(" (found conflicting environment key)"),
        (_, []) => return bad_number(""),
        (_, [key, end]) => (*key, Some(*end)),
        (_, [key, ..]) => (*key, None),
    };
    let (key, range_end) = match (matches.get_flag("prefix"), end) {
        (true, Some(_)) => {
            return Err(Failed::arguments(
                "`range_end` and `--prefix` are mutually exclusive",
            ));
        }
        (true, None) => prefix_range(key.as_bytes()),
        (false, end) => (bytes(key), end.map_or(Bytes::new(), bytes)),
    };
    let options = WatchOptions {
        key,
        range_end,
        start_revision: number_of(matches, "rev"),
        prev_kv: matches.get_flag("prev-kv"),
        progress_notify: matches.get_flag("progress-notify"),
    };
    Ok((options, command.iter().map(|word| (*word).clone()).collect()))
}

/// One watcher, and what to do with its events.
struct Watch {
    watcher: Watcher,
    command: Vec<OsString>,
    out: Printer,
}

impl Watch {
    /// Prints what the watcher returned. Returns false if the server canceled the watch.
    async fn show(&mut self, item: Result<WatchItem, Error>) -> Result<bool, Failed> {
        let mut response = WatchResponse {
            header: self.watcher.header(),
            ..Default::default()
        };
        match item {
            Ok(WatchItem::Created { .. } | WatchItem::Interrupted { .. }) => return Ok(true),
            Ok(WatchItem::Events(events)) => response.events = events,
            Ok(WatchItem::Progress { revision }) => print::lines(&format!("progress notify: {revision}"))?,
            Err(error) => {
                response.canceled = true;
                match error {
                    Error::Compacted { compact_revision } => response.compact_revision = compact_revision,
                    _ => response.header = Some(Default::default()),
                }
                eprintln!("watch was canceled ({})", Failed::from(error).message);
            }
        }
        self.out.watch(&response)?;
        if !self.command.is_empty() {
            for event in &response.events {
                execute(&self.command, response.header.unwrap_or_default().revision, event).await?;
            }
        }
        Ok(!response.canceled)
    }

    /// Shows items until the watch is canceled. Requests a progress notification whenever `progress` changes.
    async fn follow(mut self, mut progress: watch::Receiver<()>) -> Result<(), Failed> {
        loop {
            tokio::select! {
                item = self.watcher.next() => if !self.show(item).await? {
                    return Ok(());
                },
                Ok(()) = progress.changed() => self.watcher.request_progress(),
            }
        }
    }
}

/// Runs the command for one event. As in etcdctl, the values of the variables have quotes, except the revision.
async fn execute(words: &[OsString], revision: i64, event: &Event) -> Result<(), Failed> {
    let kv = event.kv.clone().unwrap_or_default();
    let status = Command::new(&words[0])
        .args(&words[1..])
        .env("ETCD_WATCH_REVISION", revision.to_string())
        .env(
            "ETCD_WATCH_EVENT_TYPE",
            go::quoted(event.r#type().as_str_name().as_bytes()),
        )
        .env("ETCD_WATCH_KEY", go::quoted(&kv.key))
        .env("ETCD_WATCH_VALUE", go::quoted(&kv.value))
        .stdin(Stdio::null())
        .status();
    let why = match status.await {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => ended(status).message,
        Err(error) => failure::os(&error),
    };
    let words: Vec<String> = words.iter().map(|word| go::quoted(word.as_bytes())).collect();
    eprintln!("command [{}] error ({why})", words.join(" "));
    Err(Failed::error(""))
}

/// Starts a watch for each line of standard input, until the input ends.
async fn interactive(global: &Global) -> Result<(), Failed> {
    let client = global.client().await?;
    let mut lines = BufReader::new(tokio::io::stdin()).take(LINE_BYTES_MAX).lines();
    let (progress, mut watches) = (watch::Sender::new(()), JoinSet::new());
    loop {
        let unreadable = |why: &str| Failed::input(format!("error reading watch request line: {why}"));
        let text = tokio::select! {
            text = lines.next_line() => text.map_err(|error| unreadable(&failure::os(&error)))?,
            Some(ended) = watches.join_next() => {
                ended.expect("a watch does not panic")?;
                continue;
            }
        };
        if lines.get_mut().limit() == 0 {
            return Err(unreadable("it exceeds 1MiB"));
        }
        lines.get_mut().set_limit(LINE_BYTES_MAX);
        let text = text.ok_or_else(|| unreadable("EOF"))?;
        let mut words = text.split_ascii_whitespace();
        match (words.next(), words.next()) {
            (Some("watch"), None)
                if std::env::var_os("ETCDCTL_WATCH_KEY")
                    .unwrap_or_default()
                    .is_empty() =>
            {
                eprintln!("Invalid command {text} (command type or key is not provided)");
            }
            (Some("watch"), _) => {
                let (options, command) = request(&Line::of_input(&text).map_err(Failed::arguments)?)?;
                let mut watch = Watch {
                    watcher: client.watch(options),
                    command,
                    out: global.printer(),
                };
                // The next line may be `progress`, which needs this watcher to exist.
                let mut first = watch.watcher.next().await;
                while let Ok(WatchItem::Interrupted { .. }) = first {
                    first = watch.watcher.next().await;
                }
                if watch.show(first).await? {
                    watches.spawn(watch.follow(progress.subscribe()));
                }
            }
            (Some("progress"), _) => progress.send_replace(()),
            (Some(_), _) => eprintln!("Invalid command {text} (only support watch)"),
            (None, _) => eprintln!("Invalid command: {text} (watch and progress supported)"),
        }
    }
}
