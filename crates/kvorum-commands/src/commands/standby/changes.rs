//! `standby changes`: what a fenced site has changed since its branch.
//!
//! A record names the revision of its last change, so all changed keys are found. A deletion is only in the history.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use kvorum_api::member::site::UNKNOWN_BRANCH;
use kvorum_cli::escape;
use kvorum_cli::failure::Failure;
use kvorum_cli::new_file::NewFile;
use kvorum_cli::records::leased::LeaseFilter;
use kvorum_cli::records::record::ExportLine;
use kvorum_client::proto::v1::{ChangesRequest, SiteRole, SiteStatus};
use kvorum_client::{Client, prefix_range};
use serde_json::json;

use crate::inspect::words::count;
use crate::{ClientArgs, LONG_TIMEOUT, Output};

#[derive(Args)]
pub(super) struct ChangesArgs {
    /// Also write the changed records to this file, for `kvorum import`
    #[arg(long, value_name = "FILE")]
    export: Option<PathBuf>,
    /// Also write keys that have a lease, such as locks, to the file. An import makes them permanent
    #[arg(long, requires = "export")]
    include_leased: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) async fn run(args: ChangesArgs) -> Result<(), Failure> {
    let client = args.client.client(LONG_TIMEOUT)?;
    let site = client.site_status().await?;
    if site.role() != SiteRole::Fenced {
        return Err(Failure::error(
            "this cluster is not fenced; point --endpoints at the site that was replaced",
        ));
    }
    let mut file = args.export.as_deref().map(NewFile::at).transpose()?;
    let mut out = Output::start();
    let mut show = |revision: i64, is_deleted: bool, key: &[u8]| match args.client.json() {
        true => {
            let line = ExportLine::new(key, b"");
            let (name, key) = line
                .key
                .map_or(("key_b64", line.key_b64), |key| ("key", Some(key.to_owned())));
            out.json(&json!({name: key, "revision": revision, "deleted": is_deleted}))
        }
        false => {
            let kind = if is_deleted { "DELETE" } else { "PUT" };
            out.line(format!("{revision}\t{kind}\t{}", escape::key(key)).as_bytes())
        }
    };
    let mut export = client.export(prefix_range(b""), site.revision, true);
    let mut puts = 0;
    let mut leases = LeaseFilter::new(args.include_leased);
    while let Some(records) = export.next().await? {
        for kv in records.iter().filter(|kv| kv.mod_revision > site.branch) {
            puts += 1;
            show(kv.mod_revision, false, &kv.key)?;
            if let Some(file) = &mut file
                && leases.admits(kv.lease != 0)
            {
                serde_json::to_writer(&mut *file, &ExportLine::new(&kv.key, &kv.value))
                    .map_err(std::io::Error::from)?;
                file.write_all(b"\n")?;
            }
        }
    }
    let deleted = deletions(&client, &site).await?;
    for (key, revision) in &deleted {
        show(*revision, true, key)?;
    }
    out.end()?;
    file.map(NewFile::commit).transpose()?;
    eprintln!(
        "{} written and {} deleted after revision {}",
        count(puts, "key"),
        deleted.len(),
        site.branch
    );
    if site.branch == UNKNOWN_BRANCH {
        eprintln!(
            "warning: the sites cannot tell where their logs diverged, so all keys are listed; compare them with the primary's"
        );
    }
    leases.report();
    if site.compacted > site.branch {
        eprintln!(
            "warning: deletions up to revision {} are missing, because that history is compacted",
            site.compacted
        );
    }
    Ok(())
}

/// The keys whose last change is a deletion after the branch, each with its revision.
async fn deletions(client: &Client, site: &SiteStatus) -> Result<BTreeMap<Bytes, i64>, Failure> {
    let inspect = client.inspect().serializable(true);
    let mut request = ChangesRequest {
        after: site.branch.max(site.compacted).min(site.revision),
        revision: site.revision,
        limit: 10_000,
        ..ChangesRequest::default()
    };
    let mut deleted = BTreeMap::new();
    loop {
        let part = inspect.changes(request.clone()).await?;
        for change in part.changes {
            match change.deleted {
                true => deleted.insert(change.key, change.revision),
                false => deleted.remove(&change.key),
            };
        }
        if part.next.is_empty() {
            return Ok(deleted);
        }
        request.start = part.next;
    }
}
