//! Ranges of keys: the flags that select one, and reading it page by page.

use std::ffi::OsString;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use kvorum_cli::escape::{self, KeySyntax};
use kvorum_cli::failure::Failure;
use kvorum_cli::permitted::{RESTRICTED, Range, readable_parts};
use kvorum_cli::records::record::{Record, revision};
use kvorum_client::proto::etcd;
use kvorum_client::proto::mvcc::KeyValue;
use kvorum_client::{Client, Error, prefix_range};
use kvorum_model::shell;

use crate::inspect::words;
use crate::{Output, bytes, key, revision_failure};

/// Number of records in the first page of a range. It is small, because their sizes are unknown.
const FIRST_RECORDS: i64 = 128;
/// Number of keys in each page of a range that is read without values.
const PAGE_KEYS: i64 = 8192;

/// Time limit of the search for keys below a missing key.
const HINT_TIMEOUT: Duration = Duration::from_secs(1);

/// `--prefix` for the commands that always take a prefix, so that `--prefix app/` works everywhere.
#[derive(Args)]
pub(crate) struct ImpliedPrefix {
    #[arg(id = "implied-prefix", long = "prefix", hide = true)]
    _is_given: bool,
}

/// Flags that select a range of keys.
#[derive(Clone, Debug, Args)]
pub struct RangeArgs {
    /// All keys that start with KEY
    #[arg(long, conflicts_with_all = ["from_key", "range_end"])]
    pub(crate) prefix: bool,
    /// All keys that are greater than or equal to KEY, compared byte by byte
    #[arg(long, conflicts_with = "range_end")]
    from_key: bool,
    /// End of a range that starts at KEY; excluded from the range
    #[arg(long, value_name = "KEY")]
    range_end: Option<OsString>,
}

impl RangeArgs {
    /// True if a range is selected, not a single key.
    pub fn is_range(&self) -> bool {
        self.prefix || self.from_key || self.range_end.is_some()
    }

    /// Returns `key` and `range_end` for a request. `argument` is the KEY from the command line. An empty KEY requires
    /// `--prefix` or `--from-key`.
    pub fn resolve(&self, argument: OsString) -> Result<(Bytes, Bytes), Failure> {
        const ZERO: Bytes = Bytes::from_static(&[0]);
        if self.prefix {
            return Ok(prefix_range(&bytes(argument)));
        }
        if self.from_key {
            let from = bytes(argument);
            return Ok((if from.is_empty() { ZERO } else { from }, ZERO));
        }
        let start = key(argument)?;
        let end = self.range_end.clone().map_or(Bytes::new(), bytes);
        if self.range_end.is_some() && end <= start {
            return Err(Failure::usage("--range-end must sort after the key"));
        }
        Ok((start, end))
    }

    /// [`RangeArgs::resolve`] for keys that are written in `syntax`.
    pub(crate) fn resolve_in(
        &self,
        syntax: KeySyntax,
        argument: OsString,
    ) -> Result<(Bytes, Bytes), Failure> {
        let range_end = self.range_end.clone().map(|end| syntax.read(end)).transpose()?;
        RangeArgs { range_end, ..*self }.resolve(syntax.read(argument)?)
    }
}

/// A page of a range.
pub(crate) struct Page<'a> {
    /// The revision of the read and the total record count of the range. Set on the first page only.
    pub(crate) first_of: Option<(i64, i64)>,
    pub(crate) kvs: &'a [KeyValue],
}

/// The keys of a range that the caller may read, at one revision.
pub(crate) struct Counted {
    pub(crate) revision: i64,
    pub(crate) count: i64,
    /// The readable parts of the range; `None` if that is all of it.
    pub(crate) parts: Option<Vec<Range>>,
}

/// Counts the keys of a request's range, or of the parts that the caller may read.
pub(crate) async fn count(client: &Client, request: &etcd::RangeRequest) -> Result<Counted, Error> {
    let counting = etcd::RangeRequest {
        count_only: true,
        ..request.clone()
    };
    match client.range(counting).await {
        Ok(answer) => Ok(Counted {
            revision: revision(answer.header.as_ref()),
            count: answer.count,
            parts: None,
        }),
        Err(refusal) => count_readable(client, request, refusal).await,
    }
}

async fn count_readable(
    client: &Client,
    request: &etcd::RangeRequest,
    refusal: Error,
) -> Result<Counted, Error> {
    let parts = readable_parts(client, &(request.key.clone(), request.range_end.clone()), refusal).await?;
    let mut counting = etcd::RangeRequest {
        count_only: true,
        ..request.clone()
    };
    let mut count = 0;
    for part in &parts {
        (counting.key, counting.range_end) = part.clone();
        let answer = client.range(counting.clone()).await?;
        if counting.revision == 0 {
            counting.revision = revision(answer.header.as_ref());
        }
        count += answer.count;
    }
    Ok(Counted {
        revision: counting.revision,
        count,
        parts: Some(parts),
    })
}

/// The folder that a user may have meant by a missing key. Scripts often ask for missing keys, so without a terminal only a key
/// that ends with `/` is worth another request.
pub(crate) fn folder_of(key: &[u8]) -> Option<Vec<u8>> {
    match key.ends_with(b"/") {
        true => Some(key.to_vec()),
        false => std::io::stderr().is_terminal().then(|| [key, b"/"].concat()),
    }
}

/// `--prefix` with a folder, as words of a shell.
pub(crate) fn prefix_words(folder: &[u8]) -> String {
    let plain = escape::plain(folder);
    let word = shell::word(&plain.map_or_else(|| escape::escaped(folder), str::to_owned));
    let flag = if plain.is_some() { "" } else { " --escaped" };
    match folder.starts_with(b"-") {
        // It would be taken for an option.
        true => format!("--prefix{flag} -- {word}"),
        false => format!("--prefix {word}{flag}"),
    }
}

/// The advice for a read that has found no key, if there are keys below it.
pub(crate) async fn folder_hint(client: &Client, read: &etcd::RangeRequest) -> Option<String> {
    let folder = folder_of(&read.key)?;
    let (key, range_end) = prefix_range(&folder);
    let below = etcd::RangeRequest {
        key,
        range_end,
        ..read.clone()
    };
    let found = tokio::time::timeout(HINT_TIMEOUT, count(client, &below))
        .await
        .ok()?
        .ok()?;
    let keys = words::count(found.count as u64, "key");
    (found.count > 0).then(|| format!("it is a folder with {keys}: use {}", prefix_words(&folder)))
}

/// Says on standard error if a key does not exist, but keys below it do.
pub(crate) async fn note_folder(client: &Client, key: &Bytes) {
    let read = etcd::RangeRequest {
        key: key.clone(),
        ..Default::default()
    };
    if let Some(hint) = folder_hint(client, &read).await
        && let Ok(None) = client.get(key).await
    {
        eprintln!("there is no key {}; {hint}", escape::key(key));
    }
}

/// Reads a range page by page at one revision, so that a large range needs little memory. A restricted user gets the parts
/// that it may read, and a note.
pub(crate) async fn pages(
    client: &Client,
    mut request: etcd::RangeRequest,
    limit: Option<i64>,
    mut take: impl FnMut(Page<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut left = limit.unwrap_or(i64::MAX);
    let mut is_first = true;
    let mut readable_count = None;
    let mut later_parts = Vec::new().into_iter();
    loop {
        request.limit = left.min(if request.keys_only {
            PAGE_KEYS
        } else {
            FIRST_RECORDS
        });
        let asked = request.revision;
        let answer = match client.range(request.clone()).await {
            Ok(answer) => answer,
            Err(refusal) if is_first && readable_count.is_none() => {
                let readable = match count_readable(client, &request, refusal).await {
                    Ok(readable) => readable,
                    Err(error) => return Err(revision_failure(client, asked, error).await),
                };
                eprintln!("{RESTRICTED}");
                (request.revision, readable_count) = (readable.revision, Some(readable.count));
                later_parts = readable.parts.unwrap_or_default().into_iter();
                (request.key, request.range_end) = later_parts.next().expect("a part is readable");
                continue;
            }
            Err(error) => return Err(revision_failure(client, asked, error).await),
        };
        let revision = revision(answer.header.as_ref());
        if request.revision == 0 {
            request.revision = revision;
        }
        take(Page {
            first_of: is_first.then_some((revision, readable_count.unwrap_or(answer.count))),
            kvs: &answer.kvs,
        })?;
        is_first = false;
        left -= answer.kvs.len() as i64;
        if let Some(last) = answer.kvs.last().filter(|_| answer.more && left > 0) {
            request.key = [last.key.as_ref(), &[0]].concat().into();
            if request.keys_only {
                continue;
            }
            left -= stream_rest(client, &request, left, &mut take).await?;
        }
        match later_parts.next() {
            Some(part) if left > 0 => (request.key, request.range_end) = part,
            _ => return Ok(()),
        }
    }
}

/// Reads at most `limit` records of a range as an export, and returns their number. Unlike a range request, an export
/// bounds its pages in bytes, and the member reads the next page while this one is printed.
async fn stream_rest(
    client: &Client,
    request: &etcd::RangeRequest,
    limit: i64,
    take: &mut impl FnMut(Page<'_>) -> Result<(), Failure>,
) -> Result<i64, Failure> {
    let range = (request.key.clone(), request.range_end.clone());
    let mut export = client.export(range, request.revision, request.serializable);
    let mut taken = 0;
    while taken < limit {
        let mut kvs = match export.next().await {
            Ok(Some(kvs)) => kvs,
            Ok(None) => break,
            Err(error) => return Err(revision_failure(client, request.revision, error).await),
        };
        kvs.truncate((limit - taken) as usize);
        taken += kvs.len() as i64;
        take(Page {
            first_of: None,
            kvs: &kvs,
        })?;
    }
    Ok(taken)
}

/// Prints a range page by page. The JSON output is one object.
pub(crate) async fn print_pages(
    client: &Client,
    request: etcd::RangeRequest,
    limit: Option<i64>,
    json: bool,
    out: &mut Output,
    print: impl Fn(&mut Output, &KeyValue) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let keys_only = request.keys_only;
    let mut is_first = true;
    pages(client, request, limit, |page| {
        if let (true, Some((revision, count))) = (json, page.first_of) {
            write!(out, "{{\"revision\":{revision},\"count\":{count},\"kvs\":[")?;
        }
        for kv in page.kvs {
            if json {
                out.write_all(if is_first { b"\n" } else { b",\n" })?;
                let record = if keys_only {
                    Record::without_value(kv)
                } else {
                    Record::from(kv)
                };
                record.print(out)?;
            } else {
                print(out, kv)?;
            }
            is_first = false;
        }
        Ok(())
    })
    .await?;
    if json {
        out.line(b"]}")?;
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn range(prefix: bool, from_key: bool, end: Option<&str>) -> RangeArgs {
        RangeArgs {
            prefix,
            from_key,
            range_end: end.map(OsString::from),
        }
    }

    #[test]
    fn ranges_resolve_to_etcds_convention() {
        let check = |args: RangeArgs, key: &str, expected: (&[u8], &[u8])| {
            let (k, e) = args.resolve(key.into()).unwrap();
            assert_eq!((k.as_ref(), e.as_ref()), expected);
        };
        check(range(false, false, None), "k", (b"k", b""));
        check(range(true, false, None), "k", (b"k", b"l"));
        check(range(true, false, None), "", (&[0], &[0]));
        check(range(false, true, None), "k", (b"k", &[0]));
        check(range(false, true, None), "", (&[0], &[0]));
        check(range(false, false, Some("m")), "k", (b"k", b"m"));
        assert!(range(false, false, None).resolve("".into()).is_err());
        assert!(range(false, false, Some("a")).resolve("k".into()).is_err());
        assert_eq!(
            prefix_range(b"a\xff"),
            (Bytes::from_static(b"a\xff"), Bytes::from_static(b"b"))
        );
        assert_eq!(
            prefix_range(b"\xff"),
            (Bytes::from_static(b"\xff"), Bytes::from_static(&[0]))
        );
    }

    #[test]
    fn advised_folder_is_never_taken_for_an_option() {
        assert_eq!(prefix_words(b"app/"), "--prefix app/");
        assert_eq!(prefix_words(b"-app/"), "--prefix -- -app/");
    }
}
