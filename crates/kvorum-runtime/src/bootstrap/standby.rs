//! Finds out what the source of a new standby is. If it is etcd, fills the empty directory of the first member from its snapshot.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kvorum_follow::SourceKind;
use kvorum_options::MemberOptions;

use crate::bootstrap::context::StartContext;
use crate::bootstrap::restore::{RestoreOptions, Source, discard_partial, restore_from};
use crate::ending::StartError;

const REPORT_INTERVAL: Duration = Duration::from_secs(3);

pub(super) fn ask_source(
    options: &MemberOptions,
    context: &StartContext<'_>,
) -> Result<SourceKind, StartError> {
    let source = &options.standby;
    let kind = context.unless_stopped(kvorum_follow::source_kind(source))?;
    kind.map_err(|why| StartError::Other(format!("cannot copy {}: {why}", source.endpoints.join(","))))
}

/// Creates the data directory from a snapshot of the source.
pub(super) fn copy_source(options: &MemberOptions, context: &StartContext<'_>) -> Result<(), StartError> {
    let StartContext { runtime, stopped, .. } = *context;
    let source = &options.standby;
    let cannot =
        |why: String| StartError::Other(format!("cannot copy {}: {why}", source.endpoints.join(",")));
    let follows = Some(
        runtime
            .block_on(kvorum_follow::cluster_id(source))
            .map_err(cannot)?,
    );
    runtime
        .block_on(kvorum_follow::check_unfenced(source))
        .map_err(cannot)?;
    tracing::info!("copying a snapshot of etcd");
    let (mut reader, mut writer) = io::pipe().map_err(StartError::other)?;
    let (mut reported, how) = (
        Instant::now(),
        RestoreOptions {
            follows,
            ..RestoreOptions::default()
        },
    );

    // The restore notes its end before it closes the pipe, so a write that fails because of that finds the note.
    let has_ended = &AtomicBool::new(false);
    let restore = move || {
        let mut progress = |step: &str, done: u64, total: u64| {
            if reported.elapsed() >= REPORT_INTERVAL {
                reported = Instant::now();
                tracing::info!("{step} etcd's snapshot: {} of {} MiB", done >> 20, total >> 20);
            }
        };
        discard_partial(&options.data_dir);
        let restored = restore_from(options, Source::Stream(&mut reader), &how, &mut progress);
        has_ended.store(true, Ordering::SeqCst);
        restored
    };

    let (received, restored) = std::thread::scope(|scope| {
        let (restoring, mut stopped) = (scope.spawn(restore), stopped.clone());
        let received = runtime.block_on(async {
            tokio::select! {
                received = kvorum_follow::snapshot(source, &mut writer) => received.map_err(cannot),
                _ = stopped.wait_for(|stopped| *stopped) => Err(StartError::Stopped),
            }
        });
        let has_ended = has_ended.load(Ordering::SeqCst);
        drop(writer);
        let restored = restoring.join().expect("a restore does not panic");
        // Each side fails if the other does. The first failure is the cause.
        (if has_ended { Ok(()) } else { received }, restored)
    });

    received?;
    let report = restored.map_err(|error| cannot(error.to_string()))?;
    report.notes.iter().for_each(|note| tracing::warn!("{note}"));
    tracing::info!(
        revision = report.restored.revision,
        keys = report.restored.keys,
        "copied etcd's snapshot"
    );
    Ok(())
}
