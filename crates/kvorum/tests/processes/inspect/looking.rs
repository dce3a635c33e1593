//! `ls --children`, `tree --depth`, `du`, `search`, `top`, `history`, `diff` and `--at`.

use std::process::Stdio;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};

use super::undo::interrupt;
use super::{Shell, squeezed, suggested};
use crate::cluster::PATIENCE;
use crate::program::eventually;

pub async fn folders_have_counts(shell: &Shell) {
    let first = shell
        .fill(["f/a", "f/a/1", "f/a/b/2", "f/a/b/3", "f/z"], "abc")
        .await;
    assert_eq!(
        squeezed(&shell.run("kvorum ls --children f/").await),
        "KEYS VALUE NAME\n- 3B f/a\n3 - f/a/\n- 3B f/z\n"
    );
    assert_eq!(
        shell.run("kvorum ls -c f/ -o raw --limit 2 --serializable").await,
        "f/a\0f/a/\0"
    );
    let tree = "f/  5 keys\n  a\n  a/  3 keys\n    1\n    b/  2 keys\n  z\n";
    assert_eq!(shell.run("kvorum tree f/ --depth 2").await, tree);

    // More children than one page has.
    shell.fill((0..1100).map(|n| format!("f/many/{n:04}")), "").await;
    let listed = shell.json("kvorum tree f/ --depth 2").await;
    assert_eq!(
        (&listed["keys"], &listed["children"][3]["name"]),
        (&json!(1105), &json!("z"))
    );
    let many = listed["children"][2]["children"].as_array().unwrap();
    assert_eq!((many.len(), &many[1099]["name"]), (1100, &json!("1099")));

    assert_eq!(
        shell.run(&format!("kvorum tree f/ --depth 2 --at {first}")).await,
        tree
    );
    assert_eq!(
        shell
            .run(&format!("kvorum ls f/ --at {first}"))
            .await
            .lines()
            .count(),
        5
    );
    assert!(
        !shell
            .run(&format!("kvorum tree f/ --at {first}"))
            .await
            .contains("many")
    );
}

pub async fn du_counts_live_keys_and_history(shell: &Shell) {
    shell
        .fill(["d/x/a/1", "d/x/a/2", "d/x/b/1"], &"v".repeat(93))
        .await;
    shell.fill(["d/x/a/1"], &"v".repeat(193)).await;
    let usage = shell.json("kvorum du d/").await;
    let largest =
        json!({"path": "d/x/a/", "is_folder": true, "keys": 2, "live_bytes": 300, "history_bytes": 100});
    assert_eq!(usage["children"][0], largest);
    assert_eq!(
        squeezed(&shell.run("kvorum du d/ --limit 1").await),
        "KEYS LIVE HISTORY SHARE PREFIX\n2 300B 100B 80% d/x/a/\n1 100B 0B 20% (others)\n3 400B 100B 100% (total)\n\n\
         LIVE LARGEST KEYS\n200B d/x/a/1\n"
    );
}

pub async fn a_search_goes_on_at_its_revision(shell: &Shell) {
    shell.fill(["s/1", "s/2", "s/3"], "a Needle\nhere").await;
    shell.fill(["s/needle"], "hay").await;
    assert_eq!(shell.run("kvorum search needle s/").await, "s/needle\n");
    assert_eq!(shell.run("kvorum search needle s/ --values").await, "");
    assert_eq!(
        shell.json("kvorum search NEEDLE s/ -i --keys").await["matches"][0]["key"],
        "s/needle"
    );

    let first = shell.try_run("kvorum search needle s/ -i --limit 2").await;
    assert_eq!(first.stdout, "s/1\ta Needle\\x0ahere\ns/2\ta Needle\\x0ahere\n");
    shell.run("kvorum del s/3").await;
    assert_eq!(
        shell.run(suggested(&first.stderr)).await,
        "s/3\ta Needle\\x0ahere\ns/needle\n"
    );
    shell.try_run("kvorum search ''").await.failed(2, &["1 to 1024"]);
}

pub async fn an_interrupted_search_goes_on(shell: &Shell) {
    let keys: Vec<String> = (0..3500).map(|n| format!("i/{n:0200}")).collect();
    shell.fill(&keys, "").await;
    let mut command = shell.command("kvorum search i/ i/");
    let mut search = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The first page does not fit the pipe, so the search cannot end before the signal.
    let (mut stdout, mut found) = (BufReader::new(search.stdout.take().unwrap()), String::new());
    stdout.read_line(&mut found).await.unwrap();
    interrupt(&search);
    stdout.read_to_string(&mut found).await.unwrap();
    let ended = search.wait_with_output().await.unwrap();
    assert_eq!(ended.status.code(), Some(1));
    found += &shell
        .run(suggested(&String::from_utf8_lossy(&ended.stderr)))
        .await;
    assert!(found.lines().eq(&keys), "each key is found once");
}

pub async fn top_names_the_busiest_key(shell: &Shell) {
    shell.fill(["t/large"], &"v".repeat(1 << 20)).await;
    for _ in 0..10 {
        shell.client.get("t/large").await.unwrap();
    }
    for _ in 0..200 {
        shell.client.get("t/hot").await.unwrap();
    }
    for (order, key) in [("calls", "t/hot"), ("bytes", "t/large")] {
        eventually("the key is the busiest", PATIENCE, async || {
            let top = shell.json(&format!("kvorum top --by {order}")).await;
            (top["keys"][0]["name"] == key).then_some(())
        })
        .await;
    }
    let mut command = shell.command("kvorum top --watch --interval 100ms --limit 1");
    let mut watch = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    for _ in 0..2 {
        let mut frame = String::new();
        while !frame.contains("CONNECTION") {
            frame += &lines.next_line().await.unwrap().unwrap();
        }
        assert!(frame.contains("t/hot") && frame.contains("127.0.0.1"), "{frame}");
    }
}

/// Compacts the history.
pub async fn revisions_have_times(shell: &Shell) {
    let first = shell.fill(["h/a", "h/b"], "1").await;
    let history = async |line: &str| -> Vec<Value> {
        let text = shell.run(&format!("kvorum history {line} -o json")).await;
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    };
    // A time in whole seconds must lie between the two changes.
    let written_ms = history("--prefix h/").await[0]["time_ms"].as_u64().unwrap();
    let between_ms = (written_ms / 1000 + 1) * 1000;
    eventually("the member's clock has passed that time", PATIENCE, async || {
        let revision = shell.fill(["clock"], "").await;
        let now = history(&format!("clock --times --since {}", revision - 1)).await;
        (now[0]["time_ms"].as_u64().unwrap() > between_ms).then_some(())
    })
    .await;
    let second = shell.fill(["h/a", "h/c"], "2").await;
    shell.run("kvorum del h/b").await;

    let utc = kvorum_cli::moment::format_time(between_ms);
    let seconds = (between_ms / 1000 + 5 * 3600 + 1800) % 86_400;
    let local = format!("{}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
    for at in [&first.to_string(), &utc, &local] {
        assert_eq!(
            shell.run(&format!("kvorum get h/a --at {at}")).await,
            "1\n",
            "{at}"
        );
    }
    assert_eq!(shell.run("kvorum get h/a --at '0 seconds ago'").await, "2\n");
    let early = shell.try_run("kvorum ls --at 1h").await;
    assert_eq!((early.code, early.stdout.as_str()), (Some(0), ""));
    assert!(early.stderr.contains("before the first write"), "{early:?}");
    assert_eq!(
        shell.try_run(&format!("kvorum ls h/ --at {utc}")).await.stderr,
        ""
    );
    assert!(
        shell
            .run(&format!("kvorum export --prefix h/ --at {utc}"))
            .await
            .contains("h/b")
    );
    assert_eq!(
        shell.run(&format!("kvorum diff h/ --since {utc}")).await,
        "~ h/a\t1 -> 2\n- h/b\t1\n+ h/c\t2\n"
    );
    let diff = shell
        .json(&format!("kvorum diff h/ --since {first} --until {second}"))
        .await;
    assert_eq!(
        (&diff["deleted"], &diff["differences"][0]["before"]["value"]),
        (&json!(0), &json!("1"))
    );

    assert_eq!(
        shell.run("kvorum history h/a").await,
        format!("{first}\tPUT\t1\n{second}\tPUT\t2\n")
    );
    let timed = shell.run("kvorum history h/a --times").await;
    let time = timed.lines().last().unwrap().split('\t').nth(1).unwrap();
    assert!(time.ends_with("+05:30"), "{timed}");
    assert_eq!(
        shell
            .run(&format!(
                "kvorum history --prefix h/ --since {utc} --until {second}"
            ))
            .await,
        format!("{second}\t{time}\tPUT\th/a\t2\n{second}\t{time}\tPUT\th/c\t2\n")
    );

    let refused = async |line: &str| shell.try_run(&format!("kvorum {line}")).await;
    refused("get h/a --at 2999-01-01T00:00:00Z")
        .await
        .failed(1, &["in the future"]);
    refused("diff --since 999999")
        .await
        .failed(1, &["--since", "the newest is"]);
    refused("get h/a --at soon").await.failed(2, &["10 minutes ago"]);
    refused(&format!("diff --since {second} --until {first}"))
        .await
        .failed(2, &["swap"]);
    shell.client.compact(second, false).await.unwrap();
    for line in [
        "get h/a --at 1h",
        "diff h/ --since 2",
        "undo h/ --since '1 day ago' --yes",
    ] {
        refused(line).await.failed(1, &[&second.to_string()]);
    }
}
