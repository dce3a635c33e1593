//! Measures the time that the kernel and the disk need for a lone put on three members of one machine.
//!
//! `cargo bench -p kvorum-wal --bench put_floor -- DIRECTORY`
//!
//! The model sends single bytes over TCP and syncs one page on each member. It has no HTTP/2, no Raft and no store. Each
//! member has a thread per connection and one for its log; the leader also has an applier.

// A measurement needs the clock and threads.
#![allow(clippy::disallowed_methods)]

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::Instant;

const PUTS: usize = 3000;
const PAGE: [u8; 4096] = [1; 4096];

fn connection() -> io::Result<[TcpStream; 2]> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let ends = [TcpStream::connect(listener.local_addr()?)?, listener.accept()?.0];
    ends.iter().try_for_each(|end| end.set_nodelay(true))?;
    Ok(ends)
}

/// Starts a thread that runs `work` for each message. A message is the number of a member.
fn stage(mut work: impl FnMut(usize) -> io::Result<()> + Send + 'static) -> Sender<usize> {
    let (sender, receiver) = channel();
    thread::spawn(move || {
        if let Err(error) = receiver.into_iter().try_for_each(&mut work) {
            eprintln!("{error}");
            std::process::exit(1);
        }
    });
    sender
}

/// Starts a thread that sends `member` to `next` for each byte from `stream`.
fn forward(mut stream: TcpStream, member: usize, next: Sender<usize>) {
    thread::spawn(move || while stream.read_exact(&mut [0]).is_ok() && next.send(member).is_ok() {});
}

/// Starts a log writer. Its file is written beforehand, so that a sync allocates no blocks.
fn log(directory: &Path, next: Sender<usize>) -> io::Result<Sender<usize>> {
    let path = directory.join("put-floor");
    let mut file = File::create_new(&path)?;
    std::fs::remove_file(path)?;
    (0..PUTS).try_for_each(|_| file.write_all(&PAGE))?;
    file.sync_all()?;
    file.rewind()?;
    Ok(stage(move |member| {
        file.write_all(&PAGE)?;
        file.sync_data()?;
        next.send(member).map_err(io::Error::other)
    }))
}

fn writer(stream: &TcpStream) -> io::Result<Sender<usize>> {
    let mut stream = stream.try_clone()?;
    Ok(stage(move |_| stream.write_all(&[0])))
}

fn main() -> io::Result<()> {
    let directory = PathBuf::from(
        std::env::args_os()
            .filter(|argument| argument != "--bench")
            .nth(1)
            .unwrap_or(".".into()),
    );
    let [mut client, port] = connection()?;
    let reply = writer(&port)?;
    let applier = stage(move |member| reply.send(member).map_err(io::Error::other));
    let (mut synced, mut committed) = ([0; 3], 0);
    let quorum = stage(move |member| {
        synced[member] += 1;
        if synced[0].min(synced[1].max(synced[2])) > committed {
            committed += 1;
            applier.send(0).map_err(io::Error::other)?;
        }
        Ok(())
    });
    let mut peers = Vec::new();
    for member in 1..3 {
        let [leader, follower] = connection()?;
        let log = log(&directory, writer(&follower)?)?;
        forward(follower, member, log);
        forward(leader.try_clone()?, member, quorum.clone());
        peers.push(leader);
    }
    let own_log = log(&directory, quorum)?;
    let replica = stage(move |member| {
        own_log.send(member).map_err(io::Error::other)?;
        peers.iter_mut().try_for_each(|peer| peer.write_all(&[0]))
    });
    forward(port, 0, replica);
    let mut times = Vec::new();
    for _ in 0..PUTS {
        let started = Instant::now();
        client.write_all(&[0])?;
        client.read_exact(&mut [0])?;
        times.push(started.elapsed());
    }
    times.sort();
    println!("median of {PUTS} puts: {} µs", times[PUTS / 2].as_micros());
    Ok(())
}
