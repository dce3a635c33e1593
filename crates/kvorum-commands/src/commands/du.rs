//! `du`: the keys, live bytes and bytes of history below a prefix, and the largest keys.

use std::cmp::Reverse;
use std::ffi::OsString;
use std::io::Write;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use kvorum_api::space::advice::holding;
use kvorum_cli::escape::KeySyntax;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_client::proto::v1::{MainPrefix, Size, UsageRequest, UsageResponse};
use kvorum_client::{Error, Inspect};
use serde_json::{Value, json};

use crate::inspect::json::with_bytes;
use crate::inspect::words::{RESTRICTED, number, share, size};
use crate::range::ImpliedPrefix;
use crate::table::aligned_left_from;
use crate::{ClientArgs, Output, TIMEOUT, bytes, run_client};

/// How many single folders, such as `/` and `/registry/`, are passed on the way to one with several children.
const DESCENTS_MAX: usize = 8;
/// Below this size, the sample of the history is too coarse to name a main prefix.
const MAIN_PREFIX_BYTES_MIN: u64 = 128 << 10;

/// Show which prefixes and keys take the space
#[derive(Args)]
#[command(before_help = example(&["kvorum du app/"]))]
#[command(
    after_help = "Sizes are those of keys and values before compression. HISTORY counts replaced and deleted \
                        versions, which a compaction frees."
)]
pub struct DuArgs {
    /// Prefix of the keys
    #[arg(default_value = "", hide_default_value = true)]
    prefix: OsString,
    #[command(flatten)]
    _implied: ImpliedPrefix,
    /// Number of prefixes, and of largest keys
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    #[command(flatten)]
    syntax: KeySyntax,
    /// Read from the connected member without asking the others; may return old data
    #[arg(long)]
    serializable: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

pub fn run(args: DuArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

async fn execute(args: DuArgs) -> Result<(), Failure> {
    let inspect = args
        .client
        .client(TIMEOUT)?
        .inspect()
        .serializable(args.serializable);
    let prefix = bytes(args.syntax.read(args.prefix)?);
    let is_whole_store = prefix.is_empty();
    let mut usage = measure(
        &inspect,
        prefix,
        args.limit,
        args.client.timeout.unwrap_or(TIMEOUT),
    )
    .await?;
    let mut out = Output::start();
    if args.client.json() {
        out.json(&to_json(&usage))?;
        return out.end();
    }
    open_main_folders(&inspect, &mut usage, args.limit).await?;
    print(&mut out, &usage)?;
    if let Some(first) = usage
        .main_prefixes
        .first()
        .filter(|_| is_whole_store && !usage.is_restricted)
    {
        writeln!(out, "\nOn disk, {}.", holding(first))?;
    }
    out.end()
}

/// Live and history bytes together.
pub fn bytes_of(size: &Size) -> u64 {
    size.live_bytes + size.history_bytes
}

/// The usage of a prefix. If all of it is in one folder, the children are those of that folder. Waits up to `patience` for
/// a member that still counts its history.
pub async fn measure(
    inspect: &Inspect,
    mut prefix: Bytes,
    limit: u32,
    patience: Duration,
) -> Result<UsageResponse, Error> {
    let (started, mut descents) = (Instant::now(), 0);
    let mut main_prefixes = Vec::new();
    loop {
        // Two children show that there is more than one.
        let request = UsageRequest {
            prefix: prefix.clone(),
            limit: limit.max(2),
            with_main_prefixes: descents == 0,
        };
        let mut usage = inspect.usage(request).await?;
        if descents == 0
            && usage
                .total
                .as_ref()
                .is_some_and(|total| bytes_of(total) >= MAIN_PREFIX_BYTES_MIN)
        {
            main_prefixes = std::mem::take(&mut usage.main_prefixes);
        }
        match usage.children.as_slice() {
            _ if usage.is_history_partial && started.elapsed() < patience => {}
            [only] if only.is_folder && descents < DESCENTS_MAX => {
                (prefix, descents) = (only.path.clone(), descents + 1);
            }
            _ => {
                usage.children.truncate(limit as usize);
                usage.largest.truncate(limit as usize);
                return Ok(UsageResponse {
                    main_prefixes,
                    ..usage
                });
            }
        }
    }
}

/// Replaces the folders above the main prefix by their children, so that this prefix gets a row of its own.
pub async fn open_main_folders(
    inspect: &Inspect,
    usage: &mut UsageResponse,
    limit: u32,
) -> Result<(), Error> {
    let Some(main) = usage.main_prefixes.first() else {
        return Ok(());
    };
    let is_above =
        |child: &Size| child.is_folder && main.path.starts_with(&child.path) && main.path != child.path;
    for _ in 0..DESCENTS_MAX {
        let Some(at) = usage.children.iter().position(is_above) else {
            break;
        };
        let request = UsageRequest {
            prefix: usage.children.remove(at).path,
            limit,
            with_main_prefixes: false,
        };
        usage.children.extend(inspect.usage(request).await?.children);
    }
    usage.children.sort_by_key(|child| Reverse(bytes_of(child)));
    usage.children.truncate(limit as usize);
    Ok(())
}

fn print(out: &mut Output, usage: &UsageResponse) -> Result<(), Failure> {
    let total = usage.total.clone().unwrap_or_default();
    let live_mark = if usage.is_partial { ">" } else { "" };
    let history_mark = match (usage.is_history_partial, usage.is_history_estimated) {
        (true, _) => ">",
        (false, true) => "~",
        (false, false) => "",
    };
    let row = |part: &Size, name: String| {
        vec![
            format!("{live_mark}{}", number(part.keys)),
            format!("{live_mark}{}", size(part.live_bytes)),
            format!("{history_mark}{}", size(part.history_bytes)),
            share(bytes_of(part), bytes_of(&total)),
            name,
        ]
    };
    let mut rows = vec![
        ["KEYS", "LIVE", "HISTORY", "SHARE", "PREFIX"]
            .map(String::from)
            .to_vec(),
    ];
    let mut rest = total.clone();
    for child in &usage.children {
        rows.push(row(child, out.escaped_key(&child.path)));
        rest.keys = rest.keys.saturating_sub(child.keys);
        rest.live_bytes = rest.live_bytes.saturating_sub(child.live_bytes);
        rest.history_bytes = rest.history_bytes.saturating_sub(child.history_bytes);
    }
    if bytes_of(&rest) > 0 {
        rows.push(row(&rest, "(others)".to_owned()));
    }
    rows.push(row(&total, "(total)".to_owned()));
    out.write_all(aligned_left_from(4, &rows).as_bytes())?;
    if !usage.largest.is_empty() {
        let mut rows = vec![vec!["LIVE".to_owned(), "LARGEST KEYS".to_owned()]];
        let largest = usage.largest.iter();
        rows.extend(largest.map(|key| vec![size(key.live_bytes), out.escaped_key(&key.path)]));
        write!(out, "\n{}", aligned_left_from(1, &rows))?;
    }
    let notes = [
        (history_mark == "~", "~ estimated from a sample"),
        (
            usage.is_history_partial,
            "> at least: the member still counts its history; run the command again",
        ),
        (
            usage.is_partial,
            "> at least: the member has no index of keys, and stopped counting",
        ),
        (usage.is_restricted, RESTRICTED),
    ];
    let mut notes = notes.iter().filter(|(applies, _)| *applies);
    notes.try_for_each(|(_, note)| out.line(note.as_bytes()))
}

fn to_json(usage: &UsageResponse) -> Value {
    let part = |part: &Size| {
        let sizes = json!({
            "is_folder": part.is_folder,
            "keys": part.keys,
            "live_bytes": part.live_bytes,
            "history_bytes": part.history_bytes,
        });
        with_bytes(sizes, "path", &part.path)
    };
    let key = |key: &Size| with_bytes(json!({"live_bytes": key.live_bytes}), "key", &key.path);
    let main = |main: &MainPrefix| {
        let share = json!({
            "is_folder": main.is_folder,
            "percent": main.percent,
            "is_mostly_history": main.is_mostly_history,
        });
        with_bytes(share, "path", &main.path)
    };
    json!({
        "revision": usage.revision,
        "total": usage.total.as_ref().map(part),
        "children": usage.children.iter().map(part).collect::<Value>(),
        "largest": usage.largest.iter().map(key).collect::<Value>(),
        "main_prefixes": usage.main_prefixes.iter().map(main).collect::<Value>(),
        "is_history_estimated": usage.is_history_estimated,
        "is_history_partial": usage.is_history_partial,
        "is_partial": usage.is_partial,
        "is_restricted": usage.is_restricted,
    })
}
