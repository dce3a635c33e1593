//! A member lives with few file descriptors, whatever its clients take.

use kvorum_client::Client;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::timeout;

use crate::cluster::{Member, PATIENCE, turn};
use crate::program::{Ran, clean, run};

/// The command, with this limit of open files.
fn with_open_files(command: &Command, limit: u32) -> Command {
    let command = command.as_std();
    let mut limited = Command::new("sh");
    limited
        .arg("-c")
        .arg(format!("ulimit -n {limit} && exec \"$0\" \"$@\""))
        .arg(command.get_program())
        .args(command.get_args())
        .kill_on_drop(true);
    clean(&mut limited);
    limited
}

/// A connection that makes one request and stays open.
async fn idle(address: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n";
    stream.write_all(request).await.unwrap();
    stream
}

/// Writes ten times.
async fn write(client: &Client, round: usize) {
    for n in 0..10 {
        let put = client.put(format!("{round}/{n}"), vec![b'x'; 64 * 1024]);
        timeout(PATIENCE, put).await.expect("it is answered").unwrap();
    }
}

/// The store found no descriptor for its next file, and the member ended.
#[tokio::test]
async fn idle_connections_leave_descriptors_to_the_log_and_the_store() {
    let _turn = turn().await;
    let dir = TempDir::new().unwrap();
    // Small files: the log and the store open new ones all the time.
    let settings = ["--memtable-bytes", "1MiB", "--log-bytes-max", "2MiB"];
    let mut member = Member::new("n1", dir.path(), &settings);
    member.start_as(with_open_files(&member.command(&[]), 256));
    member.wait_for_status().await;
    let client = member.client();
    write(&client, 0).await;
    let mut connections = Vec::new();
    for _ in 0..333 {
        connections.push(idle(&member.client).await);
    }
    for round in 1..10 {
        write(&client, round).await;
    }
    // The places of idle connections are for new clients.
    for round in 10..20 {
        write(&member.client(), round).await;
    }
    assert!(member.is_running());
    member.terminate();
    assert!(member.end(PATIENCE).await.success());
}

/// Whoever reached the peer port could keep all clients out.
#[tokio::test]
async fn idle_connections_to_the_peer_port_leave_room_for_clients() {
    let _turn = turn().await;
    let dir = TempDir::new().unwrap();
    let mut member = Member::new("n1", dir.path(), &[]);
    member.start_as(with_open_files(&member.command(&[]), 256));
    member.wait_for_status().await;
    let mut connections = Vec::new();
    for _ in 0..200 {
        connections.push(TcpStream::connect(&member.peer).await.unwrap());
    }
    let mut clients = Vec::new();
    for _ in 0..50 {
        let mut client = idle(&member.client).await;
        let mut answer = [0; 12];
        let read = timeout(PATIENCE, client.read_exact(&mut answer)).await.unwrap();
        assert!(
            read.is_ok() && &answer == b"HTTP/1.1 200",
            "after {}",
            clients.len()
        );
        clients.push(client);
    }
}

#[tokio::test]
async fn member_names_the_descriptors_that_it_needs_and_works_with_them() {
    let _turn = turn().await;
    let dir = TempDir::new().unwrap();
    let mut member = Member::new("n1", dir.path(), &["--memtable-bytes", "1MiB"]);
    let refused = Ran::of(with_open_files(&member.command(&[]), 32)).await;
    refused.failed(1, &["the limit of open files is 32", "ulimit -n"]);
    let (_, rest) = refused.stderr.split_once("needs at least ").unwrap();
    let needed: u32 = rest.split(',').next().unwrap().parse().unwrap();
    let refused = Ran::of(with_open_files(&member.command(&[]), needed - 1)).await;
    refused.failed(1, &[&format!("needs at least {needed}")]);
    assert!(!member.data_dir.exists());

    member.start_as(with_open_files(&member.command(&[]), needed));
    member.wait_for_status().await;
    let client = member.client();
    for round in 0..20 {
        write(&client, round % 3).await;
    }
    run(&["defrag", "--endpoints", &member.client]).await;
}
