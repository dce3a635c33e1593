//! The advice after a write that was refused for lack of space. At the quota, the server's message is etcd's, and names no prefix.

use std::time::Duration;

use bytes::Bytes;
use kvorum_api::space::advice::cure;
use kvorum_cli::escape;
use kvorum_client::proto::v1::Size;

use super::words::size;
use crate::ClientArgs;
use crate::commands::du::{bytes_of, measure, open_main_folders};

/// Time limit for the requests behind the advice.
const TIMEOUT: Duration = Duration::from_secs(3);
const PREFIXES_NAMED: u32 = 3;

/// The largest prefixes and what to do; `None` if the server does not tell them.
pub async fn advice(args: &ClientArgs) -> Option<String> {
    let client = args
        .identity()
        .ok()?
        .client(args.endpoints.clone(), TIMEOUT)
        .ok()?;
    let usage = measure(&client.inspect(), Bytes::new(), PREFIXES_NAMED, TIMEOUT).await;
    let mut usage = usage.ok()?;
    open_main_folders(&client.inspect(), &mut usage, PREFIXES_NAMED)
        .await
        .ok()?;
    let about = if usage.is_history_estimated {
        "an estimated "
    } else {
        ""
    };
    let named = |child: &Size| {
        let (path, all) = (escape::key(&child.path), size(bytes_of(child)));
        match child.history_bytes {
            0 => format!("{path} ({all})"),
            history => format!("{path} ({all}, {about}{} of it history)", size(history)),
        }
    };
    let largest: Vec<String> = usage.children.iter().map(named).collect();
    if largest.is_empty() {
        return None;
    }
    let whose = if usage.is_restricted {
        " that you may read"
    } else {
        ""
    };
    let cure = match usage.main_prefixes.first().filter(|_| !usage.is_restricted) {
        Some(first) => cure(first, usage.revision),
        None => "delete keys (`kvorum du` shows more), then run `kvorum compact REVISION --physical` with the newest revision".to_owned(),
    };
    Some(format!(
        "the largest prefixes{whose}: {}; if `kvorum status` reports a full disk, free space on it, otherwise {cure}; \
         or raise the quotas (see `kvorum settings`); an alarm in `kvorum alarm list` then needs `kvorum alarm disarm`",
        largest.join(", ")
    ))
}
