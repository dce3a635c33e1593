//! `endpoint`, `member`, `alarm`, `defrag`, `move-leader` and `downgrade`.

use std::time::Instant;

use clap::ArgMatches;
use kvorum_cli::etcdctl::json::hex_members;
use kvorum_client::proto::etcd::downgrade_request::DowngradeAction;
use kvorum_client::proto::etcd::{self, AlarmType, MemberAddRequest, MemberUpdateRequest};
use kvorum_client::{Client, Code, Error};

use crate::etcdctl::keys::is_serializable;
use crate::etcdctl::line::{exactly, given, number_of, text_of};
use crate::etcdctl::print::{self, Format, Health};
use crate::etcdctl::{Failed, Global, go};
use crate::settings::etcd::urls::parse_list;

/// The endpoints to call one by one: `--endpoints`, or the client URLs of all members if `--cluster` is set.
async fn endpoints(global: &Global, matches: &ArgMatches) -> Result<Vec<String>, Failed> {
    if !matches.get_flag("cluster") {
        return Ok(global.endpoints.clone());
    }
    let client = global.client().await;
    let answer = client
        .map_err(|failed| Failed::error(failed.message))?
        .etcd_member_list(true)
        .await;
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
            let (answers, failed) = ask_each(global, endpoints, "status", Client::etcd_status).await?;
            global.printer().status(&answers)?;
            failed.map_or(Ok(()), |_| Err(Failed::error("")))
        }
        _ => {
            let hash = async |client: &Client| client.hash_kv(number_of(matches, "rev")).await;
            let (answers, failed) = ask_each(global, endpoints, "hash", hash).await?;
            global.printer().hashes(&answers)?;
            failed.map_or(Ok(()), Err)
        }
    }
}

/// Calls the endpoints one by one, and reports those that fail. Returns the answers of the others, and the last error.
async fn ask_each<A>(
    global: &Global,
    endpoints: Vec<String>,
    what: &str,
    ask: impl AsyncFn(&Client) -> Result<A, Error>,
) -> Result<(Vec<(String, A)>, Option<Failed>), Failed> {
    let (mut answers, mut failed) = (Vec::new(), None);
    for endpoint in endpoints {
        let client = global.access.connect_to_one(&endpoint).await?;
        match async { ask(&client?).await }.await {
            Ok(answer) => answers.push((endpoint, answer)),
            Err(error) => {
                let why = &failed.insert(Failed::from(error)).message;
                eprintln!("Failed to get the {what} of endpoint {endpoint} ({why})");
            }
        }
    }
    Ok((answers, failed))
}

/// Probes all endpoints at once, so that members that are down do not add up their timeouts.
async fn health(global: &Global, endpoints: Vec<String>) -> Result<(), Failed> {
    let (mut probes, mut all) = (Vec::new(), Vec::new());
    for endpoint in endpoints {
        let client = global.access.client(std::slice::from_ref(&endpoint))?;
        probes.push(tokio::spawn(probe(client, endpoint)));
    }
    for probe in probes {
        all.push(probe.await.expect("a probe does not panic"));
    }
    global.printer().health(&all)?;
    match all.iter().any(|health| health.error.is_some()) {
        true => Err(Failed::error("unhealthy cluster")),
        false => Ok(()),
    }
}

async fn probe(client: Client, endpoint: String) -> Health {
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
    Health {
        endpoint,
        took,
        error,
    }
}

/// Defragments the endpoints one by one.
pub async fn defrag(global: &Global, matches: &ArgMatches) -> Result<(), Failed> {
    let mut outcome = Ok(());
    for endpoint in endpoints(global, matches).await? {
        let client = global.access.connect_to_one(&endpoint).await?;
        let start = Instant::now();
        let answer = async { client?.defragment().await }.await;
        let took = go::duration(start.elapsed());
        match answer {
            Ok(_) => print::lines(&format!(
                "Finished defragmenting etcd member[{endpoint}]. took {took}"
            ))?,
            Err(error) => {
                let why = Failed::from(error).message;
                eprintln!("Failed to defragment etcd member[{endpoint}]. took {took}. ({why})");
                outcome = Err(Failed::error(""));
            }
        }
    }
    outcome
}

/// Parses the hexadecimal member ID argument.
fn id(matches: &ArgMatches) -> Result<u64, Failed> {
    let [id] = exactly(matches, "member ID is not provided")?;
    go::member_id(&id)
        .map_err(|why| Failed::arguments(format!("bad member ID arg ({why}), expecting ID in Hex")))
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
    // The three responses have the same fields, but not the same type.
    macro_rules! changed {
        ($id:expr, $what:literal, $answer:expr) => {{
            let answer = $answer;
            let cluster = answer.header.unwrap_or_default().cluster_id;
            let line = format!("Member {:16x} {} cluster {cluster:16x}", $id, $what);
            out.change(&answer, &hex_members(answer.header, None, &answer.members), &line)
        }};
    }
    match what {
        "list" => {
            let linearizable = !is_serializable(matches)?;
            out.members(&global.client().await?.etcd_member_list(linearizable).await?)
        }
        "add" => add(global, matches).await,
        "remove" => {
            let id = id(matches)?;
            changed!(
                id,
                "removed from",
                global.client().await?.etcd_member_remove(id).await?
            )
        }
        "update" => {
            let id = id(matches)?;
            let peer_ur_ls = peer_urls(matches)?;
            let request = MemberUpdateRequest { id, peer_ur_ls };
            changed!(
                id,
                "updated in",
                global.client().await?.etcd_member_update(request).await?
            )
        }
        _ => {
            let id = id(matches)?;
            changed!(
                id,
                "promoted in",
                global.client().await?.etcd_member_promote(id).await?
            )
        }
    }
}

async fn add(global: &Global, matches: &ArgMatches) -> Result<(), Failed> {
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
    let answer = global.client().await?.etcd_member_add(request).await?;
    let added = answer.member.clone().unwrap_or_default();
    let text = format!(
        "Member {:16x} added{}to cluster {:16x}",
        added.id,
        if added.is_learner { " as learner " } else { " " },
        answer.header.unwrap_or_default().cluster_id
    );
    let hex = hex_members(answer.header, Some(&added), &answer.members);
    global.printer().change(&answer, &hex, &text)?;
    if global.format != Format::Simple {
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
    let [name, all, urls] = [&*name, &all, urls].map(|value| go::quoted(value.as_bytes()));
    print::lines(&format!(
        "\nETCD_NAME={name}\nETCD_INITIAL_CLUSTER={all}\nETCD_INITIAL_ADVERTISE_PEER_URLS={urls}\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\""
    ))
}

/// Runs `alarm list` or `alarm disarm`.
pub async fn alarm(global: &Global, what: &str, matches: &ArgMatches) -> Result<(), Failed> {
    if !given(matches).is_empty() {
        return Err(Failed::arguments(format!(
            "alarm {what} command accepts no arguments"
        )));
    }
    let client = global.client().await?;
    let mut answer = client.alarms().await?;
    if what == "disarm" {
        // As in etcdctl, the response lists only what was disarmed, and has no header.
        answer.header = None;
        for alarm in std::mem::take(&mut answer.alarms) {
            let disarmed = client.disarm(alarm).await?;
            answer.alarms.extend(disarmed.alarms);
        }
    }
    global.printer().alarms(&answer)
}

/// Transfers leadership.
pub async fn move_leader(global: &Global, matches: &ArgMatches) -> Result<(), Failed> {
    let [target] = exactly(matches, "move-leader command needs 1 argument")?;
    let target = go::member_id(&target).map_err(Failed::arguments)?;
    for endpoint in &global.endpoints {
        let client = global.access.connect(std::slice::from_ref(endpoint)).await?;
        let status = client.etcd_status().await?;
        let own = status.header.unwrap_or_default().member_id;
        if own != status.leader {
            continue;
        }
        let answer = client.move_leader(target).await?;
        let text = format!("Leadership transferred from {own:x} to {target:x}");
        return global.printer().confirm(&answer, &text);
    }
    Err(Failed::arguments(format!(
        "no leader endpoint given at [{}]",
        global.endpoints.join(" ")
    )))
}

/// Runs `downgrade validate`, `downgrade enable` or `downgrade cancel`.
pub async fn downgrade(global: &Global, what: &str, matches: &ArgMatches) -> Result<(), Failed> {
    let action =
        DowngradeAction::from_str_name(&what.to_uppercase()).expect("the subcommands are the actions");
    let [version] = match (action, given(matches).len()) {
        (DowngradeAction::Cancel, _) => [String::new()],
        (_, 0) => return Err(Failed::arguments("TARGET_VERSION not provided")),
        _ => exactly(matches, "too many arguments")?,
    };
    let action = action.into();
    let client = global.client().await?;
    let answer = client
        .downgrade(etcd::DowngradeRequest { action, version })
        .await?;
    let line = format!("Downgrade {what} success, cluster version {}", answer.version);
    global.printer().confirm(&answer, &line)
}
