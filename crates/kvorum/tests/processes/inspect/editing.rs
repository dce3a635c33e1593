//! Writes that depend on what is stored: `put` with a condition, `edit`, `cp` and `mv`.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use kvorum_client::{Condition, Op, Txn};

use super::Shell;
use crate::program::Ran;

/// How often a command runs beside the concurrent writer.
const ROUNDS: usize = 12;

#[tokio::test]
async fn keys_are_edited_copied_and_moved() {
    let shell = Shell::start(&[]).await;
    let directory = tempfile::tempdir().unwrap();
    put_writes_only_if_its_condition_holds(&shell).await;
    edit_saves_or_keeps_the_text(&shell, directory.path()).await;
    edit_prefers_visual_and_keeps_the_form(&shell).await;
    cp_and_mv_write_all_or_nothing(&shell).await;
    edit_loses_no_concurrent_update(&shell, directory.path()).await;
    mv_loses_no_concurrent_update(&shell).await;
}

async fn edit(shell: &Shell, directory: &Path, key: &str, editor: &str) -> Ran {
    let mut command = shell.command(&format!("kvorum edit {key}"));
    command
        .env("EDITOR", editor)
        .env("VISUAL", "")
        .env("TMPDIR", directory)
        .env("PROGRAM", crate::program::binary());
    Ran::of(command).await
}

fn kept_text(ran: &Ran) -> String {
    let path = ran
        .stderr
        .lines()
        .find_map(|line| line.strip_prefix("your text is kept in "));
    std::fs::read_to_string(path.unwrap_or_else(|| panic!("{ran:?}"))).unwrap()
}

async fn put_writes_only_if_its_condition_holds(shell: &Shell) {
    let created = shell.json("kvorum put once a --if-absent").await;
    let leases = shell.run("kvorum lease list").await;
    shell
        .try_run("kvorum put once b --if-absent --ttl 1h")
        .await
        .failed(1, &["already exists"]);
    assert_eq!(shell.run("kvorum lease list").await, leases);

    let swap = format!(
        "kvorum put once c --prev-kv --if-revision {}",
        created["revision"]
    );
    assert_eq!(shell.run(&swap).await, "OK\na\n");
    shell.try_run(&swap).await.failed(1, &["was last written at"]);
}

async fn edit_saves_or_keeps_the_text(shell: &Shell, directory: &Path) {
    shell.run("kvorum put host old --ttl 1h").await;
    assert_eq!(
        edit(shell, directory, "host", "echo old >").await.stdout,
        "unchanged\n"
    );
    assert_eq!(edit(shell, directory, "host", "echo new >").await.stdout, "OK\n");
    let record = shell.client.get("host").await.unwrap().unwrap();
    assert!(record.value == "new" && record.lease != 0, "{record:?}");
    assert_eq!(std::fs::read_dir(directory).unwrap().count(), 0);

    for editor in [
        r#""$PROGRAM" put host theirs; echo mine >"#,
        r#"echo mine > "$1"; false"#,
    ] {
        let refused = edit(shell, directory, "host", editor).await;
        refused.failed(1, &["nothing was written"]);
        assert_eq!(kept_text(&refused), "mine\n");
        assert_eq!(shell.values("host").await, "theirs");
    }
}

async fn edit_prefers_visual_and_keeps_the_form(shell: &Shell) {
    for saved in [r"b\r\n", r"\357\273\277b\n\n", r"\377\376b\000"] {
        shell.fill(["form"], "a").await;
        let mut command = shell.command("kvorum edit form");
        command
            .env("VISUAL", format!("printf '{saved}' >"))
            .env("EDITOR", "false");
        let ran = Ran::of(command).await;
        assert_eq!(shell.values("form").await, "b", "{saved}: {ran:?}");
    }
}

async fn cp_and_mv_write_all_or_nothing(shell: &Shell) {
    shell.fill(["a/1", "a/2"], "a").await;
    shell.fill(["b/2", "b/3"], "b").await;
    shell.run("kvorum put leased/1 v --ttl 1h").await;
    shell.fill(["large/1"], &"v".repeat(1 << 20)).await;
    shell.fill(["large/2"], &"v".repeat(1 << 20)).await;
    let revision = shell.fill((0..127).map(|n| format!("many/{n}")), "v").await;

    for (arguments, code, words) in [
        ("--prefix a/ b/", 1, "--force"),
        ("--prefix a/ a/old/", 2, "overlap"),
        ("--prefix a/ c", 2, "ends with"),
        ("a/1 a/1 --force", 2, "same key"),
        ("a/1 c/", 2, "whole key"),
        ("a/ c", 3, "--prefix a/"),
        ("--prefix leased/ c/", 1, "has a lease"),
        ("--prefix a/ leased/ --force", 1, "has a lease"),
        ("--prefix many/ c/", 1, "one transaction"),
        ("--prefix large/ c/", 1, "one transaction"),
    ] {
        shell
            .try_run(&format!("kvorum mv {arguments}"))
            .await
            .failed(code, &[words]);
    }

    let copied = shell.json("kvorum cp --prefix a/ b/ --force").await;
    assert_eq!(copied["revision"], revision + 1);
    assert_eq!(shell.values("a/").await, "a a");
    assert_eq!(shell.values("b/").await, "a a b");

    shell.run("kvorum mv many/1 single").await;
    assert_eq!(shell.json("kvorum mv --prefix many/ c/").await["keys"], 126);
    assert_eq!(shell.values("many/").await, "");
}

/// Runs `commands` while a writer appends `w` to random keys by compare-and-swap. Returns the number of appends.
async fn beside_writer(shell: &Shell, keys: &[&str], commands: impl Future<Output = ()>) -> usize {
    let seed = std::env::var("KVORUM_TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut random = fastrand::Rng::with_seed(seed);
    let is_done = Cell::new(false);
    let writer = async {
        let mut appends = 0;
        while !is_done.get() {
            let key = keys[random.usize(..keys.len())];
            let record = shell
                .client
                .get(key.to_owned())
                .await
                .unwrap()
                .unwrap_or_default();
            let append = Txn::new()
                .when(Condition::modified_at(key, record.mod_revision))
                .then(Op::put(key, [&record.value[..], &b"w"[..]].concat()));
            appends += usize::from(shell.client.commit(append).await.unwrap().succeeded);
            // The pauses let some commands through, while others meet a write.
            tokio::time::sleep(Duration::from_millis(random.u64(..60))).await;
        }
        appends
    };
    let commands = async {
        commands.await;
        is_done.set(true);
    };
    tokio::join!(writer, commands).0
}

async fn edit_loses_no_concurrent_update(shell: &Shell, directory: &Path) {
    let mut saved = 0;
    let edits = async {
        for _ in 0..ROUNDS {
            let ran = edit(shell, directory, "shared", "printf e >>").await;
            match ran.code {
                Some(0) => saved += 1,
                _ => assert!(kept_text(&ran).ends_with('e')),
            }
        }
    };
    let appends = beside_writer(shell, &["shared"], edits).await;

    let value = shell.values("shared").await;
    assert_eq!(value.matches('w').count(), appends);
    assert_eq!(value.matches('e').count(), saved);
}

/// The writer changes and creates both sources and targets.
async fn mv_loses_no_concurrent_update(shell: &Shell) {
    let mut appends = 0;
    for round in 0..ROUNDS {
        let target = format!("race/to-{round}/a");
        shell.fill([format!("race/from/{round}")], "m").await;
        let moving = async {
            let ran = shell
                .try_run(&format!("kvorum mv --prefix race/from/ race/to-{round}/"))
                .await;
            if ran.code != Some(0) {
                ran.failed(1, &["nothing was written"]);
            }
        };
        let keys = ["race/from/a", "race/from/b", "race/from/c", target.as_str()];
        appends += beside_writer(shell, &keys, moving).await;
    }

    let all = shell.values("race/").await;
    assert_eq!(all.matches('w').count(), appends);
    assert_eq!(all.matches('m').count(), ROUNDS);
}
