//! How the commands show values that a real API server of Kubernetes stored.

use super::Shell;
use crate::terminal::Terminal;

const KEY: &str = "/registry/secrets/shop/db";
const VERSIONS: [&[u8]; 2] = [
    include_bytes!("../../../../kvorum-commands/testdata/secret-1"),
    include_bytes!("../../../../kvorum-commands/testdata/secret-2"),
];

async fn on_terminal(shell: &Shell, line: &str) -> String {
    let (code, screen) = Terminal::start(shell.command(line)).end().await;
    assert_eq!(code, Some(0), "{line}: {screen}");
    screen
}

pub async fn objects_are_readable_and_only_get_shows_a_secret(shell: &Shell) {
    // The kind comes long after the data, so the start of the value does not show that it is a Secret.
    let data = "hunter".repeat(100);
    let json = format!(r#"{{"apiVersion":"v1","data":{{"a":"{data}"}},"kind":"Secret"}}"#);
    shell.client.put(KEY, VERSIONS[0]).await.unwrap();
    let since = shell.fill(["/registry/secrets/shop/json"], &json).await - 1;
    shell.client.put(KEY, VERSIONS[1]).await.unwrap();

    let changed = "\n    ~ data.password: (hidden)\n";
    let named = "\tSecret shop/db (564B)";
    for (line, expected) in [
        (format!("kvorum history {KEY}"), changed),
        (format!("kvorum diff /registry/ --since {since}"), changed),
        (
            format!("kvorum undo /registry/ --since {since} --dry-run"),
            changed,
        ),
        (format!("kvorum watch {KEY} --since {since} --count 1"), named),
        ("kvorum history --prefix /registry/".to_owned(), named),
        ("kvorum search unter /registry/".to_owned(), "db\t(hidden)"),
    ] {
        let screen = on_terminal(shell, &line).await;
        assert!(
            screen.contains(expected) && !screen.contains("hunter"),
            "{line}: {screen}"
        );
    }
    let piped = shell.run("kvorum history /registry/secrets/shop/json").await;
    assert!(piped.contains("\n      a: (hidden)\n"), "{piped}");

    for options in ["", "--prefix"] {
        let screen = on_terminal(shell, &format!("kvorum get {KEY} {options}")).await;
        assert!(screen.contains("  password: hunter2\n"), "{screen}");
    }
    for (options, end) in [("", "\n"), ("-o raw", "")] {
        let piped = shell
            .command(&format!("kvorum get {KEY} {options}"))
            .output()
            .await;
        assert_eq!(piped.unwrap().stdout, [VERSIONS[1], end.as_bytes()].concat());
    }
}
