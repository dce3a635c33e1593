//! `txn`: conditions, and two lists of the commands `get`, `put` and `del`.
//!
//! An empty line ends each of the three sections. Input that ends earlier may be incomplete, so nothing is sent.

use std::io::{self, BufRead, Read};

use clap::ArgMatches;
use kvorum_cli::txn::{TEXT_BYTES_MAX, parse_compare};
use kvorum_cli::{failure, text};
use kvorum_client::proto::etcd::request_op::Request;
use kvorum_client::proto::etcd::{Compare, RequestOp, TxnRequest};

use crate::etcdctl::line::{Line, exactly};
use crate::etcdctl::{Failed, Global, go, keys, print};

/// Reads a transaction from standard input and runs it.
pub async fn run(global: &Global, matches: &ArgMatches) -> Result<(), Failed> {
    let [] = exactly(matches, "txn command does not accept argument")?;
    let client = global.client_for_input().await?;
    let mut input = io::stdin().lock().take(TEXT_BYTES_MAX);
    let mut section = |prompt| {
        if matches.get_flag("interactive") {
            print::lines(prompt)?;
        }
        read_section(&mut input)
    };
    let compares = section("compares:")?;
    let request = TxnRequest {
        compare: compares
            .iter()
            .map(|line| compare(line))
            .collect::<Result<_, _>>()?,
        success: operations(section("success requests (get, put, del):")?).await?,
        failure: operations(section("failure requests (get, put, del):")?).await?,
    };
    global.printer().txn(&client.txn(request).await?)
}

/// Reads lines up to the next empty one.
fn read_section(input: &mut io::Take<impl BufRead>) -> Result<Vec<String>, Failed> {
    let mut lines = Vec::new();
    loop {
        let mut line = Vec::new();
        let read = input.read_until(b'\n', &mut line);
        read.map_err(|error| Failed::input(format!("cannot read the transaction: {}", failure::os(&error))))?;
        if !line.ends_with(b"\n") {
            return Err(Failed::input(match input.limit() {
                0 => "the transaction on standard input exceeds 16MiB",
                _ => "EOF",
            }));
        }
        let line = text::decode(&line).map_err(|_| {
            Failed::input("the transaction is not UTF-8; write binary data with escapes in quotes, for example \"\\xff\"")
        })?;
        match line.trim() {
            "" => return Ok(lines),
            line => lines.push(line.to_owned()),
        }
    }
}

/// Parses a condition, such as `mod("k") > "5"`.
pub fn compare(line: &str) -> Result<Compare, Failed> {
    parse_compare(line, |text, _| go::unquote(text).map(Some)).map_err(|why| {
        // The example in the parser's message has the syntax of `kvorum txn`.
        let why = why.replace("= 0", "= \"0\"");
        Failed::input(format!("malformed comparison: {line} ({why})"))
    })
}

async fn operations(lines: Vec<String>) -> Result<Vec<RequestOp>, Failed> {
    let mut operations = Vec::new();
    for text in lines {
        let invalid = |why: &str| Failed::input(format!("invalid txn request: {text} ({why})"));
        let Line { command, matches, .. } = Line::of_input(&text).map_err(|why| invalid(&why))?;
        let request = Some(match command.as_str() {
            _ if !matches.contains_id("words") => return Err(invalid("write get, put or del, and a key")),
            "get" => Request::RequestRange(keys::range_request(&matches)?),
            "put" => Request::RequestPut(keys::put_request(&matches, io::empty())?),
            "del" => Request::RequestDeleteRange(keys::delete_request(&matches).await?),
            _ => return Err(invalid("write get, put or del")),
        });
        operations.push(RequestOp { request });
    }
    Ok(operations)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_file_from_another_editor_is_read_or_its_fault_is_named() {
        let read =
            |input: &[u8], limit| read_section(&mut input.take(limit)).map_err(|failed| failed.message);
        assert_eq!(
            read("\u{feff}put a 1\r\n \r\nrest".as_bytes(), 99).unwrap(),
            ["put a 1"]
        );
        for (input, limit, expected) in [
            (&b"put a 1\n"[..], 99, "EOF"),
            (b"put a 1\n\n", 8, "exceeds"),
            (b"put a \xe4\n\n", 99, "not UTF-8"),
            (b"p\0u\0t\0\n\0", 99, "not UTF-8"),
        ] {
            assert!(read(input, limit).unwrap_err().contains(expected), "{expected}");
        }
    }
}
