//! `txn`: runs a transaction from standard input, with conditions and two lists of operations.
//!
//! The input has three sections: compares, success and failure. As in etcdctl, blank lines separate them.
//! Alternatively, each section starts with its name and a colon (`compares:` or `if:`, `success:` or `then:`,
//! `failure:` or `else:`). In this case, blank lines are ignored. `#` starts a comment line.
//!
//! ```text
//! if:
//!   mod("app/leader") = 0
//!   value("app/state") != "stopped"
//! then:
//!   put "app/leader" "node-1"
//! else:
//!   get "app/" --prefix
//! ```

use std::io::{IsTerminal, Read};

use bytes::Bytes;
use clap::Args;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::records::record::{Answer, revision};
use kvorum_cli::text;
use kvorum_cli::txn::{TEXT_BYTES_MAX, check_key, parse_compare};
use kvorum_client::Op;
use kvorum_client::proto::etcd::{self, request_op};
use serde_json::json;

use crate::{ClientArgs, Output, TIMEOUT, neighbours, run_client};

const SYNTAX: &str = r#"Sections, separated by blank lines or headed by their names:
  if:    TARGET(KEY) OP OPERAND      TARGET: value version create mod lease; OP: = != < >
         exists(KEY)   missing(KEY)
  then:  put KEY VALUE | get [--prefix] KEY | del [--prefix] KEY
  else:  put, get and del, as above
Keys and values with spaces or special bytes are quoted: "a b", "tab\t", "\x00", or any string of JSON."#;

/// Run a transaction from standard input
#[derive(Args)]
#[command(before_help = example(&["printf 'if:\\n missing(k)\\nthen:\\n put k v\\n' | kvorum txn"]))]
#[command(after_help = SYNTAX)]
pub struct TxnArgs {
    /// Accept the deletion of a prefix such as `app` that selects `apple/` as well as `app/`
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Reads a transaction from standard input and runs it.
pub fn run(args: TxnArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

pub(crate) async fn execute(args: TxnArgs) -> Result<(), Failure> {
    let client = args.client.client(TIMEOUT)?;
    kvorum_cli::password::check_before_data(&client).await?;
    if std::io::stdin().is_terminal() {
        eprintln!("{SYNTAX}\nEnd with Ctrl-D.");
    }
    let mut bytes = Vec::new();
    let read = std::io::stdin()
        .lock()
        .take(TEXT_BYTES_MAX + 1)
        .read_to_end(&mut bytes);
    read.map_err(|error| {
        Failure::usage(format!(
            "cannot read the transaction: {}",
            kvorum_cli::failure::os(&error)
        ))
    })?;
    if bytes.len() as u64 > TEXT_BYTES_MAX {
        return Err(Failure::usage("the transaction on standard input exceeds 16MiB"));
    }
    let text = decoded(bytes).map_err(Failure::usage)?;
    let request = parse(&text).map_err(Failure::usage)?;
    if !args.yes {
        for prefix in deleted_prefixes(&request) {
            neighbours::check(&client, prefix).await?;
        }
    }
    let answer = client.txn(request).await?;
    let mut out = Output::start();
    let answers: Vec<Answer<'_>> = answer.responses.iter().map(Answer::from).collect();
    if args.client.json() {
        let revision = revision(answer.header.as_ref());
        out.json(&json!({"revision": revision, "succeeded": answer.succeeded, "responses": answers}))?;
    } else {
        out.line(if answer.succeeded { b"SUCCESS" } else { b"FAILURE" })?;
        for answer in &answer.responses {
            print(&mut out, answer)?;
        }
    }
    out.end()
}

fn deleted_prefixes(request: &etcd::TxnRequest) -> Vec<&Bytes> {
    let operations = request.success.iter().chain(&request.failure);
    operations
        .filter_map(|operation| match &operation.request {
            Some(request_op::Request::RequestDeleteRange(delete)) if !delete.range_end.is_empty() => {
                Some(&delete.key)
            }
            _ => None,
        })
        .collect()
}

/// Entry point for `kvorum-fuzz`: whether `input` is a well-formed transaction.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) -> bool {
    decoded(input.to_vec()).and_then(|text| parse(&text)).is_ok()
}

/// Decodes the input as text. On failure, the message explains how to escape binary data.
fn decoded(bytes: Vec<u8>) -> Result<String, String> {
    let text = text::decode(&bytes).map_err(|why| {
        format!("{why}, and write binary data with escapes in quotes, for example \"\\xff\"")
    })?;
    let has_cr_line_ends = !text.contains('\n');
    Ok(if has_cr_line_ends {
        text.replace('\r', "\n")
    } else {
        text
    })
}

fn print(out: &mut Output, answer: &etcd::ResponseOp) -> Result<(), Failure> {
    use etcd::response_op::Response;
    match &answer.response {
        Some(Response::ResponseRange(range)) => {
            range.kvs.iter().try_for_each(|kv| out.pair(&kv.key, &kv.value))
        }
        Some(Response::ResponsePut(_)) => out.line(b"OK"),
        Some(Response::ResponseDeleteRange(delete)) => out.line(delete.deleted.to_string().as_bytes()),
        Some(Response::ResponseTxn(_)) | None => Ok(()),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd)]
enum Section {
    Compares,
    Success,
    Failure,
}

/// Parses the text of a transaction.
///
/// # Errors
/// The transaction is malformed. If one line is at fault, the message includes its line number.
fn parse(text: &str) -> Result<etcd::TxnRequest, String> {
    if text.trim_start().starts_with(['{', '[']) {
        return Err("the input is JSON, but a transaction is text: see `kvorum txn --help`; `kvorum import` reads records as JSON".to_owned());
    }
    let mut request = etcd::TxnRequest::default();
    let headed = text.lines().any(|line| header(line).is_some());
    let mut section = Section::Compares;
    let (mut success, mut failure) = (Written::default(), Written::default());
    for (number, line) in text.lines().enumerate() {
        let error_at = |what: String| format!("line {}: {what}", number + 1);
        let line = line.trim();
        if let Some(named) = header(line) {
            section = named;
        } else if line.is_empty() {
            section = match section {
                _ if headed => section,
                Section::Compares => Section::Success,
                Section::Success | Section::Failure => Section::Failure,
            };
        } else if !line.starts_with('#') {
            match section {
                Section::Compares => request
                    .compare
                    .push(parse_compare(line, take_word).map_err(error_at)?),
                Section::Success | Section::Failure => {
                    let (operations, written) = match section {
                        Section::Success => (&mut request.success, &mut success),
                        _ => (&mut request.failure, &mut failure),
                    };
                    let operation = parse_operation(line).map_err(error_at)?;
                    written.add(number + 1, &operation).map_err(error_at)?;
                    operations.push(operation);
                }
            }
        }
    }
    if request.success.is_empty() && request.failure.is_empty() {
        return Err("the transaction has no operation; see `kvorum txn --help` for the syntax".to_owned());
    }
    Ok(request)
}

/// Detects conflicting writes in the success or failure list: a key that is put twice, or both put and deleted. The
/// server rejects these too, but its error does not name the key.
#[derive(Default)]
struct Written {
    /// The line number and key of each put.
    puts: Vec<(usize, Bytes)>,
    /// The line number, `key` and `range_end` of each delete.
    deletes: Vec<(usize, Bytes, Bytes)>,
}

impl Written {
    fn add(&mut self, number: usize, operation: &etcd::RequestOp) -> Result<(), String> {
        let (earlier, key) = match &operation.request {
            Some(request_op::Request::RequestPut(put)) => {
                let key = put.key.clone();
                let putting = self.puts.iter().find(|(_, other)| *other == key);
                let deleting = self
                    .deletes
                    .iter()
                    .find(|(_, start, end)| contains(start, end, &key));
                let earlier = putting
                    .map(|(line, _)| *line)
                    .or(deleting.map(|(line, ..)| *line));
                self.puts.push((number, key.clone()));
                (earlier, key)
            }
            Some(request_op::Request::RequestDeleteRange(delete)) => {
                let (start, end) = (delete.key.clone(), delete.range_end.clone());
                let put = self
                    .puts
                    .iter()
                    .find(|(_, key)| contains(&start, &end, key))
                    .cloned();
                self.deletes.push((number, start, end));
                put.map_or((None, Bytes::new()), |(line, key)| (Some(line), key))
            }
            _ => return Ok(()),
        };
        earlier.map_or(Ok(()), |line| {
            let key = String::from_utf8_lossy(&key);
            Err(format!(
                "the key `{key}` is already written in line {line}; one section may write a key only once"
            ))
        })
    }
}

/// True if `key` is in `[start, end)`. As in etcd, an empty `end` matches only `start`, and an `end` of `\0` means no
/// upper bound.
fn contains(start: &Bytes, end: &Bytes, key: &Bytes) -> bool {
    match end.as_ref() {
        b"" => key == start,
        b"\0" => key >= start,
        _ => key >= start && key < end,
    }
}

fn header(line: &str) -> Option<Section> {
    match line.trim() {
        "compares:" | "compare:" | "if:" => Some(Section::Compares),
        "success:" | "then:" => Some(Section::Success),
        "failure:" | "else:" => Some(Section::Failure),
        _ => None,
    }
}

/// Parses an operation: `put k v`, `get k [--prefix]` or `del k [--prefix]`.
fn parse_operation(line: &str) -> Result<etcd::RequestOp, String> {
    let mut words = Vec::new();
    let mut rest = line;
    while let Some((word, left)) = take_word(rest, None)? {
        words.push(word);
        rest = left.trim_start();
    }
    let verb = words[0].clone();
    let (arguments, prefix) = match &words[1..] {
        [key @ .., flag] if !key.is_empty() && flag == "--prefix" => (key, true),
        [flag, key @ ..] if !key.is_empty() && flag == "--prefix" && verb != "put" => (key, true),
        arguments => (arguments, false),
    };
    let operation = match (verb.as_ref(), arguments, prefix) {
        (b"put", [key, value], false) => Op::put(key, value),
        (b"get", [key], false) => Op::get(key),
        (b"get", [key], true) => Op::get_prefix(key),
        (b"del", [key], false) => Op::delete(key),
        (b"del", [key], true) => Op::delete_prefix(key),
        (b"put", ..) => return Err("write `put KEY VALUE`; quote a key or value with spaces".to_owned()),
        (b"get" | b"del", ..) => {
            let verb = String::from_utf8_lossy(&verb);
            return Err(format!("write `{verb} KEY` or `{verb} KEY --prefix`"));
        }
        (other, ..) => {
            return Err(format!(
                "unknown operation `{}`; use put, get or del",
                String::from_utf8_lossy(other)
            ));
        }
    };
    check_key(&arguments[0])?;
    Ok(operation.into())
}

/// Splits off the next word, which may be in single or double quotes. Escapes work only in double quotes. An unquoted
/// word ends at whitespace or `stop`.
fn take_word(text: &str, stop: Option<char>) -> Result<Option<(Bytes, &str)>, String> {
    match text.chars().next() {
        None => Ok(None),
        Some('\'') => {
            let (word, rest) = text[1..].split_once('\'').ok_or("a single quote is not closed")?;
            Ok(Some((Bytes::copy_from_slice(word.as_bytes()), rest)))
        }
        Some('"') => take_quoted(&text[1..]).map(Some),
        Some(_) => {
            let end = text
                .find(|c: char| c.is_whitespace() || Some(c) == stop)
                .unwrap_or(text.len());
            Ok(Some((
                Bytes::copy_from_slice(&text.as_bytes()[..end]),
                &text[end..],
            )))
        }
    }
}

fn take_quoted(text: &str) -> Result<(Bytes, &str), String> {
    let mut word = Vec::new();
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '"' => return Ok((word.into(), &text[at + 1..])),
            '\\' => match chars.next() {
                Some((_, 'n')) => word.push(b'\n'),
                Some((_, 't')) => word.push(b'\t'),
                Some((_, 'r')) => word.push(b'\r'),
                Some((_, '0')) => word.push(0),
                Some((_, c @ ('"' | '\\' | '/'))) => word.push(c as u8),
                Some((_, 'b')) => word.push(0x08),
                Some((_, 'f')) => word.push(0x0c),
                Some((_, 'u')) => {
                    let (c, length) = unicode_escape(&text[at..])
                        .ok_or("\\u takes the four hexadecimal digits of a character")?;
                    word.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
                    chars.nth(length - 3);
                }
                Some((at, 'x')) => {
                    let byte = text
                        .get(at + 1..at + 3)
                        .and_then(|hex| u8::from_str_radix(hex, 16).ok());
                    word.push(byte.ok_or("\\x takes two hexadecimal digits")?);
                    chars.nth(1);
                }
                _ => return Err("unknown escape; use \\\" \\\\ \\n \\r \\t \\0 \\xNN or \\uNNNN".to_owned()),
            },
            _ => word.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    Err("a double quote is not closed".to_owned())
}

/// The character of JSON's `\uNNNN` at the start of `text`, and the length of that escape. A surrogate pair has two.
fn unicode_escape(text: &str) -> Option<(char, usize)> {
    [6, 12].into_iter().find_map(|length| {
        let quoted = format!("\"{}\"", text.get(..length)?);
        Some((serde_json::from_str(&quoted).ok()?, length))
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use etcd::compare::{CompareResult, CompareTarget, TargetUnion};

    use super::*;

    #[test]
    fn strings_of_json_are_read_and_documents_are_refused() {
        let (word, rest) = take_quoted(r#"\u00e4\/\ud83e\udd80\u003c\b" x"#).unwrap();
        assert_eq!((&word[..], rest), ("ä/🦀<\u{8}".as_bytes(), " x"));
        assert!(
            take_quoted(r#"\ud83e""#)
                .unwrap_err()
                .contains("four hexadecimal")
        );
        assert!(parse("{\n \"success\": []\n}").unwrap_err().contains("is JSON"));
    }

    #[test]
    fn prefix_flag_stands_before_or_after_the_key() {
        assert_eq!(
            parse_operation("get --prefix a/").unwrap(),
            parse_operation("get a/ --prefix").unwrap()
        );
    }

    #[test]
    fn the_line_that_is_not_utf_8_is_named() {
        let text = "then:\n  put \"ä\" 1\n";
        assert_eq!(decoded(text.as_bytes().to_vec()).unwrap(), text);
        let error = decoded(b"then:\n  put a \xff\n".to_vec()).unwrap_err();
        assert_eq!(
            error,
            r#"line 2 is not UTF-8 (byte 0xFF); save the file as UTF-8, and write binary data with escapes in quotes, for example "\xff""#
        );
        // Some editors on Windows write a byte order mark.
        let marked = format!("\u{feff}{text}").into_bytes();
        assert_eq!(decoded(marked).unwrap(), text);
        assert_eq!(decoded(b"get a\rget b\r".to_vec()).unwrap(), "get a\nget b\n");
    }

    fn put(key: &'static str, value: &'static str) -> etcd::RequestOp {
        let (key, value) = (key.into(), value.into());
        etcd::RequestOp {
            request: Some(request_op::Request::RequestPut(etcd::PutRequest {
                key,
                value,
                ..Default::default()
            })),
        }
    }

    fn compare(
        key: &'static str,
        target: CompareTarget,
        result: CompareResult,
        union: TargetUnion,
    ) -> etcd::Compare {
        etcd::Compare {
            result: result.into(),
            target: target.into(),
            key: key.into(),
            target_union: Some(union),
            range_end: Bytes::new(),
        }
    }

    #[test]
    fn sections_by_blank_lines_as_in_etcdctl() {
        let text = "mod(\"key1\") > \"0\"\n\nput key1 \"overwrote-key1\"\n\nput key1 \"created-key1\"\nput key2 \"x y\"\n";
        let request = parse(text).unwrap();
        let expected = compare(
            "key1",
            CompareTarget::Mod,
            CompareResult::Greater,
            TargetUnion::ModRevision(0),
        );
        assert_eq!(request.compare, [expected]);
        assert_eq!(request.success, [put("key1", "overwrote-key1")]);
        assert_eq!(request.failure, [put("key1", "created-key1"), put("key2", "x y")]);
        let unconditional = parse("\nput a b\n").unwrap();
        assert!(unconditional.compare.is_empty());
        assert_eq!(unconditional.success, [put("a", "b")]);
    }

    #[test]
    fn sections_by_name() {
        let text = "# take the lead\nif:\n  missing(app/leader)\n\n  value('a b') != \"\\x00\\n\"\n\nthen:\n  put app/leader n1\nelse:\n  get app/ --prefix\n  del x\n";
        let request = parse(text).unwrap();
        let absent = compare(
            "app/leader",
            CompareTarget::Create,
            CompareResult::Equal,
            TargetUnion::CreateRevision(0),
        );
        let differs = compare(
            "a b",
            CompareTarget::Value,
            CompareResult::NotEqual,
            TargetUnion::Value(Bytes::from_static(b"\0\n")),
        );
        assert_eq!(request.compare, [absent, differs]);
        assert_eq!(request.success, [put("app/leader", "n1")]);
        match &request.failure[0].request {
            Some(request_op::Request::RequestRange(range)) => {
                assert_eq!(
                    (range.key.as_ref(), range.range_end.as_ref()),
                    (&b"app/"[..], &b"app0"[..])
                );
            }
            other => panic!("{other:?}"),
        }
        assert!(matches!(
            &request.failure[1].request,
            Some(request_op::Request::RequestDeleteRange(_))
        ));
    }

    #[test]
    fn mistakes_name_their_line() {
        let check = |text: &str, expected: &str| {
            let error = parse(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        };
        check("", "no operation");
        let twice = "line 3: the key `a` is already written in line 2";
        check("then:\nput a 1\nput a 2\n", twice);
        check("then:\nput a 1\ndel a\n", twice);
        check("then:\ndel \"\" --prefix\n", "the key is empty");
        check(
            "then:\ndel a --prefix\nput ab 1\n",
            "line 3: the key `ab` is already written in line 2",
        );
        assert!(parse("then:\nput a 1\nget a\ndel b\ndel b\nelse:\nput a 2\n").is_ok());
        check("mod(\"k\") = 1\n", "no operation");
        check("then:\nput a\n", "line 2: write `put KEY VALUE`");
        check("then:\nput a b c\n", "line 2: write `put KEY VALUE`");
        check("then:\nfrob a\n", "line 2: unknown operation `frob`");
        check("then:\nget\n", "line 2: write `get KEY`");
        check("then:\nput \"\" b\n", "line 2: the key is empty");
        check("then:\nput \"a b\n", "line 2: a double quote is not closed");
        check("then:\nput \"\\q\" b\n", "line 2: unknown escape");
        check("then:\nput \"\\x0g\" b\n", "line 2: \\x takes two");
        check("if:\nfoo(k) = 1\nthen:\nput a b", "line 2: unknown target `foo`");
        check(
            "if:\nmod(k) = x\nthen:\nput a b",
            "line 2: mod must be compared with a number",
        );
        check("if:\nmod(k) 1\nthen:\nput a b", "line 2: write a condition");
        check("if:\nmod k = 1\nthen:\nput a b", "line 2: write a condition");
        check("if:\nmod(k = 1\nthen:\nput a b", "line 2: write a condition");
        check("if:\nmod(k) = 1 2\nthen:\nput a b", "line 2: unexpected `2`");
        check("if:\nexists(k) = 1\nthen:\nput a b", "line 2: nothing may follow");
    }
}
