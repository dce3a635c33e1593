//! `apply` agrees with git about the files of a work tree.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use fastrand::Rng;
use serde_json::Value;
use tempfile::TempDir;

use super::Shell;
use crate::program::Ran;

const FOLDERS: [&str; 6] = ["", "app/", "app/db/", "app/local/", "local/", "b c/"];
const NAMES: [&str; 9] = [
    "port",
    "a.key",
    "b.key",
    ".env",
    "{a,b}",
    "*.key",
    ":!x",
    "键",
    "two\nlines",
];
const RULES: [&str; 14] = [
    "*.key",
    "!a.key",
    "/port",
    "local/",
    "!local/",
    "db/*",
    "**/db/port",
    ".*v",
    "{a,b}",
    "bin\\",
    "[[:alpha:]].key",
    "[",
    "键 ",
    "shared",
];
const SUBMODULE: &str = "app/shared";
/// Keeps the configuration of this machine and this user from git.
const ISOLATION: [(&str, &str); 3] = [
    ("GIT_CONFIG_NOSYSTEM", "1"),
    ("HOME", "/nonexistent"),
    ("XDG_CONFIG_HOME", "/nonexistent"),
];

type Paths = BTreeSet<String>;

#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn apply_agrees_with_git() {
    // This is the oldest version with `sparse-checkout set --no-cone`.
    if git_version().is_none_or(|version| version < (2, 35)) {
        return kvorum_testkit::skip("it needs git 2.35 or newer");
    }
    let shell = Shell::start(&[]).await;
    tracked_files_are_applied_and_no_configured_program_runs(&shell).await;
    rules_hold_however_they_were_saved(&shell).await;
    ignored_folder_is_applied_if_it_is_named(&shell).await;
    any_key_can_be_pruned(&shell).await;
    unmerged_files_are_refused(&shell).await;
    files_that_lack_their_filter_are_refused(&shell).await;
    only_text_is_trimmed(&shell).await;
    for seed in 0..kvorum_testkit::scaled(16) {
        random_checkout_gives_the_files_that_git_lists(&shell, seed).await;
    }
}

#[tokio::test]
async fn apply_reads_the_rules_itself_if_git_is_missing_or_refuses() {
    let shell = Shell::start(&[]).await;
    let folder = TempDir::new().unwrap();
    let top = folder.path();
    write(top, ".git", "gitdir: missing");
    write(top, ".gitignore", "bin\\\n*.key\n");
    for path in [".gitmodules", "a.key", "port"] {
        write(top, path, "");
    }
    fs::create_dir(top.join("shared")).unwrap();
    shell.fill(["a/b.key", "a/old", "a/shared/port"], "v").await;

    for search_path in [std::env::var_os("PATH").unwrap(), "/nonexistent".into()] {
        let mut command =
            crate::program::command(["apply", "--prefix=a/", "--prune", "--check", "-o", "json"]);
        command
            .arg(top)
            .env("KVORUM_ENDPOINTS", shell.endpoint())
            .env("PATH", search_path);
        let plan = Plan::read(Ran::of(command).await, "a/");
        assert_eq!([plan.written, plan.pruned], [paths(["port"]), paths(["old"])]);
        for part in ["cannot ask git", "unmerged"] {
            assert!(plan.notices.contains(part), "{}", plan.notices);
        }
    }
}

fn git_version() -> Option<(u32, u32)> {
    let printed = String::from_utf8(Command::new("git").arg("--version").output().ok()?.stdout).ok()?;
    let mut numbers = printed.strip_prefix("git version ")?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Runs git with the words of `line`. Returns the items that it prints with `-z`.
fn git(folder: &Path, line: &str) -> Paths {
    let mut command = Command::new("git");
    command
        .env_clear()
        .envs(ISOLATION)
        .env("PATH", std::env::var_os("PATH").unwrap());
    for setting in [
        "user.name=a",
        "user.email=a@example.com",
        "protocol.file.allow=always",
        "init.templateDir=",
        "maintenance.auto=false",
    ] {
        command.args(["-c", setting]);
    }
    let ran = command
        .args(line.split(' '))
        .current_dir(folder)
        .output()
        .unwrap();
    assert!(ran.status.success(), "git {line}: {ran:?}");
    paths(str::from_utf8(&ran.stdout).unwrap().split_terminator('\0'))
}

fn paths<'a>(all: impl IntoIterator<Item = &'a str>) -> Paths {
    all.into_iter().map(str::to_owned).collect()
}

fn write(folder: &Path, path: &str, content: impl AsRef<[u8]>) {
    let file = folder.join(path);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, content).unwrap();
}

/// A repository with untracked files.
fn repository(rules: impl AsRef<[u8]>, files: &[&str]) -> TempDir {
    let folder = TempDir::new().unwrap();
    git(folder.path(), "init");
    write(folder.path(), ".gitignore", rules);
    for path in files {
        write(folder.path(), path, "");
    }
    folder
}

/// What `apply --prune` would do.
#[derive(Default)]
struct Plan {
    written: Paths,
    marked: Paths,
    pruned: Paths,
    notices: String,
}

impl Plan {
    async fn of(shell: &Shell, folder: &Path, prefix: &str) -> Plan {
        let line = format!(
            "kvorum apply '{}' --prefix {prefix} --prune --check -o json",
            folder.display()
        );
        let mut command = shell.command(&line);
        // A hook of another repository has these variables.
        command
            .envs(ISOLATION)
            .env("GIT_DIR", ".")
            .env("GIT_INDEX_FILE", "other");
        Plan::read(Ran::of(command).await, prefix)
    }

    fn read(ran: Ran, prefix: &str) -> Plan {
        let printed: Value = serde_json::from_str(&ran.stdout).unwrap_or_else(|_| panic!("{ran:?}"));
        let mut plan = Plan {
            notices: ran.stderr,
            ..Plan::default()
        };
        for difference in printed["differences"].as_array().unwrap() {
            let path = difference["key"].as_str().unwrap()[prefix.len()..].to_owned();
            if difference["matches_ignore_rule"] == true {
                plan.marked.insert(path.clone());
            }
            match difference["after"] {
                Value::Null => plan.pruned.insert(path),
                _ => plan.written.insert(path),
            };
        }
        plan
    }
}

async fn tracked_files_are_applied_and_no_configured_program_runs(shell: &Shell) {
    let folder = repository("*.env", &["a.env", "b.env", "a~", "b~"]);
    let top = folder.path();
    git(top, "add --force a.env a~");
    write(top, ".gitattributes", "* filter=mark");
    for setting in ["core.fsmonitor", "filter.mark.clean", "pager.ls-files"] {
        git(top, &format!("config {setting} :>ran;false"));
    }

    let plan = Plan::of(shell, top, "tracked/").await;
    assert_eq!(
        [plan.written, plan.marked],
        [paths(["a.env", "a~"]), paths(["a.env"])]
    );
    assert!(!top.join("ran").exists());
    git(top, "ls-files");
    assert!(top.join("ran").exists(), "plain git runs the monitor");
}

async fn apply(shell: &Shell, folder: &Path, options: &str) -> Ran {
    let mut command = shell.command(&format!("kvorum apply '{}' {options}", folder.display()));
    command.envs(ISOLATION);
    Ran::of(command).await
}

async fn unmerged_files_are_refused(shell: &Shell) {
    let folder = repository("", &["app/host"]);
    let top = folder.path();
    for port in ["80\n", "81\n"] {
        write(top, "app/port", port);
        git(top, "add .");
        git(top, "commit --message port");
    }
    write(top, "app/port", "8082\n");
    git(top, "checkout --merge HEAD~");
    let app = top.join("app");
    std::os::unix::fs::symlink("port", app.join("alias")).unwrap();

    for options in ["--prefix merge/", "--prefix merge/ --dry-run"] {
        apply(shell, &app, options)
            .await
            .failed(1, &["`merge/alias` (and 1 other key)", "unmerged"]);
    }
    assert!(Plan::of(shell, &app, "merge/").await.notices.contains("unmerged"));
    assert!(shell.client.get_prefix("merge/").await.unwrap().is_empty());
    apply(shell, &app, "--prefix merge/ --allow-placeholders").await;
    assert!(shell.run("kvorum get merge/port").await.starts_with("<<<<<<<"));
}

async fn files_that_lack_their_filter_are_refused(shell: &Shell) {
    let folder = repository("", &["app/large", "app/sealed"]);
    let top = folder.path();
    write(top, ".gitattributes", "large filter=lfs\nsealed filter=vault\n");
    git(top, "add .");
    let run = async || apply(shell, &top.join("app"), "--prefix filter/").await;
    run().await.failed(1, &["`filter/sealed`: git's filter `vault`"]);
    git(top, "config filter.vault.smudge cat");
    assert_eq!(run().await.code, Some(0));

    fs::remove_dir_all(top.join(".git")).unwrap();
    for (content, filter) in [
        ("version https://git-lfs.github.com/spec/v1\n", "`lfs`"),
        ("\0GITCRYPT\0x", "`git-crypt`"),
    ] {
        write(top, "app/large", content);
        run().await.failed(1, &[filter]);
    }
}

async fn only_text_is_trimmed(shell: &Shell) {
    let folder = repository("", &[]);
    for (content, stored) in [("\u{feff}80\r\n", "80"), ("a\nb\n", "a\nb\n"), ("\0\n", "\0\n")] {
        write(folder.path(), "file", content);
        for options in ["--prefix trim/ --trim", "--prefix trim/ --trim --check"] {
            assert_eq!(apply(shell, folder.path(), options).await.code, Some(0));
        }
        assert_eq!(shell.run("kvorum get trim/file -o raw").await, stored);
    }
    write(folder.path(), "file", b"\xff\xfe8\0\n\0");
    let utf16 = apply(shell, folder.path(), "--prefix trim/ --trim").await;
    assert!(utf16.stderr.contains("adds a byte order mark"), "{utf16:?}");
}

async fn rules_hold_however_they_were_saved(shell: &Shell) {
    let windows = "\u{feff}secret\r\nother\r\n\r\n";
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for rules in [
        windows.as_bytes(),
        &utf16,
        b"secret\rother\r",
        b"# B\xfcro\nsecret",
    ] {
        let folder = repository(rules, &["port", "secret"]);
        assert_eq!(
            Plan::of(shell, folder.path(), "saved/").await.written,
            paths(["port"])
        );
    }
}

async fn ignored_folder_is_applied_if_it_is_named(shell: &Shell) {
    let folder = repository("build/\n*.key", &["build/app/port", "build/app/a.key"]);
    let plan = Plan::of(shell, &folder.path().join("build/app"), "built/").await;
    assert_eq!(plan.written, paths(["port"]));
}

async fn any_key_can_be_pruned(shell: &Shell) {
    let folder = repository("local/", &["port"]);
    std::os::unix::fs::symlink("port", folder.path().join("link")).unwrap();
    let odd = ["", "/", "../../a", "a//b", "a\0b", ":(bad)", "link/a", "port/a"];
    for prefix in ["odd/", "odd/local/"] {
        shell.fill(odd.map(|path| format!("{prefix}{path}")), "v").await;
    }
    assert_eq!(Plan::of(shell, folder.path(), "odd/").await.pruned, paths(odd));
}

fn random_paths(random: &mut Rng) -> Paths {
    (0..12)
        .map(|_| [random.choice(FOLDERS).unwrap(), random.choice(NAMES).unwrap()].concat())
        .collect()
}

fn random_rules(random: &mut Rng) -> String {
    let rules: Vec<&str> = (0..random.usize(..4))
        .map(|_| random.choice(RULES).unwrap())
        .collect();
    rules.join(random.choice(["\n", "\r\n"]).unwrap())
}

fn commit_random_files(top: &Path, random: &mut Rng) {
    for path in random_paths(random) {
        write(top, &path, "");
    }
    for folder in FOLDERS {
        write(top, &format!("{folder}.gitignore"), random_rules(random));
    }
    // `--prune` refuses a folder without files.
    write(top, "app/always", "");
    git(top, "init");
    git(top, "add --force .");
    git(top, "commit --message files");
}

/// Makes a clone or a linked work tree, with or without its submodule. The lowest bits of the seed choose the kind.
fn check_out(home: &Path, seed: u64, random: &mut Rng) -> PathBuf {
    let [common, origin, top] = ["common", "origin", "checkout"].map(|name| home.join(name));
    commit_random_files(&common, random);
    commit_random_files(&origin, random);
    git(&origin, &format!("submodule add --force ../common {SUBMODULE}"));
    git(&origin, "commit --message submodule");

    if seed & 1 == 0 {
        git(home, "clone origin checkout");
        write(&top, ".git/info/exclude", random_rules(random));
    } else {
        git(&origin, "worktree add ../checkout");
        write(&origin, ".git/info/exclude", random_rules(random));
    }
    if seed & 2 != 0 {
        git(&top, "submodule update --init");
    }
    let sparse = [
        "disable",
        "set --cone app/db",
        "set --cone --sparse-index app/db",
        "set --no-cone /app/always /app/db/",
    ];
    git(
        &top,
        &format!("sparse-checkout {}", sparse[(seed as usize >> 2) % 4]),
    );
    top
}

async fn random_checkout_gives_the_files_that_git_lists(shell: &Shell, seed: u64) {
    let mut random = Rng::with_seed(seed);
    let home = TempDir::new().unwrap();
    let top = check_out(home.path(), seed, &mut random);
    let has_submodule = top.join(SUBMODULE).join(".git").exists();
    let in_submodule = |paths: Paths| paths.into_iter().map(|path| format!("{SUBMODULE}/{path}"));
    let listed = |options: &str| {
        let line = format!("ls-files -z --exclude-standard {options}");
        let mut all = git(&top, &line);
        if has_submodule {
            all.extend(in_submodule(git(&top.join(SUBMODULE), &line)));
        }
        all
    };
    let can_exist = |path: &&String| has_submodule || !path.starts_with(SUBMODULE);

    // Every path has a key. Some get an untracked file, and some tracked files are lost.
    let mut keys = listed("--cached");
    keys.extend(random_paths(&mut random));
    keys.extend(random_paths(&mut random));
    keys.extend(in_submodule(random_paths(&mut random)));
    keys.retain(|path| path != SUBMODULE && !path.contains(".git"));
    for path in keys.iter().filter(can_exist).filter(|path| *path != "app/always") {
        match random.u8(..6) {
            0 | 1 => write(&top, path, ""),
            2 if top.join(path).exists() => fs::remove_file(top.join(path)).unwrap(),
            _ => {}
        }
    }
    shell
        .fill(keys.iter().map(|path| format!("{seed}/{path}")), "old")
        .await;

    let folder = random.choice(["", "app/"]).unwrap();
    let in_folder = |all: Paths| paths(all.iter().filter_map(|path| path.strip_prefix(folder)));
    let plan = Plan::of(shell, &top.join(folder), &format!("{seed}/{folder}")).await;
    let (present, absent): (Paths, Paths) = keys.into_iter().partition(|path| top.join(path).exists());
    assert_eq!(
        plan.written,
        in_folder(&present & &listed("--cached --others")),
        "seed {seed}"
    );

    // A key is pruned if git would list its file as a new one.
    for path in absent.iter().filter(can_exist) {
        write(&top, path, "");
    }
    assert_eq!(
        plan.pruned,
        in_folder(&absent & &listed("--others")),
        "seed {seed}"
    );
}
