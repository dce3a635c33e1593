//! Single objects, their names, keys, and real locations.

use super::*;
use crate::location::without_credentials;
use crate::seal::{open, seal};

#[test]
fn no_altered_cut_or_renamed_object_opens() {
    for key in [None, Some(Key::of(b"key"))] {
        let (key, content) = (key.as_ref(), b"a secret, a secret, a secret, a secret");
        let sealed = seal(key, "name", content);
        assert_eq!(open(key, "name", sealed.clone()).unwrap(), &content[..]);
        assert_eq!(sealed.windows(6).any(|part| part == b"secret"), key.is_none());
        assert_eq!(open(key, "other", sealed.clone()), None);
        assert_eq!(open(Some(&Key::of(b"other")), "name", sealed.clone()), None);
        for bit in 0..8 * sealed.len() {
            let mut altered = sealed.to_vec();
            altered[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(open(key, "name", altered.into()), None);
            assert_eq!(open(key, "name", sealed.slice(..bit / 8)), None);
        }
    }
}

#[test]
fn a_replay_names_the_object_that_is_altered() {
    let mut world = World::new(&Memory::default(), 1, None);
    world.pass(10, 2);
    world.pass(3, 0);
    let (plan, whole) = (
        world.catalog().plan_newest().unwrap(),
        world.memory.lock().objects.clone(),
    );
    for name in [
        world.memory.names("changes/").remove(1),
        world.memory.names("bases/").remove(0),
    ] {
        world.memory.lock().objects = whole.clone();
        world.memory.lock().objects.get_mut(&name).unwrap().truncate(20);
        assert!(
            world
                .replay(&plan, world.newest() as u64)
                .unwrap_err()
                .contains(&name)
        );
    }
}

#[test]
fn parts_and_changes_alone_restore_the_newest_moment() {
    let mut world = World::new(&Memory::default(), 1, Some("key"));
    (0..30).for_each(|_| world.write());
    world.pass(10, 2);
    world.pass(3, 0);
    let is_data =
        |name: &str| name.contains("/changes/") || name.contains("/bases/") && !name.contains("/end-");
    world.memory.lock().objects.retain(|name, _| is_data(name));
    let newest = world.newest() as u64;
    for owner in [None, Some("{\"form")] {
        world
            .memory
            .lock()
            .objects
            .extend(owner.map(|cut| ("kvorum-backup.json".to_owned(), cut.into())));
        let plan = world
            .archive()
            .catalog_to_restore()
            .unwrap()
            .plan_newest()
            .unwrap();
        assert_eq!(plan.stop, crate::Stop::Index(newest));
        assert_eq!(
            world.replay(&plan, newest).unwrap(),
            world.cluster().state(newest)
        );
    }
    // An upload that has not ended is no base.
    for part in world.memory.names("/bases/").iter().rev() {
        world.memory.lock().objects.remove(part);
        assert!(world.archive().catalog_to_restore().unwrap().spans().is_empty());
    }
    let refusal = |key| {
        Archive::open(world.memory.location(), key)
            .err()
            .unwrap()
            .to_string()
    };
    assert!(refusal(None).contains("is encrypted;"));
    assert!(refusal(Some(Key::of(b"other"))).contains("another key"));
    world
        .memory
        .put(&format!("{:032x}/head", 2), Bytes::new())
        .unwrap();
    assert!(refusal(world.options.key.clone()).contains("several clusters"));
}

#[test]
fn a_revision_is_reached_from_a_base_before_it() {
    let point = |index: u64, revision: i64| format!("{index:020}-{revision}-0-0-{:032x}", 0);
    let mut names = vec![format!("changes/{:020}-{}", 11, point(30, 7))];
    for (index, revision) in [(10, 5), (12, 5), (20, 7), (30, 7)] {
        names.extend(
            ["00000000", "end-1"].map(|piece| format!("bases/{}_{:016x}/{piece}", point(index, revision), 0)),
        );
    }
    let catalog = Catalog::new(None, names.into_iter().map(|name| (name, 1)).collect());
    for (revision, index, notes) in [(7, 12, 0), (6, 12, 0), (5, 10, 1)] {
        let plan = catalog.plan_revision(revision).unwrap();
        assert_eq!((plan.start().index, plan.notes.len()), (index, notes));
    }
    for (revision, indexes) in [(7, vec![20, 30]), (6, vec![]), (5, vec![12])] {
        let plans = catalog.substitutes(&catalog.plan_revision(revision).unwrap());
        let starts: Vec<u64> = plans.iter().map(|plan| plan.start().index).collect();
        assert_eq!(starts, indexes);
    }
    assert_eq!(catalog.plan_newest().unwrap().stop, crate::Stop::Index(30));
    assert_eq!(catalog.spans()[0].to_string(), "revision 5 to revision 7");
}

#[test]
fn a_hole_beyond_the_head_is_refused_unless_a_second_listing_fills_it() {
    let point = |index: u64| format!("{index:020}-{index}-0-0-{:032x}", 0);
    let changes = |index: u64| (format!("changes/{index:020}-{}", point(index)), 1);
    let base = |piece: &str| (format!("bases/{}_{:016x}/{piece}", point(4), 0), 1);
    let head = crate::archive::Head {
        base: Some(4),
        ..Default::default()
    };
    let mut catalog = Catalog::new(
        Some(head),
        vec![base("00000000"), base("end-1"), changes(5), changes(7)],
    );
    assert_eq!(catalog.hole_after().unwrap().index, 5);
    assert!(catalog.plan_newest().unwrap_err().to_string().contains("--at 5"));
    catalog.fill_holes(vec![changes(6), changes(9)]);
    assert_eq!(catalog.plan_newest().unwrap().stop, crate::Stop::Index(7));
}

#[test]
fn any_change_of_a_name_gives_a_catalog() {
    let mut world = World::new(&Memory::default(), 1, None);
    world.pass(4, 9);
    let listing = world.memory.list(world.archive().cluster()).unwrap();
    for (number, (name, _)) in listing.iter().enumerate() {
        for (at, text) in (0..name.len())
            .flat_map(|at| ["", "-", "/", "0", "é", "18446744073709551615"].map(|text| (at, text)))
        {
            let mut changed = listing.clone();
            changed[number].0.replace_range(at..=at, text);
            let catalog = Catalog::new(None, changed);
            assert_eq!(catalog.plan_newest().is_ok(), !catalog.spans().is_empty());
            assert!(
                catalog.plan_time(0).is_err()
                    || catalog.spans()[0].points.iter().any(|point| point.wall_ms == 0)
            );
        }
    }
}

#[test]
fn a_key_file_counts_without_its_line_end_and_mark() {
    const KEY: &str = "0123456789abcdefghijklmnopqrstuv";
    let dir = tempfile::tempdir().unwrap();
    let id = |content: &[u8]| {
        std::fs::write(dir.path().join("key"), content).unwrap();
        Key::read(&dir.path().join("key"))
            .map(|key| key.id)
            .map_err(|error| error.to_string())
    };
    assert_eq!(
        id(format!("\u{feff}{KEY}\r\n\r\n").as_bytes()).unwrap(),
        id(KEY.as_bytes()).unwrap()
    );
    assert!(id(b"password\n").unwrap_err().contains("openssl rand"));
    let wide: Vec<u8> = format!("\u{feff}{KEY}")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    assert!(id(&wide).unwrap_err().contains("UTF-16"));
}

#[test]
fn errors_have_no_credentials() {
    for text in [
        "PUT https://s3/b/k in 1ms - Server returned non-2xx status code: 403 Forbidden: <?xml?><Error><Code>Denied</Code>SECRET",
        "POST https://sts/?WebIdentityToken=SECRET in 1ms - Server returned non-2xx status code: 403 Forbidden: Denied <Code>Denied<",
        "GET http://proxy/b in 1ms - Server returned non-2xx status code: 403 Forbidden Denied: Credential=SECRET",
    ] {
        let shown = without_credentials(text);
        assert!(
            shown.ends_with("403 Forbidden Denied") && !shown.contains("SECRET"),
            "{shown}"
        );
    }
    for text in [
        "s3://key:SECRET@bucket/prefix",
        "https://key:SECRET@host/bucket",
        "s3://bucket/x?token=SECRET",
    ] {
        assert!(
            !Location::open(text, None)
                .err()
                .unwrap()
                .to_string()
                .contains("SECRET")
        );
    }
}

/// In S3, too, if `KVORUM_TEST_BACKUP_TO` names a prefix. There a listing has pages of a thousand names.
#[test]
fn a_location_lists_and_deletes_more_than_a_page() {
    let dir = tempfile::tempdir().unwrap();
    let (text, count) = match std::env::var("KVORUM_TEST_BACKUP_TO") {
        Ok(prefix) => (format!("{prefix}/pages"), 1100),
        Err(_) => (format!("{}/a b#ü", dir.path().display()), 10),
    };
    let objects = Location::open(&text, None).unwrap().objects;
    assert_eq!(
        (objects.get("owner").unwrap(), objects.list("folder").unwrap()),
        (None, Vec::new())
    );
    objects.create("owner", "first".into()).unwrap();
    objects.create("owner", "second".into()).unwrap();
    assert_eq!(objects.get("owner").unwrap().unwrap(), "first");
    let names: Vec<String> = (0..count)
        .map(|number| format!("folder/below/{number:04}"))
        .collect();
    names
        .iter()
        .for_each(|name| objects.put(name, "x".into()).unwrap());
    assert_eq!(objects.folders().unwrap(), ["folder"]);
    let later = objects.list_after("folder", "below/0004").unwrap();
    assert_eq!(
        later
            .iter()
            .filter(|(name, _)| name.as_str() > "below/0004")
            .count(),
        count - 5
    );
    let mut listed = objects.list("folder").unwrap();
    listed.sort();
    assert!(
        listed
            .iter()
            .map(|(name, bytes)| (format!("folder/{name}"), *bytes))
            .eq(names.iter().map(|name| (name.clone(), 1)))
    );
    objects
        .delete([names, vec!["folder/missing".to_owned()]].concat())
        .unwrap();
    assert_eq!(objects.list("folder").unwrap(), []);
}
