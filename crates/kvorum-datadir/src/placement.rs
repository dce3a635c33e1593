//! Where a member's data may be: what a new member's directory may hold, and which directories may be around it.
//!
//! A wrong `--data-dir` must end in a refusal, not in an empty cluster that accepts writes beside the real data.

use std::io::{ErrorKind, Read};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

use kvorum_model::shell::word;
use kvorum_options::MemberOptions;
use kvorum_wal::{RealDisk, Wal};

use super::advice::{Loss, way_back};
use super::aside::{self, is_aside};
use super::misplaced::Misplaced;
use super::moves::{entries, is_left_out};
use super::places::{Part, Places};
pub use super::table::RECOVERY;
use super::table::{self, IDENTITY, LOCK, MEMBER, RESTORING, ROOT, Worth};

/// The beginning of the name of a directory in which that command builds new data.
pub(crate) const STAGE: &str = ".recovering-";

pub fn log_dir(options: &MemberOptions) -> PathBuf {
    Places::of(options).dir(Part::Log)
}

pub fn store_dir(options: &MemberOptions) -> PathBuf {
    Places::of(options).dir(Part::Store)
}

/// The command that starts a new cluster from this data directory, quoted for a shell.
pub fn rescue_command(data_dir: &Path) -> String {
    let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    let data_dir = data_dir.to_string_lossy();
    format!(
        "kvorum restore {} --data-dir NEW_DIR --name NAME",
        word(&data_dir)
    )
}

/// Whether the directory is the data directory of a member, even of one whose identity is damaged.
fn is_member(dir: &Path) -> bool {
    const BEGINNING: &[u8; 16] = b"kvorum-identity ";
    let places = Places::at(dir);
    let identity = places.entry(IDENTITY);
    let mut found = [0; 16];
    // Opening a named pipe would block.
    identity.is_file()
        && match std::fs::File::open(identity).and_then(|mut file| file.read_exact(&mut found)) {
            Ok(()) if found == *BEGINNING => true,
            _ => places.entry(LOCK).exists() && places.dir(Part::Store).exists(),
        }
}

pub(crate) fn is_stage(entry: &Path) -> bool {
    entry
        .file_name()
        .is_some_and(|name| name.as_encoded_bytes().starts_with(STAGE.as_bytes()))
}

/// Whether the directory is open to all users, like `/tmp`.
pub(crate) fn is_shared(dir: &Path) -> bool {
    const SHARED: u32 = 0o1002;
    std::fs::metadata(dir).is_ok_and(|found| found.permissions().mode() & SHARED == SHARED)
}

/// Whether the entry is the configured directory of the log or of the store, or one of its parents.
fn is_configured(options: &MemberOptions, entry: &Path) -> bool {
    let mut parts = [&options.storage.log_dir, &options.storage.store_dir]
        .into_iter()
        .flatten();
    parts.any(|part| part.starts_with(entry))
}

/// A member's directory directly below `dir` that is neither kept data nor the stage of a restore.
pub fn member_below(dir: &Path) -> Option<PathBuf> {
    let entries = std::fs::read_dir(dir).ok()?.flatten();
    entries
        .map(|entry| entry.path())
        .find(|entry| !is_kept(entry) && !entry.ends_with(RESTORING) && is_member(entry))
}

/// Whether a member has set its data aside in `dir`, which is therefore the right directory. That member must come back, whatever a
/// migration, a forced start or an operator has left there.
fn had_member(dir: &Path) -> bool {
    !aside::list(dir).is_empty()
}

/// Refuses to start a new cluster inside a member's directory, or directly above one.
pub fn refuse_nested_cluster(dir: &Path) -> Result<(), Misplaced> {
    let absolute = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let existing = absolute.ancestors().find_map(|dir| dir.canonicalize().ok());
    // A directory such as `/tmp` belongs to no member, whatever was started in it.
    let above = existing.iter().flat_map(|existing| existing.ancestors());
    let around = above.take_while(|dir| !is_shared(dir)).find(|dir| is_member(dir));
    let below = member_below(dir).filter(|_| !had_member(dir));
    match (around, below) {
        (Some(around), _) => Err(Misplaced::InsideMember(around.to_owned())),
        (None, Some(below)) => Err(Misplaced::AboveMember(below)),
        (None, None) => Ok(()),
    }
}

/// The directory that a restore fills.
pub fn restoring_inside(dir: &Path) -> PathBuf {
    dir.join(RESTORING)
}

/// The directory that a restore of version 0.6 fills if the data directory does not exist yet.
pub fn restoring_beside(dir: &Path) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(RESTORING);
    dir.with_file_name(name)
}

/// Refuses to start an empty cluster where the operator expects restored keys and users.
pub fn refuse_unfinished_restore(dir: &Path) -> Result<(), Misplaced> {
    let inside = restoring_inside(dir);
    let beside = restoring_beside(dir);
    let cure = if inside.exists() {
        format!(
            "restore again, or remove {} to start without data",
            inside.display()
        )
    } else if beside.exists() {
        format!(
            "if that restore no longer runs, remove {} and restore again",
            beside.display()
        )
    } else {
        return Ok(());
    };
    Err(Misplaced::UnfinishedRestore { cure })
}

/// Chooses between `options.data_dir` and its subdirectory `former`, in which an earlier installation kept the data.
/// Nothing is moved, so the earlier installation still finds its data.
///
/// # Errors
/// Both directories hold data.
pub fn find_data_dir(options: &MemberOptions, former: &Path) -> Result<PathBuf, String> {
    let (dir, former) = (&options.data_dir, options.data_dir.join(former));
    // An entry that this user may not see counts as data.
    let exists = |entry: &Path| {
        let found = std::fs::symlink_metadata(entry);
        !found.is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
    };
    let holds_data = |dir: &Path| {
        let places = Places::at(dir);
        let mut entries = table::data().map(|name| places.entry(name));
        entries.any(|entry| exists(&entry) && !holds_nothing(&entry) && !is_configured(options, &entry))
    };
    if std::fs::read_dir(dir).is_err() {
        return Ok(dir.clone());
    }
    match (holds_data(dir), holds_data(&former)) {
        (true, true) => Err(format!(
            "both {0} and {1} hold the data of a member; keep one: move {1} elsewhere, or set KVORUM_DATA_DIR={1}",
            dir.display(),
            former.display()
        )),
        (true, false) => Ok(dir.clone()),
        (false, true) => Ok(former),
        // It may be the mount point of the member's disk, or a link to it.
        (false, false) if exists(&former) && !is_configured(options, &former) => Ok(former),
        (false, false) => Ok(dir.clone()),
    }
}

/// The entries of a directory, without those that hold no data or that a new member creates itself.
fn other_entries(options: &MemberOptions, dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    let mut entries = entries.collect::<std::io::Result<Vec<PathBuf>>>()?;
    entries.retain(|entry| {
        !entry.ends_with(IDENTITY) && !is_configured(options, entry) && !holds_nothing(entry)
    });
    Ok(entries)
}

/// Whether the data directory also holds files of other programs, which may depend on its mode.
pub(crate) fn is_used_by_others(options: &MemberOptions) -> bool {
    let is_other = |entry: &PathBuf| table::worth(entry) != Some(Worth::Data);
    options.etcd.identity.is_some()
        && other_entries(options, &options.data_dir).is_ok_and(|entries| entries.iter().any(is_other))
}

/// Rejects a directory that already contains data, because a new member needs an empty one. With etcd's flags, files of
/// other programs are accepted, as in etcd: start scripts keep their state there.
pub(crate) fn refuse_strange_content(options: &MemberOptions, dir: &Path) -> Result<(), Misplaced> {
    if !dir.exists() {
        return Ok(());
    }
    let entries = other_entries(options, dir);
    let entries = entries.map_err(|error| Misplaced::Unreadable(dir.to_owned(), error))?;
    let place = match dir == options.data_dir {
        true => "it".to_owned(),
        false => dir.display().to_string(),
    };
    let had_member = had_member(&options.data_dir);
    for entry in entries {
        let name = entry.file_name().unwrap_or_default().display();
        let found = format!("{place} holds `{name}`");
        // With --log-dir or --store-dir, the data directory alone may be missing.
        let is_part = dir != options.data_dir
            && (dir.join("CURRENT").is_file() || Wal::exists(&RealDisk, dir).unwrap_or(false));
        if is_part || table::data().any(|own| entry.ends_with(own)) {
            let mut cure = way_back(options, Loss::Identity);
            if is_part {
                cure += &format!("; to start without this data, also move the files in {place} elsewhere");
            }
            let root = Places::of(options).root();
            return Err(Misplaced::NoIdentity { found, root, cure });
        }
        // A migration or a mistaken start of etcd may have left a database, which must not stop a recovery halfway. Such a member
        // does not bootstrap beside the data that it has set aside.
        if had_member
            && options.may_wait()
            && entry.ends_with(MEMBER)
            && !kvorum_etcd_files::has_log(&entry.join("wal"))
        {
            continue;
        }
        let is_of_etcd = match entry.is_dir() {
            true => entry.ends_with("member") || entry.ends_with("proxy"),
            false => entry.extension().is_some_and(|extension| extension == "wal"),
        };
        if is_of_etcd {
            return Err(Misplaced::DataOfEtcd { found });
        }
        // The other checks only guard against a wrong --data-dir.
        if had_member || (options.etcd.identity.is_some() && is_kept(&entry)) {
            continue;
        }
        if is_member(&entry) {
            return Err(Misplaced::OtherMember { found });
        }
        // A directory that this user may not list could be a member's.
        let is_opaque = entry.is_dir() && std::fs::read_dir(&entry).is_err();
        if options.etcd.identity.is_none() || is_opaque {
            return Err(Misplaced::OtherFiles { found });
        }
    }
    Ok(())
}

/// Whether `dir` holds at most kept data.
pub fn has_room_for_restore(dir: &Path) -> bool {
    entries(dir).is_ok_and(|all| all.iter().all(|entry| is_kept(entry) || holds_nothing(entry)))
}

/// Whether the entry is earlier data, which a migration, a forced start or a replacement has kept.
pub(super) fn is_kept(entry: &Path) -> bool {
    table::worth(entry) == Some(Worth::Kept)
}

/// Whether a directory entry holds no data: hidden entries, sockets, empty directories such as mount points, the file
/// system's `lost+found`, and what the [table] lists as such. Data that is set aside is in nobody's way.
pub(crate) fn holds_nothing(entry: &Path) -> bool {
    let name = entry.file_name().unwrap_or_default();
    if is_aside(entry)
        || (table::worth(entry) == Some(Worth::Nothing) && !is_member(entry))
        || name == "lost+found"
        || name.as_encoded_bytes().starts_with(b".")
    {
        return true;
    }
    match std::fs::symlink_metadata(entry) {
        Ok(_) if super::fence::is_only_fence(entry) => true,
        Ok(_) if name == MEMBER && entry.is_dir() => is_unused_member_folder(entry),
        Ok(found) if found.is_dir() => {
            let is_inert = |inner: PathBuf| is_left_out(&inner) || inner.ends_with(LOCK);
            std::fs::read_dir(entry)
                .is_ok_and(|mut entries| entries.all(|inner| inner.is_ok_and(|inner| is_inert(inner.path()))))
        }
        Ok(found) => found.file_type().is_socket(),
        Err(_) => false,
    }
}

/// Whether `member` has at most a fence, and a root without data.
fn is_unused_member_folder(member: &Path) -> bool {
    let is_unused = |entry: &PathBuf| {
        if entry.ends_with(ROOT) {
            entries(entry).is_ok_and(|all| all.iter().all(|inner| holds_nothing(inner)))
        } else {
            super::fence::is_only_fence(entry) || is_left_out(entry)
        }
    };
    entries(member).is_ok_and(|all| all.iter().all(is_unused))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// A directory with these files, and the options of a member in it. A name that ends in `/` is a directory.
    fn directory(names: &[&str]) -> (tempfile::TempDir, MemberOptions) {
        let dir = tempfile::tempdir().unwrap();
        for name in names {
            let (parent, file) = name.rsplit_once('/').unwrap_or(("", name));
            std::fs::create_dir_all(dir.path().join(parent)).unwrap();
            if !file.is_empty() {
                std::fs::write(dir.path().join(name), "kvorum-identity 1\n").unwrap();
            }
        }
        let mut options = MemberOptions::default();
        options.data_dir = dir.path().to_owned();
        (dir, options)
    }

    #[test]
    fn store_without_its_data_directory_is_not_called_foreign() {
        let (dir, options) = directory(&["apart/CURRENT", "apart/g-1/MANIFEST"]);
        let refused = refuse_strange_content(&options, &dir.path().join("apart"))
            .unwrap_err()
            .spelled(&options.spelling);
        assert!(refused.contains("mount its disk"), "{refused}");
    }

    #[test]
    fn a_directory_may_hold_entries_without_data() {
        let hidden = [
            ".profile",
            "vote.tmp",
            "lost+found/1",
            "member/",
            "log/",
            "fixtures/peer/key.pem",
        ];
        let (dir, options) = directory(&hidden);
        let _socket = std::os::unix::net::UnixListener::bind(dir.path().join("a.sock")).unwrap();
        refuse_strange_content(&options, dir.path()).unwrap();
        std::fs::write(dir.path().join("notes.txt"), "x").unwrap();
        let refused = refuse_strange_content(&options, dir.path())
            .unwrap_err()
            .spelled(&options.spelling);
        assert!(refused.contains("notes.txt"), "{refused}");
    }

    #[test]
    fn leftovers_do_not_stop_a_member_that_has_set_its_data_aside() {
        let accepts = |names: &[&str]| {
            let (dir, options) = directory(names);
            refuse_strange_content(&options, dir.path())
                .and(refuse_nested_cluster(dir.path()))
                .is_ok()
        };
        let aside = "set-aside-1/identity";
        for leftover in [
            "before-force-7/identity",
            "etcd-backup/member/snap/db",
            "member/snap/db",
            "notes.txt",
        ] {
            assert!(!accepts(&[leftover]), "{leftover}");
            assert!(accepts(&[leftover, aside]), "{leftover}");
        }
        for data in [
            "store/CURRENT",
            "member/wal/0000000000000000-0000000000000000.wal",
        ] {
            assert!(!accepts(&[data, aside]), "{data}");
        }
    }

    #[test]
    fn with_etcds_flags_only_data_is_refused() {
        let check = |names: &[&str]| {
            let (dir, mut options) = directory(&[&["new_member_envs", "scripts/state"], names].concat());
            options.etcd.identity = Some(Default::default());
            assert!(is_used_by_others(&options));
            refuse_strange_content(&options, dir.path()).map_err(|why| why.spelled(&Default::default()))
        };
        assert_eq!(check(&[]), Ok(()));
        assert!(check(&["member/snap/db", "set-aside-swap-1/identity"]).is_err());
        for (name, expected) in [
            ("member/snap/db", "the data of an etcd"),
            ("0-0.wal", "the data of an etcd"),
            ("store/CURRENT", "`identity` is missing"),
            ("old/identity", "the data directory of a member"),
        ] {
            assert!(check(&[name]).unwrap_err().contains(expected), "{name}");
        }
    }

    #[test]
    fn no_cluster_starts_inside_or_directly_above_a_member() {
        let (dir, _) = directory(&["a/b/identity", "a/c/"]);
        std::os::unix::fs::symlink("a/b", dir.path().join("link")).unwrap();
        std::fs::write(dir.path().join("a/c/identity"), "the private key of somebody").unwrap();
        let check = |path: &str| {
            refuse_nested_cluster(&dir.path().join(path)).map_err(|why| why.spelled(&Default::default()))
        };
        for inside in ["a/b/data", "a/b/x/y", "link/data"] {
            assert!(check(inside).unwrap_err().contains("is inside"), "{inside}");
        }
        assert!(check("a").unwrap_err().contains("a/b, the data directory"));
        assert_eq!((check("a/beside"), check("a/c/data")), (Ok(()), Ok(())));
    }

    #[test]
    fn the_former_directory_is_used_unless_the_present_one_holds_data() {
        let chosen = |names: &[&str], log_dir: Option<&str>| {
            let (dir, mut options) = directory(names);
            options.storage.log_dir = log_dir.map(|name| dir.path().join(name));
            find_data_dir(&options, Path::new("data")).map(|chosen| chosen != dir.path())
        };
        for present in [
            &[][..],
            &["identity"],
            &["identity", "data/lock"],
            &["log/1.log", "data/"],
        ] {
            assert_eq!(chosen(present, None), Ok(false), "{present:?}");
        }
        for former in [
            &["data/identity", "lock", "a.crt"][..],
            &["data/log/1.log"],
            &["data/"],
        ] {
            assert_eq!(chosen(former, None), Ok(true), "{former:?}");
        }
        for both in [["identity", "data/identity"], ["store/CURRENT", "data/log/1.log"]] {
            assert!(chosen(&both, None).unwrap_err().starts_with("both "), "{both:?}");
        }
        assert_eq!(chosen(&["log/1.log", "data/identity"], Some("log")), Ok(true));
        assert_eq!(chosen(&["data/"], Some("data")), Ok(false));
    }

    #[test]
    fn the_command_works_from_any_directory_and_with_any_name() {
        let command = |dir: &str| rescue_command(Path::new(dir));
        assert!(command("/data/m1").starts_with("kvorum restore /data/m1 --data-dir "));
        assert!(command("/my data/m1").starts_with("kvorum restore '/my data/m1' --data-dir "));
        assert!(command("/it's").starts_with(r#"kvorum restore "/it's" --data-dir "#));
        assert!(
            command("m1").starts_with("kvorum restore /") || command("m1").starts_with("kvorum restore '/")
        );
    }
}
