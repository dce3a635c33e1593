//! Candidates from the cluster that the command line names: keys and members. After any failure there are none.

use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use clap::{Command, FromArgMatches};
use kvorum_cli::escape;
use kvorum_client::proto::v1::ListRequest;
use kvorum_client::{Client, prefix_range};

use super::Candidate;
use super::place::Given;
use crate::commands::context;
use crate::{ClientArgs, block_on};

/// How long a Tab waits for the cluster, unless the line has `--timeout`.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The longest wait, even with `--timeout`: the shell takes no input meanwhile.
const TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// How many keys and folders are offered.
const CHILDREN_MAX: u32 = 1000;
/// The options that decide which cluster is asked, how, and by whom.
const CONNECTION: [&str; 9] = [
    "endpoints",
    context::OPTION,
    "user",
    "token-file",
    "cacert",
    "cert",
    "key",
    "insecure-skip-tls-verify",
    "timeout",
];

pub(super) fn members(program: &Command, given: &Given) -> Vec<Candidate> {
    // The status needs no majority, which may be missing just when members are replaced.
    let status = ask(program, given, async |client| client.status().await.ok());
    let members = status.into_iter().flat_map(|status| status.members);
    members
        .map(|member| match member.name.is_empty() {
            true => Candidate::new(format!("{:016x}", member.id)),
            false => Candidate::new(member.name),
        })
        .collect()
}

/// The keys and folders that start with `typed`, up to their next `/`. Keys that are not plain text need `--escaped`.
pub(super) fn keys(program: &Command, given: &Given, typed: &str) -> Vec<Candidate> {
    let is_escaped = given.options.iter().any(|(flag, _)| flag == "escaped");
    let prefix = match is_escaped {
        // The last escape may be unfinished.
        true => escape::unescape(typed.as_bytes())
            .or_else(|_| escape::unescape(typed.rsplit_once('\\').unwrap_or_default().0.as_bytes()))
            .ok(),
        false => Some(typed.into()),
    };
    let paths = prefix.and_then(|prefix| {
        ask(program, given, async |client| {
            children(&client, prefix.into()).await
        })
    });
    let words = paths.into_iter().flatten().filter_map(|path| match is_escaped {
        true => Some(escape::escaped(&path)),
        false => escape::plain(&path).map(str::to_owned),
    });
    words.map(Candidate::new).collect()
}

/// The first children of a prefix. A shell inserts what all candidates have in common, so if there are more children, some
/// of those are added: the candidates then have no more in common than all children.
async fn children(client: &Client, prefix: Bytes) -> Option<Vec<Bytes>> {
    let inspect = client.inspect().serializable(true);
    let (mut paths, mut start, mut limit) = (Vec::new(), Bytes::new(), CHILDREN_MAX);
    loop {
        let request = ListRequest {
            prefix: prefix.clone(),
            revision: 0,
            start,
            limit,
        };
        let page = inspect.list(request).await.ok()?;
        paths.extend(page.children.into_iter().map(|child| child.path));
        if page.next.is_empty() {
            return Some(paths);
        }
        start = page.next;
        if let [first, .., last] = paths.as_slice() {
            let common = first.iter().zip(last).take_while(|(a, b)| a == b).count();
            let (_, end) = prefix_range(&first[..common]);
            if common <= prefix.len() || !end.starts_with(&prefix) {
                return Some(paths);
            }
            if paths.len() >= CHILDREN_MAX as usize {
                (start, limit) = (start.max(end), 1);
            }
        }
    }
}

fn ask<T>(program: &Command, given: &Given, question: impl AsyncFnOnce(Client) -> Option<T>) -> Option<T> {
    let args = client_args(program, given)?;
    // Nobody can type a password here.
    if args.user.as_ref().is_some_and(|user| !user.has_password()) {
        return None;
    }
    let (timeout, mut answer) = (args.timeout.unwrap_or(TIMEOUT).min(TIMEOUT_MAX), None);
    let asked = block_on(async {
        let client = args.identity()?.client(args.endpoints, timeout)?;
        answer = tokio::time::timeout(timeout, question(client))
            .await
            .ok()
            .flatten();
        Ok(())
    });
    asked.ok().and(answer)
}

/// The client options as the finished command will have them, with variables and context. `None` if only the shell knows
/// one of them: the default in its place could be another cluster.
fn client_args(program: &Command, given: &Given) -> Option<ClientArgs> {
    if given.is_incomplete {
        return None;
    }
    let mut args: Vec<OsString> = vec!["kvorum".into(), "status".into()];
    for (flag, value) in given
        .options
        .iter()
        .filter(|(flag, _)| CONNECTION.contains(&flag.as_str()))
    {
        args.push(match value {
            Some(value) if !value.is_known => return None,
            Some(value) => format!("--{flag}={}", value.text).into(),
            None => format!("--{flag}").into(),
        });
    }
    let parse = |args: &[OsString]| program.clone().try_get_matches_from(args).ok();
    let mut matches = parse(&args)?;
    if let Some(args) = context::complete_arguments(program, &matches, &args).ok()? {
        matches = parse(&args)?;
    }
    ClientArgs::from_arg_matches(context::innermost(program, &matches).1).ok()
}
