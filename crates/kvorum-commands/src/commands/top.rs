//! `top`: the busiest clients, users, prefixes and keys of the cluster, what clients hold, slow watchers and slow requests.

use std::cmp::Reverse;
use std::io::Write;
use std::time::Duration;

use clap::{Args, ValueEnum};
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::moment::format_time;
use kvorum_cli::{advice, escape};
use kvorum_client::Error;
use kvorum_client::proto::v1::{Holder, Load, SlowRequest, SlowWatcher, TopRequest, TopResponse};
use kvorum_model::units::{format_duration, parse_duration};
use serde_json::{Value, json};

use crate::inspect::json::with_bytes;
use crate::inspect::words::{count, number, share, size};
use crate::table::{aligned, aligned_left_from};
use crate::{ClientArgs, Output, TIMEOUT, run_client};

const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Moves the cursor to the top left corner, and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[J";

/// Show the busiest clients and keys, slow watchers and slow requests
#[derive(Args)]
#[command(before_help = example(&["kvorum top --watch --by bytes"]))]
#[command(
    after_help = "The tables cover about the last minute of all members. Under heavy load they count a sample, and say so."
)]
pub struct TopArgs {
    /// Order of the tables
    #[arg(long, value_enum, default_value_t = Order::Calls)]
    by: Order,
    /// Rows of each table
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    limit: u32,
    /// Refresh until interrupted
    #[arg(short, long)]
    watch: bool,
    /// Time between two refreshes
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_duration, requires = "watch")]
    interval: Duration,
    #[command(flatten)]
    pub client: ClientArgs,
}

#[derive(Clone, Copy, ValueEnum)]
enum Order {
    Calls,
    Bytes,
}

impl Order {
    fn of(self, load: &Load) -> u64 {
        match self {
            Order::Calls => load.calls,
            Order::Bytes => load.bytes,
        }
    }
}

pub fn run(args: TopArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

async fn execute(args: TopArgs) -> Result<(), Failure> {
    if args.interval < INTERVAL_MIN {
        let given = format_duration(args.interval);
        return Err(Failure::usage(format!(
            "--interval {given} is too short; give at least 100ms"
        )));
    }
    let inspect = args.client.client(TIMEOUT)?.inspect();
    let mut out = Output::start();
    let mut top = inspect.top(TopRequest { limit: args.limit }).await?;
    loop {
        rank(&mut top, args.by, args.limit as usize);
        if args.client.json() {
            out.json(&to_json(&top))?;
        } else {
            let text = describe(&mut out, &top, &args);
            match (args.watch, out.is_terminal()) {
                (true, true) => write!(out, "{CLEAR}{}", cropped(&text))?,
                (true, false) => out.line(text.as_bytes())?,
                (false, _) => out.write_all(text.as_bytes())?,
            }
        }
        if !args.watch {
            return out.end();
        }
        out.flush()?;
        top = loop {
            tokio::time::sleep(args.interval).await;
            match inspect.top(TopRequest { limit: args.limit }).await {
                Err(Error::Unavailable { message }) => {
                    eprintln!("cannot refresh, retrying: {}", advice::text(&message))
                }
                answer => break answer?,
            }
        };
    }
}

/// The server sends the busiest by calls together with the busiest by bytes.
fn rank(top: &mut TopResponse, order: Order, limit: usize) {
    for table in [
        &mut top.clients,
        &mut top.connections,
        &mut top.users,
        &mut top.prefixes,
        &mut top.keys,
    ] {
        table.sort_by_key(|load| Reverse(order.of(load)));
        table.truncate(limit);
    }
}

/// The part of the text that fits the terminal.
fn cropped(text: &str) -> String {
    let window = rustix::termios::tcgetwinsize(std::io::stdout()).ok();
    let Some(window) = window.filter(|window| window.ws_row > 2 && window.ws_col > 0) else {
        return text.to_owned();
    };
    let (mut lines, rows): (Vec<&str>, _) = (text.lines().collect(), usize::from(window.ws_row) - 1);
    if lines.len() > rows {
        lines.truncate(rows - 1);
        lines.push("… enlarge the window, or lower --limit");
    }
    let cut = |line: &&str| {
        line.chars()
            .take(window.ws_col.into())
            .chain(['\n'])
            .collect::<String>()
    };
    lines.iter().map(cut).collect()
}

fn describe(out: &mut Output, top: &TopResponse, args: &TopArgs) -> String {
    let total = top.total.clone().unwrap_or_default();
    let mut text = format!(
        "Last {}s: {} ({}/s), {}, {}; {}, {}\n",
        top.window_ms.div_ceil(1000),
        count(total.calls, "call"),
        rate(&total, top),
        count(total.writes, "write"),
        size(total.bytes),
        count(top.slow_watchers.len() as u64, "slow watcher"),
        count(top.slow_requests.len() as u64, "slow request"),
    );
    if top.is_estimated {
        text += "These are estimates: under this load, the members count a sample.\n";
    }
    if !top.missing.is_empty() {
        let members = escape::line(top.missing.join(", ").as_bytes());
        text += &format!("Not counted, because they did not answer: {members}\n");
    }
    // One table, so that the columns of all parts line up.
    let mut rows = Vec::new();
    for (title, loads) in [
        ("CLIENT", &top.clients),
        ("USER", &top.users),
        ("PREFIX", &top.prefixes),
        ("KEY", &top.keys),
        ("CONNECTION", &top.connections),
    ] {
        if loads.iter().all(|load| load.name.is_empty()) {
            continue;
        }
        let head = ["CALLS", "PER SEC", "WRITES", "BYTES", "SHARE", title];
        rows.extend([Vec::new(), head.map(String::from).to_vec()]);
        rows.extend(loads.iter().map(|load| {
            vec![
                number(load.calls),
                rate(load, top),
                number(load.writes),
                size(load.bytes),
                share(args.by.of(load), args.by.of(&total)),
                name(out, &load.name),
            ]
        }));
    }
    text += &aligned_left_from(5, &rows);
    text += &holders(out, &top.holders);
    text += &slow_watchers(out, &top.slow_watchers, args.limit as usize);
    text + &slow_requests(out, &top.slow_requests, args.limit as usize)
}

fn rate(load: &Load, top: &TopResponse) -> String {
    let window_ms = if load.window_ms > 0 {
        load.window_ms
    } else {
        top.window_ms
    };
    match load.calls as f64 * 1000.0 / window_ms.max(1) as f64 {
        low if low < 10.0 => format!("{low:.1}"),
        high => number(high.round() as u64),
    }
}

/// Clients choose their keys, and also their user agents.
fn name(out: &mut Output, name: impl AsRef<[u8]>) -> String {
    match name.as_ref() {
        [] => "-".to_owned(),
        // The start of the range of all keys.
        [0] => "(all keys)".to_owned(),
        name => out.escaped_key(name),
    }
}

fn holders(out: &mut Output, holders: &[Holder]) -> String {
    let rows = holders.iter().map(|holder| {
        vec![
            number(holder.streams),
            number(holder.watchers),
            number(holder.tokens),
            name(out, &holder.user),
            name(out, &holder.client),
        ]
    });
    section(
        "Held now",
        &["STREAMS", "WATCHERS", "TOKENS", "USER", "CLIENT"],
        rows.collect(),
    )
}

fn slow_watchers(out: &mut Output, watchers: &[SlowWatcher], limit: usize) -> String {
    let rows = watchers.iter().take(limit).map(|watcher| {
        vec![
            watcher.revisions_behind.to_string(),
            name(out, &watcher.member),
            name(out, &watcher.client),
            name(out, &watcher.user),
            name(out, &watcher.key),
        ]
    });
    section(
        "Slow watchers",
        &["REVISIONS BEHIND", "MEMBER", "CLIENT", "USER", "KEY"],
        rows.collect(),
    )
}

fn slow_requests(out: &mut Output, requests: &[SlowRequest], limit: usize) -> String {
    let rows = requests.iter().take(limit).map(|request| {
        let abandoned = if request.is_abandoned { " (abandoned)" } else { "" };
        vec![
            format_time(request.time_ms),
            format!("{:.2}s{abandoned}", request.took_ms as f64 / 1000.0),
            name(out, &request.stage),
            name(out, short_method(&request.method)),
            name(out, &request.member),
            name(out, &request.client),
            name(out, &request.user),
            size(request.bytes),
            name(out, &request.key),
        ]
    });
    let head = [
        "TIME",
        "TOOK",
        "MOSTLY IN",
        "METHOD",
        "MEMBER",
        "CLIENT",
        "USER",
        "SIZE",
        "KEY",
    ];
    section("Slow requests, the newest first", &head, rows.collect())
}

/// `Put` for `/etcdserverpb.KV/Put`. A REST route stays as it is.
fn short_method(method: &str) -> &str {
    match method.rsplit_once('/') {
        Some((service, name)) if service.starts_with('/') => name,
        _ => method,
    }
}

fn section(title: &str, head: &[&str], mut rows: Vec<Vec<String>>) -> String {
    if rows.is_empty() {
        return String::new();
    }
    rows.insert(0, head.iter().map(ToString::to_string).collect());
    format!("\n{title}:\n{}", aligned(&rows))
}

fn to_json(top: &TopResponse) -> Value {
    let sums = |load: &Load| json!({"calls": load.calls, "writes": load.writes, "bytes": load.bytes});
    let loads = |loads: &[Load]| -> Value {
        loads
            .iter()
            .map(|load| with_bytes(sums(load), "name", &load.name))
            .collect()
    };
    let holders = top.holders.iter().map(|holder| {
        json!({
            "client": holder.client,
            "user": holder.user,
            "streams": holder.streams,
            "watchers": holder.watchers,
            "tokens": holder.tokens,
        })
    });
    let watchers = top.slow_watchers.iter().map(|watcher| {
        let fields = json!({
            "member": watcher.member,
            "client": watcher.client,
            "user": watcher.user,
            "revisions_behind": watcher.revisions_behind,
        });
        with_bytes(fields, "key", &watcher.key)
    });
    let requests = top.slow_requests.iter().map(|request| {
        let fields = json!({
            "member": request.member,
            "time_ms": request.time_ms,
            "took_ms": request.took_ms,
            "method": request.method,
            "client": request.client,
            "user": request.user,
            "bytes": request.bytes,
            "stage": request.stage,
            "is_abandoned": request.is_abandoned,
        });
        with_bytes(fields, "key", &request.key)
    });
    json!({
        "window_ms": top.window_ms,
        "total": sums(&top.total.clone().unwrap_or_default()),
        "clients": loads(&top.clients),
        "connections": loads(&top.connections),
        "users": loads(&top.users),
        "prefixes": loads(&top.prefixes),
        "keys": loads(&top.keys),
        "holders": holders.collect::<Value>(),
        "slow_watchers": watchers.collect::<Value>(),
        "slow_requests": requests.collect::<Value>(),
        "missing": top.missing,
        "is_estimated": top.is_estimated,
    })
}
