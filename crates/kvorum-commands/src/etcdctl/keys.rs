//! `get`, `put`, `del` and `compaction`.

use std::ffi::OsString;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use bytes::Bytes;
use clap::ArgMatches;
use kvorum_client::prefix_range;
use kvorum_client::proto::etcd::range_request::{SortOrder, SortTarget};
use kvorum_client::proto::etcd::{DeleteRangeRequest, PutRequest, RangeRequest};

use crate::etcdctl::line::{exactly, given, number_of, text_of};
use crate::etcdctl::print::{self, Format};
use crate::etcdctl::{Failed, Global, go};

/// How long `del KEY RANGE_END` waits before deleting, so that the user can interrupt it. `--range` skips the wait.
const SECOND_THOUGHTS: Duration = Duration::from_secs(2);
/// Maximum size of a value on standard input, in bytes. Servers accept far less by default.
const VALUE_BYTES_MAX: u64 = 64 << 20;

pub fn bytes(word: &OsString) -> Bytes {
    Bytes::copy_from_slice(word.as_bytes())
}

/// True if `--consistency` selects serializable reads.
pub fn is_serializable(matches: &ArgMatches) -> Result<bool, Failed> {
    match text_of(matches, "consistency") {
        "l" => Ok(false),
        "s" => Ok(true),
        other => Err(Failed::feature(format!("unknown consistency flag \"{other}\""))),
    }
}

/// Computes `(key, range_end)` from the arguments KEY and RANGE_END and the flags `--prefix` and `--from-key`.
fn range(matches: &ArgMatches, words: &[&OsString]) -> Result<(Bytes, Bytes), Failed> {
    let (is_prefix, is_from) = (matches.get_flag("prefix"), matches.get_flag("from-key"));
    if is_prefix && is_from {
        return Err(Failed::arguments(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        ));
    }
    let key = bytes(words[0]);
    if let Some(end) = words.get(1) {
        if is_prefix || is_from {
            return Err(Failed::arguments(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
            ));
        }
        return Ok((key, bytes(end)));
    }
    Ok(match (is_prefix, is_from) {
        (true, _) => prefix_range(&key),
        (_, true) if key.is_empty() => prefix_range(&key),
        (_, true) => (key, Bytes::from_static(&[0])),
        _ => (key, Bytes::new()),
    })
}

/// The request of `get`.
pub fn range_request(matches: &ArgMatches) -> Result<RangeRequest, Failed> {
    let words = given(matches);
    if words.is_empty() {
        return Err(Failed::arguments(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    }
    let (keys_only, count_only) = (matches.get_flag("keys-only"), matches.get_flag("count-only"));
    if keys_only && count_only {
        return Err(Failed::arguments(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        ));
    }
    let serializable = is_serializable(matches)?;
    let (key, range_end) = range(matches, &words)?;
    let order = match text_of(matches, "order").to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => {
            let order = text_of(matches, "order");
            return Err(Failed::feature(format!("bad sort order {order}")));
        }
    };
    let target = match text_of(matches, "sort-by").to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => {
            let target = text_of(matches, "sort-by");
            return Err(Failed::feature(format!("bad sort target {target}")));
        }
    };
    // An ascending sort by key is the server's default, so it need not be requested. A sort by any other field is
    // ascending unless `--order` says otherwise, as in etcd.
    let order = match (target, order) {
        (SortTarget::Key, SortOrder::Ascend) => SortOrder::None,
        (SortTarget::Key, order) => order,
        (_, SortOrder::None) => SortOrder::Ascend,
        (_, order) => order,
    };
    let at_least_and_most = |what: &str, name: &str| {
        let (min, max) = (format!("min-{what}-rev"), format!("max-{what}-rev"));
        let (min, max) = (number_of(matches, &min).max(0), number_of(matches, &max).max(0));
        match max > 0 && min > max {
            true => Err(Failed::feature(format!(
                "getMin{name}Rev(={min}) > getMax{name}Rev(={max})"
            ))),
            false => Ok((min, max)),
        }
    };
    let (min_create_revision, max_create_revision) = at_least_and_most("create", "Create")?;
    let (min_mod_revision, max_mod_revision) = at_least_and_most("mod", "Mod")?;
    Ok(RangeRequest {
        key,
        range_end,
        limit: number_of(matches, "limit"),
        revision: number_of(matches, "rev").max(0),
        sort_order: order.into(),
        sort_target: target.into(),
        serializable,
        keys_only,
        count_only,
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    })
}

/// Reads keys.
pub async fn get(global: &Global, matches: &ArgMatches) -> Result<(), Failed> {
    let request = range_request(matches)?;
    let client = global.client().await?;
    let answer = match matches.get_flag("stream") {
        true => client.range_stream(request).await?,
        false => client.range(request).await?,
    };
    if matches.get_flag("count-only") && global.format != Format::Fields {
        return Err(Failed::arguments("--count-only is only for `--write-out=fields`"));
    }
    let mut printer = global.printer();
    printer.out.value_only = matches.get_flag("print-value-only");
    if printer.out.value_only && printer.format != Format::Simple {
        return Err(Failed::arguments(
            "print-value-only is only for `--write-out=simple`",
        ));
    }
    printer.get(&answer)
}

/// The request of `put`. Without the argument VALUE, the value is all of `input`.
pub fn put_request(matches: &ArgMatches, input: impl Read) -> Result<PutRequest, Failed> {
    const ARGUMENTS: &str = "put command needs 1 argument and input from stdin or 2 arguments";
    let words = given(matches);
    let Some(key) = words.first() else {
        return Err(Failed::arguments(ARGUMENTS));
    };
    let ignore_value = matches.get_flag("ignore-value");
    let value = match words.get(1) {
        Some(_) if ignore_value => {
            return Err(Failed::arguments(
                "put command needs only 1 argument when 'ignore-value' is set",
            ));
        }
        Some(value) => bytes(value),
        None if ignore_value => Bytes::new(),
        None => {
            let mut value = Vec::new();
            let read = input.take(VALUE_BYTES_MAX + 1).read_to_end(&mut value);
            if value.len() as u64 > VALUE_BYTES_MAX {
                return Err(Failed::error(
                    "the value on standard input exceeds 64MiB, the maximum of this command",
                ));
            }
            if read.is_err() || value.is_empty() {
                return Err(Failed::arguments(ARGUMENTS));
            }
            value.into()
        }
    };
    let lease = go::signed(text_of(matches, "lease"), 16)
        .map_err(|error| Failed::arguments(format!("bad lease ID ({error}), expecting ID in Hex")))?;
    Ok(PutRequest {
        key: bytes(key),
        value,
        lease,
        prev_kv: matches.get_flag("prev-kv"),
        ignore_value,
        ignore_lease: matches.get_flag("ignore-lease"),
    })
}

/// Writes a key.
pub async fn put(global: &Global, matches: &ArgMatches) -> Result<(), Failed> {
    let request = put_request(matches, std::io::stdin())?;
    let is_value_piped = given(matches).len() == 1 && !request.ignore_value;
    let client = match is_value_piped {
        true => global.client_for_input().await?,
        false => global.client().await?,
    };
    let answer = client.put_request(request).await?;
    global.printer().put(&answer)
}

/// The request of `del`. Warns and waits if it has a RANGE_END.
pub async fn delete_request(matches: &ArgMatches) -> Result<DeleteRangeRequest, Failed> {
    let words = given(matches);
    if words.is_empty() || words.len() > 2 {
        return Err(Failed::arguments(
            "del command needs one argument as key and an optional argument as range_end",
        ));
    }
    let (key, range_end) = range(matches, &words)?;
    if words.len() == 2 && !matches.get_flag("range") {
        eprintln!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to \
             cancel. You can provide `--range` flag to avoid the delay.",
            go::quoted(&key),
            go::quoted(&range_end)
        );
        tokio::time::sleep(SECOND_THOUGHTS).await;
    }
    Ok(DeleteRangeRequest {
        key,
        range_end,
        prev_kv: matches.get_flag("prev-kv"),
    })
}

/// Deletes keys.
pub async fn del(global: &Global, matches: &ArgMatches) -> Result<(), Failed> {
    let request = delete_request(matches).await?;
    let answer = global.client().await?.delete(request).await?;
    global.printer().del(&answer)
}

/// Discards the history before the given revision.
pub async fn compaction(global: &Global, matches: &ArgMatches) -> Result<(), Failed> {
    let [revision] = exactly(matches, "compaction command needs 1 argument")?;
    let revision = go::signed(&revision, 10).map_err(Failed::error)?;
    let client = global.client().await?;
    client.compact(revision, matches.get_flag("physical")).await?;
    print::lines(&format!("compacted revision {revision}"))
}
