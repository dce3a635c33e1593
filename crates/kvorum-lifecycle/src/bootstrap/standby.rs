//! Finds out what the source of a new standby is. If it is etcd, fills the empty directory of the first member from its snapshot.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use kvorum_datadir::StartError;
use kvorum_options::MemberOptions;
use kvorum_replica::start::Primary;
use kvorum_standby::SourceKind;

use crate::bootstrap::context::StartContext;
use crate::bootstrap::initial::restore_logged;
use crate::bootstrap::restore::{RestoreOptions, Source};

pub(super) fn ask_source(options: &MemberOptions, context: &StartContext<'_>) -> Result<Primary, StartError> {
    let source = &options.standby;
    let kind = context.unless_stopped(kvorum_standby::source_kind(source))?;
    match kind {
        Ok(SourceKind::Site) => Ok(Primary::Site),
        Ok(SourceKind::Etcd) => Ok(Primary::Etcd),
        Err(why) => Err(StartError::Other(format!(
            "cannot copy {}: {why}",
            source.endpoints.join(",")
        ))),
    }
}

/// Creates the data directory from a snapshot of the source.
pub(super) fn copy_source(options: &MemberOptions, context: &StartContext<'_>) -> Result<(), StartError> {
    let runtime = context.runtime;
    let source = &options.standby;
    let cannot =
        |why: String| StartError::Other(format!("cannot copy {}: {why}", source.endpoints.join(",")));
    let followed = runtime.block_on(kvorum_standby::cluster_id(source));
    let how = RestoreOptions {
        follows: Some(followed.map_err(cannot)?),
        keep_revisions: true,
        ..RestoreOptions::default()
    };
    runtime
        .block_on(kvorum_standby::check_unfenced(source))
        .map_err(cannot)?;
    tracing::info!("copying a snapshot of etcd");
    let (mut reader, mut writer) = io::pipe().map_err(StartError::other)?;

    // The restore notes its end before it closes the pipe, so a write that fails because of that finds the note.
    let has_ended = &AtomicBool::new(false);
    let restore = move || {
        let restored = restore_logged(options, Source::Stream(&mut reader), &how);
        has_ended.store(true, Ordering::SeqCst);
        restored
    };

    let (received, restored) = std::thread::scope(|scope| {
        let restoring = scope.spawn(restore);
        let received = context.unless_stopped(kvorum_standby::snapshot(source, &mut writer));
        let received = received.and_then(|received| received.map_err(cannot));
        let has_ended = has_ended.load(Ordering::SeqCst);
        drop(writer);
        let restored = restoring.join().expect("a restore does not panic");
        // Each side fails if the other does. The first failure is the cause.
        (if has_ended { Ok(()) } else { received }, restored)
    });

    received?;
    let report = restored.map_err(|error| cannot(error.to_string()))?;
    tracing::info!(
        revision = report.restored.revision,
        keys = report.restored.keys,
        "copied etcd's snapshot"
    );
    Ok(())
}
