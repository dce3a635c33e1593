//! The limits within which a member with `--discover` gives up a damaged log by itself. A failing disk must not fill up with copies.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use kvorum_datadir::free::Free;
use kvorum_datadir::notes::REJOINED;
use kvorum_datadir::placement::{log_dir, store_dir};
use kvorum_datadir::space::mebibytes;
use kvorum_options::MemberOptions;

use super::volume::listing;

/// The least time between two rejoins.
const INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Why the member must not rejoin now, and what to do.
pub(super) fn objection(options: &MemberOptions) -> Option<String> {
    let dir = &options.data_dir;
    if REJOINED
        .read(dir)
        .is_some_and(|then| unix_seconds().abs_diff(then) < INTERVAL.as_secs().into())
    {
        return Some(format!(
            "this member does not rejoin yet, because it gave up another damaged log less than a day ago; replace its disk, \
             or delete {} to let it rejoin now",
            dir.join(REJOINED.0).display()
        ));
    }

    // The new log and store will be about as large as the old ones, which stay.
    let files = listing(options);
    [log_dir(options), store_dir(options)].iter().find_map(|part| {
        let on_same_disk = files.iter().filter(|(file, _)| device(file) == device(part));
        let needed: u64 = on_same_disk.map(|(_, bytes)| bytes).sum();
        (Free::of(part)?.bytes < needed).then(|| {
            format!(
                "this member does not rejoin yet, because it needs {} free in {} beside its old data; free up space",
                mebibytes(needed),
                part.display()
            )
        })
    })
}

/// Notes that the member in `dir` has rejoined just now.
pub(super) fn note(dir: &Path) -> io::Result<()> {
    REJOINED.write(dir, unix_seconds())
}

fn device(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|metadata| metadata.dev())
}

fn unix_seconds() -> u128 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_rejoins_once_a_day_and_only_with_room_for_a_second_copy() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let mut options = MemberOptions::default();
        options.data_dir = dir.path().to_owned();
        note(dir.path())?;
        assert!(objection(&options).is_some_and(|why| why.contains(REJOINED.0)));
        REJOINED.write(dir.path(), unix_seconds() - u128::from(INTERVAL.as_secs()))?;
        assert_eq!(objection(&options), None);

        std::fs::create_dir(store_dir(&options))?;
        let free = Free::of(dir.path()).expect("the file system tells its free space");
        let sparse = std::fs::File::create(store_dir(&options).join("table"))?;
        sparse.set_len(2 * free.bytes)?;
        assert!(objection(&options).is_some_and(|why| why.contains("free up space")));
        Ok(())
    }
}
