//! Completion in real shells: a test types a line with a Tab, and looks at the arguments that the line then has.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use tokio::process::Command;

use crate::cluster::{Cluster, PATIENCE};
use crate::program::{Ran, binary, clean, command, eventually, free_port, run};
use crate::terminal::Terminal;

/// Keys that a shell would split, expand or run. Each is the only one in its folder `odd/N/`.
const ODD: [&str; 9] = [
    "a b",
    "$(touch ran)",
    "`touch ran`;touch ran",
    "it's",
    "say \"hi\"",
    "a!b!! $HOME\\n",
    "*?[a]{b,c}~#&|<>(d)'",
    "host:2379=a@b",
    "Zoë 名前",
];

/// An interactive shell with the completion, in a directory of its own.
struct Shell {
    terminal: Terminal,
    home: PathBuf,
}

fn is_installed(program: &str) -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|dir| dir.join(program).exists())
}

impl Shell {
    fn start(program: &[&str], setup: &str, home: &Path, endpoint: &str) -> Shell {
        // With the last two, fish does not start to read all manual pages.
        for dir in [
            "bin",
            "some dir",
            ".local/share/fish/generated_completions",
            ".cache/fish/generated_completions",
        ] {
            fs::create_dir_all(home.join(dir)).unwrap();
        }
        fs::write(home.join("some file"), "").unwrap();
        symlink(binary(), home.join("bin/kvorum")).unwrap();
        let record = home.join("bin/record");
        fs::write(
            &record,
            "#!/bin/sh\nprintf '%s\\0' \"$@\" >part && mv part recorded\n",
        )
        .unwrap();
        fs::set_permissions(&record, fs::Permissions::from_mode(0o755)).unwrap();
        let mut command = Command::new("setsid");
        command
            .arg("--ctty")
            .args(program)
            .current_dir(home)
            .kill_on_drop(true);
        let path = format!("{}/bin:{}", home.display(), std::env::var("PATH").unwrap());
        command.env_clear().env("HOME", home).env("PATH", path);
        command.env("LC_ALL", "C.UTF-8").env("MEMBER", endpoint);
        // Only the options on the line lead to the member.
        command.env("KVORUM_ENDPOINTS", format!("127.0.0.1:{}", free_port()));
        let mut terminal = Terminal::start(command);
        terminal.type_in(&format!("{setup}\n"));
        Shell {
            terminal,
            home: home.to_owned(),
        }
    }

    /// Types `kvorum` and `keys`. The arguments must then end with `expected`.
    async fn check(&mut self, keys: &str, expected: &[&str]) {
        // Ctrl-A goes to the start of the line.
        self.terminal.type_in(&format!("kvorum {keys}\x01record \n"));
        let file = self.home.join("recorded");
        let recorded = eventually(keys, PATIENCE, async || {
            self.terminal.read();
            fs::read_to_string(&file).ok()
        })
        .await;
        fs::remove_file(file).unwrap();
        let words: Vec<&str> = recorded.split_terminator('\0').collect();
        assert!(words.ends_with(expected), "{keys:?} gave {words:?}");
        assert!(!self.home.join("ran").exists(), "{keys:?} ran a key");
    }
}

async fn check_shell(program: &[&str], setup: &str) {
    if let Some(missing) = [program[0], "setsid"]
        .into_iter()
        .find(|name| !is_installed(name))
    {
        return kvorum_testkit::skip(&format!("{missing} is not installed"));
    }
    let cluster = Cluster::start(1, &[]).await;
    let (home, member) = (cluster.dir.path().join("home"), &cluster.members[0]);
    let odd = ODD.iter().enumerate().map(|(n, key)| format!("odd/{n}/{key}"));
    let others = [
        "app/db/host",
        "app/db/port",
        "app/name",
        "control/a\x1b[2J\n",
        "--yes",
        "~root",
        "a folder/key",
    ];
    let client = member.client();
    for key in odd.chain(others.map(String::from)) {
        client.put(key, "").await.unwrap();
    }
    let mut add = command(["context", "add", "staging", "--endpoints", &member.client]);
    add.env("XDG_CONFIG_HOME", home.join(".config"));
    assert_eq!(Ran::of(add).await.code, Some(0));

    let mut shell = Shell::start(program, setup, &home, &member.client);
    commands_flags_and_files_are_completed(&mut shell).await;
    keys_and_members_come_from_the_cluster_of_the_line(&mut shell, &member.name).await;
    odd_keys_stay_text(&mut shell).await;
    // fish 3 hides the rest of the line from its completions.
    if program[0] != "fish" {
        options_after_the_cursor_count(&mut shell).await;
    }
}

// A `Z` after the Tab shows whether the shell has ended the word.
async fn commands_flags_and_files_are_completed(shell: &mut Shell) {
    shell.check("mem\trepl\tZ", &["member", "replace", "Z"]).await;
    shell.check("serve --listen-pe\tZ", &["--listen-peer", "Z"]).await;
    shell.check("serve --log-format j\t", &["json"]).await;
    shell.check("get k --output=j\t", &["--output=json"]).await;
    shell.check("context use st\t", &["staging"]).await;
    shell.check("import some\\ f\t", &["some file"]).await;
    shell
        .check("status --cacert=some\\ f\t", &["--cacert=some file"])
        .await;
    shell.check("serve --data-dir so\tZ", &["some dir/Z"]).await;
}

/// Options that reach the member. A busy machine may need more than the default time.
const OPTIONS: &str = "--timeout 5 --endpoints $MEMBER";

async fn keys_and_members_come_from_the_cluster_of_the_line(shell: &mut Shell, name: &str) {
    shell.check(&format!("get {OPTIONS} ap\tZ"), &["app/Z"]).await;
    shell
        .check(&format!("{OPTIONS} del ap\td\th\tZ"), &["app/db/host", "Z"])
        .await;
    shell
        .check("ls --timeout 5 --context=staging app/n\t", &["app/name"])
        .await;
    shell.check(&format!("member remove {OPTIONS} \t"), &[name]).await;
    shell.check(&format!("put {OPTIONS} key ap\t"), &["ap"]).await;
    let nobody = format!("get --endpoints 127.0.0.1:{} --timeout 50ms so\t", free_port());
    shell.check(&nobody, &["so"]).await;
    assert!(
        !shell.terminal.read().contains("error"),
        "{}",
        shell.terminal.read()
    );
}

async fn options_after_the_cursor_count(shell: &mut Shell) {
    // Ctrl-B goes back by one character.
    let later = " --timeout=5 --context=staging";
    let keys = format!("ls ap{later}{}\t", "\x02".repeat(later.len()));
    shell
        .check(&keys, &["app/", "--timeout=5", "--context=staging"])
        .await;
}

async fn odd_keys_stay_text(shell: &mut Shell) {
    for (n, key) in ODD.iter().enumerate() {
        for quote in ["", "'", "\""] {
            let keys = format!("get {OPTIONS} {quote}odd/{n}/\t");
            shell.check(&keys, &[&format!("odd/{n}/{key}")]).await;
        }
    }
    shell
        .check(
            &format!("get {OPTIONS} odd/7/host:2379=\t"),
            &["odd/7/host:2379=a@b"],
        )
        .await;
    shell
        .check(&format!("get {OPTIONS} a\\ \t\t"), &["a folder/key"])
        .await;
    shell
        .check(&format!("get {OPTIONS} 'a \t\t"), &["a folder/key"])
        .await;
    shell.check(&format!("get {OPTIONS} \\~\t"), &["~root"]).await;
    shell
        .check(&format!("get {OPTIONS} -- -\t"), &["--", "--yes"])
        .await;
    shell
        .check(&format!("get {OPTIONS} control/\t"), &["control/"])
        .await;
    shell
        .check(
            &format!("get {OPTIONS} --escaped control/\t"),
            &[r"control/a\x1b[2J\x0a"],
        )
        .await;
}

#[tokio::test]
async fn bash_completes() {
    check_shell(&["bash", "--norc"], "eval \"$(kvorum completion bash)\"").await;
}

#[tokio::test]
async fn zsh_completes() {
    let setup = "bindkey -e; autoload compinit; compinit -u -D; eval \"$(kvorum completion zsh)\"";
    check_shell(&["zsh", "--no-rcs"], setup).await;
}

#[tokio::test]
async fn fish_completes() {
    check_shell(&["fish"], "kvorum completion fish | source").await;
}

/// The candidates for a line, as zsh gets them.
pub async fn candidates(line: &str, prepare: impl FnOnce(&mut Command)) -> Vec<String> {
    let mut command = Command::new(binary());
    clean(&mut command);
    command
        .args(["completion", "zsh", "--before", line])
        .kill_on_drop(true);
    prepare(&mut command);
    let ran = Ran::of(command).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    ran.stdout.lines().skip(1).map(str::to_owned).collect()
}

#[tokio::test]
async fn candidates_are_bounded_and_never_come_from_a_guessed_cluster() {
    let cluster = Cluster::start(1, &[]).await;
    let (file, endpoint) = (cluster.dir.path().join("keys"), &cluster.members[0].client);
    let keys = (0..2500)
        .map(|n| format!("many/key{n:05}"))
        .chain(["many/kin", "--yes"].map(String::from));
    let lines = keys.map(|key| format!("{{\"key\":\"{key}\",\"value\":\"\"}}\n"));
    fs::write(&file, lines.collect::<String>()).unwrap();
    run(&["import", file.to_str().unwrap(), "--endpoints", endpoint]).await;
    let ask = async |words: &str| {
        let line = format!("kvorum get --timeout 5 {words}");
        candidates(&line, |command| _ = command.env("KVORUM_ENDPOINTS", endpoint)).await
    };

    // The first thousand alone would make the shell insert `key00`.
    let many = ask("many/").await;
    assert_eq!(many.len(), 1002);
    assert_eq!(many[999..], ["many/key00999", "many/key01000", "many/kin"]);
    assert_eq!(ask("").await, ["many/"]);
    assert_eq!(ask("--limit $(echo 1) m").await, ["many/"]);
    for unknown in [
        "--endpoints $UNSET m",
        "--endpoints=$(cat file) m",
        "--context nowhere m",
        "--user asks m",
    ] {
        assert_eq!(ask(unknown).await, [""; 0], "{unknown}");
    }

    // This socket accepts connections and never answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let line = format!("kvorum get --endpoints {} m", silent.local_addr().unwrap());
    assert_eq!(candidates(&line, |_| ()).await, [""; 0]);
}
