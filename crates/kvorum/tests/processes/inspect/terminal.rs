//! Commands on a pseudo-terminal: their questions, and keys that try to control it.

use super::{Shell, suggested};
use crate::terminal::Terminal;

/// The exit code and the screen.
pub async fn run(shell: &Shell, line: &str) -> (Option<i32>, String) {
    Terminal::start(shell.command(line)).end().await
}

pub async fn odd_keys_stay_text_and_can_be_typed(shell: &Shell) {
    let keys: [&[u8]; 5] = [
        b"o/\0",
        b"o/\x1b[2J/\n",
        b"o/../<b> ",
        "o/\u{9b}'$x\\".as_bytes(),
        b"o/\xff",
    ];
    let value = "\x1b]0;title\x07\u{9b}1m\rline";
    let before = shell.fill(["before"], "").await;
    shell.fill(keys, value).await;
    shell.fill(["large"], &"\x1b".repeat(1 << 20)).await;
    let watch = format!("watch --prefix o/ --since {} --count 5", before - 1);
    let (diff, undo) = (
        format!("diff --since {before}"),
        format!("undo '' --since {before} --dry-run"),
    );
    let lines = "get --prefix o/|get --escaped 'o/\\x00'|ls o/|ls -c o/|tree o/|tree o/ --depth 2|export --prefix o/|\
                 history --escaped 'o/\\xff'|history --prefix o/|search title o/|du o/|top --limit 100";
    for line in lines.split('|').chain([watch.as_str(), &diff, &undo]) {
        for format in ["text", "json"] {
            let (code, screen) = run(shell, &format!("kvorum {line} -o {format}")).await;
            assert!(code == Some(0) && !screen.is_empty(), "{line}: {screen}");
            let is_control = |c: char| c.is_control() && c != '\n' && c != '\t';
            assert!(!screen.contains(is_control), "{line} -o {format}: {screen:?}");
        }
    }
    let piped = shell
        .command("kvorum get --prefix o/")
        .output()
        .await
        .unwrap()
        .stdout;
    assert_eq!(
        piped,
        keys.map(|key| [key, b"\t", value.as_bytes(), b"\n"].concat())
            .concat()
    );

    let (_, listed) = run(shell, "kvorum ls o/").await;
    let shown: Vec<&str> = listed.lines().collect();
    assert!(shown.len() == 6 && shown[5].contains("--escaped"), "{listed}");
    for key in &shown[..5] {
        assert_eq!(
            shell.run(&format!("kvorum get --escaped {key} -o raw")).await,
            value
        );
        assert_eq!(shell.run(&format!("kvorum del --escaped {key}")).await, "1\n");
    }
    assert_eq!(shell.run("kvorum ls o/").await, "");
}

pub async fn deleting_a_prefix_asks_and_offers_the_way_back(shell: &Shell) {
    shell.fill((0..12).map(|n| format!("p\0 q/{n}")), "v").await;
    let delete = r"kvorum del --prefix --escaped 'p\x00 q/'";
    let (code, screen) = Terminal::start(shell.command(delete)).answer("").await;
    assert!(
        code == Some(1) && screen.contains(r"Delete 12 keys with the prefix 'p\x00 q/'?"),
        "{screen}"
    );
    assert_eq!(shell.run("kvorum get --prefix p --count").await, "12\n");

    let (code, screen) = Terminal::start(shell.command(delete)).answer("y").await;
    assert!(code == Some(0) && screen.contains("\n12\n"), "{screen}");
    let (_, history) = run(shell, "kvorum history --prefix p").await;
    assert!(history.contains("DELETE\t… and 7 more"), "{history}");
    let (code, _) = Terminal::start(shell.command(suggested(&screen)))
        .answer("no")
        .await;
    assert_eq!((code, shell.run("kvorum ls p").await.as_str()), (Some(1), ""));
    let (code, screen) = Terminal::start(shell.command(suggested(&screen)))
        .answer("yes")
        .await;
    assert!(
        code == Some(0) && screen.contains("Reverted 12 keys."),
        "{screen}"
    );

    for unasked in ["--yes", "> /dev/null", "< /dev/null"] {
        shell.fill(["p\0 q/"], "v").await;
        let (code, screen) = run(shell, &format!("{delete} {unasked}")).await;
        assert_eq!(
            (code, shell.run("kvorum ls p").await.as_str()),
            (Some(0), ""),
            "{screen}"
        );
    }
}

pub async fn undo_keeps_what_changes_during_the_question(shell: &Shell) {
    let good = shell.fill(["m/a", "m/b"], "good").await;
    shell.fill(["m/a", "m/b"], "bad").await;
    let mut terminal = Terminal::start(shell.command(&format!("kvorum undo m/ --since {good} --force")));
    terminal.wait_for("Revert 2 keys?").await;
    shell.fill(["m/b", "m/new"], "later").await;
    let (code, screen) = terminal.answer("y").await;
    assert!(
        code == Some(1) && screen.contains("changed after the plan was made:\n  m/b\n"),
        "{screen}"
    );
    assert_eq!(
        shell.run("kvorum get --prefix m/").await,
        "m/a\tgood\nm/b\tlater\nm/new\tlater\n"
    );
}
