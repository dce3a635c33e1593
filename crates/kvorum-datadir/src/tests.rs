//! What an operator may do between a crash and the next start. `tests/kill` interrupts the operations at every point.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::unix::fs::PermissionsExt;

use tempfile::TempDir;

use super::contents::{Bar, Contents};
use super::install::FIRST_TERM;
use super::table::{DISCARDING, RESTORING, TABLE, Unreadable, Worth};
use super::*;

const LAYOUTS: [Layout; 2] = [Layout::Top, Layout::BelowMember];

fn identity(incarnation: u128) -> Identity {
    Identity {
        member: 1,
        name: "a".to_owned(),
        token: "kvorum".to_owned(),
        token_hash: 1,
        cluster_uuid: 0,
        incarnation,
        initial_members: vec![1],
        started: true,
    }
}

/// A directory that has only the identity with incarnation 1.
fn member(layout: Layout) -> (TempDir, MemberOptions) {
    let dir = TempDir::new().unwrap();
    let mut options = MemberOptions::default();
    options.data_dir = dir.path().join("data");
    prepare(&options).unwrap().create(&identity(1), layout).unwrap();
    (dir, options)
}

/// Returns the only file of the new store.
fn write_store(dir: &Path) -> PathBuf {
    fs::create_dir_all(dir).unwrap();
    fs::write(dir.join("CURRENT"), "").unwrap();
    dir.join("CURRENT")
}

fn stage(options: &MemberOptions, incarnation: u128) {
    let stage = options.data_dir.join(RESTORING);
    write_store(&stage.join(STORE));
    FIRST_TERM.write(&stage, 7).unwrap();
    identity(incarnation).store(&RealDisk, &stage).unwrap();
}

#[test]
fn garbled_marker_bars_the_member_unless_it_is_a_hint() {
    for layout in LAYOUTS {
        let (_dir, options) = member(layout);
        for entry in TABLE.iter().filter(|entry| entry.worth == Worth::Nothing) {
            let file = Places::of(&options).entry(entry.name);
            for garbage in [&b"not a number"[..], b"\xff\x00"] {
                fs::write(&file, garbage).unwrap();
                let _claim = prepare(&options).unwrap();
                match (Contents::read(&options).unwrap().bar, entry.unreadable) {
                    (Some(Bar::UnreadableNote(why)), Unreadable::Checked(_)) => {
                        assert!(why.to_string().contains(entry.name))
                    }
                    (None, Unreadable::Ignored | Unreadable::Needed) => {}
                    (bar, _) => panic!("{}: {bar:?}", entry.name),
                }
            }
            moves::remove_file(&file).unwrap();
        }
    }
}

#[test]
fn committed_restore_is_finished_only_when_it_no_longer_runs() {
    for layout in LAYOUTS {
        let (_dir, options) = member(layout);
        let running = prepare(&options).unwrap();
        stage(&options, 1);
        assert!(matches!(prepare(&options), Err(StartError::InUse { .. })));

        drop(running);
        prepare(&options).unwrap();
        let places = Places::of(&options);
        assert!(places.dir(Part::Store).join("CURRENT").exists());
        assert_eq!(Wal::exists(&RealDisk, &places.dir(Part::Log)), Ok(true));
        assert!(!places.entry(RESTORING).exists());
    }
}

#[test]
fn stage_is_installed_neither_over_another_member_nor_after_a_reset() {
    let (_dir, options) = member(Layout::BelowMember);
    stage(&options, 2);
    prepare(&options).unwrap();
    assert!(!placement::store_dir(&options).exists());

    stage(&options, 1);
    fs::remove_dir_all(options.data_dir.join("member")).unwrap();
    prepare(&options).unwrap();
    assert!(!is_initialized(&options.data_dir));
    assert_eq!(placement::member_below(&options.data_dir), None);
}

#[test]
fn interrupted_discard_spares_a_store_that_it_was_not_about() {
    let (dir, mut options) = member(Layout::Top);
    fs::write(options.data_dir.join(DISCARDING), "7 /former/store").unwrap();
    fs::remove_file(options.data_dir.join(IDENTITY)).unwrap();
    options.storage.store_dir = Some(dir.path().join("other"));
    let other = write_store(&dir.path().join("other"));

    prepare(&options).unwrap();
    assert!(other.exists());
}

#[test]
fn replaced_member_changes_its_root_and_keeps_the_notes_that_outlast_it() {
    let (_dir, options) = member(Layout::Top);
    let dir = &options.data_dir;
    notes::FORCE_USED.write_text(dir, "").unwrap();
    for layout in [Layout::BelowMember, Layout::BelowMember, Layout::Top] {
        write_store(&placement::store_dir(&options));
        fence::store(&dir.join("member/wal"), &[(fence::CHOICE, b"")]).unwrap();
        let claim = prepare(&options).unwrap();
        let place = aside::next_place(dir);
        claim.set_aside(&place).unwrap();
        assert!(is_initialized(&place) && place.join("store/CURRENT").exists());
        assert!(!contents::has_data(dir));
        refuse_any_content(&options).unwrap();

        claim.create(&identity(2), layout).unwrap();
        assert_eq!(Places::of(&options).layout, layout);
        assert!(notes::FORCE_USED.path(dir).exists());
    }
}

#[test]
fn only_access_of_other_users_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let modes = [
        (0o755, 0o700),
        (0o777, 0o700),
        (0o750, 0o750),
        (0o2770, 0o2770),
        (0o1777, 0o1777),
    ];
    for (mode, expected) in modes {
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(mode)).unwrap();
        restrict(dir.path()).unwrap();
        let mode = fs::metadata(dir.path()).unwrap().permissions().mode();
        assert_eq!(mode & 0o7777, expected);
    }
}
