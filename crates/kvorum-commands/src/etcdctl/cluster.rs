//! `endpoint`, `member`, `alarm`, `defrag`, `move-leader` and `snapshot`.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::time::Instant;

use clap::ArgMatches;
use kvorum_cli::failure;
use kvorum_client::proto::etcd::{self, AlarmType, MemberAddRequest, MemberUpdateRequest};
use kvorum_client::{Code, Error};
use kvorum_runtime as runtime;
use kvorum_settings::etcd::urls::parse_list;
use prost::Message;
use serde_json::Value;

use super::command::{given, number_of, text_of};
use super::keys::is_serializable;
use super::print::{Format, Health, Printer, member as member_json};
use super::{Failed, Global, go};
use crate::new_file::NewFile;

/// The endpoints to call one by one: `--endpoints`, or the client URLs of all members if `--cluster` is set.
async fn endpoints(global: &Global, matches: &ArgMatches) -> Result<Vec<String>, Failed> {
    if !matches.get_flag("cluster") {
        return Ok(global.endpoints.clone());
    }
    let answer = global.client()?.etcd_member_list(true).await;
    let answer = answer.map_err(|error| {
        let why = Failed::from(error).message;
        Failed::error(format!(
            "failed to fetch endpoints from etcd cluster member list: {why}"
        ))
    })?;
    let urls = answer.members.into_iter().flat_map(|member| member.client_ur_ls);
    Ok(urls.collect())
}

/// Runs `endpoint health`, `endpoint status` or `endpoint hashkv`.
pub async fn endpoint(global: &Global, what: &str, matches: &ArgMatches) -> Result<(), Failed> {
    let endpoints = endpoints(global, matches).await?;
    match what {
        "health" => health(global, endpoints).await,
        "status" => {
            let (mut answers, mut failed) = (Vec::new(), false);
            for endpoint in endpoints {
                match global.client_of(vec![endpoint.clone()])?.etcd_status().await {
                    Ok(status) => answers.push((endpoint, status)),
                    Err(error) => {
                        let why = Failed::from(error).message;
                        eprintln!("Failed to get the status of endpoint {endpoint} ({why})");
                        failed = true;
                    }
                }
            }
            let mut out = global.printer();
            out.status(&answers)?;
            out.end()?;
            match failed {
                true => Err(Failed::error("")),
                false => Ok(()),
            }
        }
        _ => {
            let revision = number_of(matches, "rev");
            let (mut answers, mut failed) = (Vec::new(), None);
            for endpoint in endpoints {
                match global.client_of(vec![endpoint.clone()])?.hash_kv(revision).await {
                    Ok(answer) => answers.push((endpoint, answer)),
                    Err(error) => {
                        let why = Failed::from(error);
                        eprintln!("Failed to get the hash of endpoint {endpoint} ({})", why.message);
                        failed = Some(why);
                    }
                }
            }
            let mut out = global.printer();
            out.hashes(&answers)?;
            out.end()?;
            failed.map_or(Ok(()), Err)
        }
    }
}

async fn health(global: &Global, endpoints: Vec<String>) -> Result<(), Failed> {
    let mut all = Vec::new();
    for endpoint in endpoints {
        let client = global.client_of(vec![endpoint.clone()])?;
        let start = Instant::now();
        // Probe with a linearizable read. `PermissionDenied` also counts as healthy: the server checks permissions only
        // after it has obtained a read index, which proves that it can reach a leader with a quorum.
        let served = match client.get("health").await {
            Ok(_) => Ok(()),
            Err(Error::Rejected {
                code: Code::PermissionDenied,
                ..
            }) => Ok(()),
            Err(error) => Err(Failed::from(error).message),
        };
        let took = go::duration(start.elapsed());
        let error = match served {
            Ok(()) => match client.alarms().await {
                Ok(answer) if answer.alarms.is_empty() => None,
                Ok(answer) => {
                    let names = answer.alarms.iter().map(|alarm| match alarm.alarm() {
                        AlarmType::Nospace => "NOSPACE ",
                        AlarmType::Corrupt => "CORRUPT ",
                        AlarmType::None => "UNKNOWN ",
                    });
                    Some(format!("Active Alarm(s): {}", names.collect::<String>()))
                }
                Err(_) => Some("Unable to fetch the alarm list".to_owned()),
            },
            Err(why) => Some(why),
        };
        all.push(Health {
            endpoint,
            took,
            error,
        });
    }
    let mut out = global.printer();
    out.health(&all)?;
    out.end()?;
    match all.iter().any(|health| health.error.is_some()) {
        true => Err(Failed::error("unhealthy cluster")),
        false => Ok(()),
    }
}

/// Defragments the endpoints one by one.
pub async fn defrag(global: &Global, matches: &ArgMatches) -> Result<(), Failed> {
    let mut failed = false;
    let mut out = global.printer();
    for endpoint in endpoints(global, matches).await? {
        let client = global.client_of(vec![endpoint.clone()])?;
        let start = Instant::now();
        let answer = client.defragment().await;
        let took = go::duration(start.elapsed());
        match answer {
            Ok(_) => out.line(&format!(
                "Finished defragmenting etcd member[{endpoint}]. took {took}"
            ))?,
            Err(error) => {
                let why = Failed::from(error).message;
                eprintln!("Failed to defragment etcd member[{endpoint}]. took {took}. ({why})");
                failed = true;
            }
        }
    }
    out.end()?;
    match failed {
        true => Err(Failed::error("")),
        false => Ok(()),
    }
}

/// Parses the hexadecimal member ID argument.
fn id(matches: &ArgMatches) -> Result<u64, Failed> {
    let words = given(matches);
    let [word] = words.as_slice() else {
        return Err(Failed::arguments("member ID is not provided"));
    };
    let word = word.to_string_lossy();
    u64::from_str_radix(&word, 16).map_err(|_| {
        Failed::arguments(format!(
            "bad member ID arg (strconv.ParseUint: parsing {}: invalid syntax), expecting ID in Hex",
            go::quoted(word.as_bytes())
        ))
    })
}

fn peer_urls(matches: &ArgMatches) -> Result<Vec<String>, Failed> {
    match text_of(matches, "peer-urls") {
        "" => Err(Failed::arguments("member peer urls not provided")),
        urls => {
            parse_list(urls).map_err(Failed::error)?;
            Ok(urls.split(',').map(str::to_owned).collect())
        }
    }
}

/// Runs the `member` subcommand `what`: `list`, `add`, `remove`, `update` or `promote`.
pub async fn member(global: &Global, what: &str, matches: &ArgMatches) -> Result<(), Failed> {
    let mut out = global.printer();
    match what {
        "list" => {
            let answer = global
                .client()?
                .etcd_member_list(!is_serializable(matches)?)
                .await?;
            out.members(&answer)?;
        }
        "add" => add(global, matches, &mut out).await?,
        "remove" => {
            let id = id(matches)?;
            let answer = global.client()?.etcd_member_remove(id).await?;
            let what = format!("{id:16x} removed from");
            changed(&mut out, &what, &answer.header, &answer.members, &answer)?;
        }
        "update" => {
            let id = id(matches)?;
            let peer_ur_ls = peer_urls(matches)?;
            let request = MemberUpdateRequest { id, peer_ur_ls };
            let answer = global.client()?.etcd_member_update(request).await?;
            let what = format!("{id:16x} updated in");
            changed(&mut out, &what, &answer.header, &answer.members, &answer)?;
        }
        _ => {
            let id = id(matches)?;
            let answer = global.client()?.etcd_member_promote(id).await?;
            let what = format!("{id:16x} promoted in");
            changed(&mut out, &what, &answer.header, &answer.members, &answer)?;
        }
    }
    out.end()
}

/// Prints the result of a membership change.
fn changed(
    out: &mut Printer,
    what: &str,
    header: &Option<etcd::ResponseHeader>,
    members: &[etcd::Member],
    answer: &impl Message,
) -> Result<(), Failed> {
    let cluster = header.unwrap_or_default().cluster_id;
    let members = members.iter().map(member_json).collect();
    let more = [("members", members), ("", Value::Null)];
    out.change(
        &format!("Member {what} cluster {cluster:16x}"),
        header,
        more,
        answer,
    )
}

async fn add(global: &Global, matches: &ArgMatches, out: &mut Printer) -> Result<(), Failed> {
    let words = given(matches);
    let Some(name) = words.first() else {
        return Err(Failed::arguments("member name not provided"));
    };
    if words.len() > 1 {
        let urls = words.iter().map(|word| word.to_string_lossy());
        let urls = urls.filter(|word| word.to_lowercase().starts_with("http"));
        let hints = urls.map(|url| format!(", did you mean --peer-urls={url}"));
        return Err(Failed::arguments(format!(
            "too many arguments{}",
            hints.collect::<String>()
        )));
    }
    let name = name.to_string_lossy();
    let request = MemberAddRequest {
        peer_ur_ls: peer_urls(matches)?,
        is_learner: matches.get_flag("learner"),
    };
    let answer = global.client()?.etcd_member_add(request).await?;
    let added = answer.member.clone().unwrap_or_default();
    let text = format!(
        "Member {:16x} added{}to cluster {:16x}",
        added.id,
        if added.is_learner { " as learner " } else { " " },
        answer.header.unwrap_or_default().cluster_id
    );
    let members = answer.members.iter().map(member_json).collect();
    let more = [("member", member_json(&added)), ("members", members)];
    out.change(&text, &answer.header, more, &answer)?;
    if out.format() != Format::Simple {
        return Ok(());
    }
    let all = answer.members.iter().flat_map(|member| {
        let name = match member.id == added.id {
            true => &*name,
            false => member.name.as_str(),
        };
        member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
    });
    let all = all.collect::<Vec<_>>().join(",");
    let urls = text_of(matches, "peer-urls");
    out.line("")?;
    out.line(&format!("ETCD_NAME={}", go::quoted(name.as_bytes())))?;
    out.line(&format!("ETCD_INITIAL_CLUSTER={}", go::quoted(all.as_bytes())))?;
    out.line(&format!(
        "ETCD_INITIAL_ADVERTISE_PEER_URLS={}",
        go::quoted(urls.as_bytes())
    ))?;
    out.line("ETCD_INITIAL_CLUSTER_STATE=\"existing\"")
}

/// Runs `alarm list` or `alarm disarm`.
pub async fn alarm(global: &Global, what: &str, matches: &ArgMatches) -> Result<(), Failed> {
    if !given(matches).is_empty() {
        return Err(Failed::arguments(format!(
            "alarm {what} command accepts no arguments"
        )));
    }
    let client = global.client()?;
    let mut answer = client.alarms().await?;
    if what == "disarm" {
        for alarm in std::mem::take(&mut answer.alarms) {
            let disarmed = client.disarm(alarm).await?;
            answer.header = disarmed.header;
            answer.alarms.extend(disarmed.alarms);
        }
    }
    let mut out = global.printer();
    out.alarms(&answer)?;
    out.end()
}

/// Transfers leadership.
pub async fn move_leader(global: &Global, matches: &ArgMatches) -> Result<(), Failed> {
    let words = given(matches);
    let [target] = words.as_slice() else {
        return Err(Failed::arguments("move-leader command needs 1 argument"));
    };
    let target = target.to_string_lossy();
    let target = u64::from_str_radix(&target, 16).map_err(|_| {
        Failed::arguments(format!(
            "strconv.ParseUint: parsing {}: invalid syntax",
            go::quoted(target.as_bytes())
        ))
    })?;
    for endpoint in &global.endpoints {
        let client = global.client_of(vec![endpoint.clone()])?;
        let status = client.etcd_status().await?;
        let own = status.header.unwrap_or_default().member_id;
        if own != status.leader {
            continue;
        }
        let answer = client.move_leader(target).await?;
        let text = format!("Leadership transferred from {own:x} to {target:x}");
        let mut out = global.printer();
        let nothing = || ("", Value::Null);
        out.change(&text, &answer.header, [nothing(), nothing()], &answer)?;
        return out.end();
    }
    Err(Failed::arguments(format!(
        "no leader endpoint given at [{}]",
        global.endpoints.join(" ")
    )))
}

/// Runs `snapshot save` or `snapshot status`. `snapshot restore` fails with a hint to use `kvorum restore`.
pub async fn snapshot(global: &Global, what: &str, matches: &ArgMatches) -> Result<(), Failed> {
    let words = given(matches);
    if what == "restore" {
        return Err(Failed::error(
            "restore the snapshot with `kvorum restore FILE --data-dir DIR`",
        ));
    }
    let [path] = words.as_slice() else {
        return Err(Failed::arguments(format!(
            "snapshot {what} expects one argument <filename>"
        )));
    };
    let path = Path::new(path);
    let mut out = global.printer();
    if what == "status" {
        let cannot = |why: String| Failed::error(format!("cannot read {}: {why}", path.display()));
        let file = File::open(path).map_err(|error| cannot(failure::os(&error)))?;
        let summary = runtime::inspect(&mut BufReader::with_capacity(1 << 20, file));
        out.snapshot(&summary.map_err(|error| cannot(error.to_string()))?)?;
        return out.end();
    }
    let client = global.client()?;
    let mut file = NewFile::at(path)?;
    client.snapshot(&mut file).await?;
    file.commit()?;
    let version = client.etcd_status().await?.storage_version;
    out.line(&format!("Snapshot saved at {}", path.display()))?;
    if !version.is_empty() {
        out.line(&format!("Server version {version}"))?;
    }
    out.end()
}
