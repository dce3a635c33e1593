//! The socket between kvorum and a keeper. Each side learns of the other's death from the end of the stream.
//!
//! The socket is the keeper's standard input, so the job's input travels through it, attached to the first byte. Each
//! further message is a line of JSON.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use rustix::process::RawPid;
use rustix::stdio::{dup2_stdin, stdin};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};

use super::lease::Deadlines;
use super::{Program, Rules};

/// A message to the keeper.
#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    /// A job under a lock has deadlines.
    Start(Program, Rules, Option<Deadlines>),
    /// The lease was renewed.
    Postpone(Deadlines),
    /// kvorum has sent SIGTERM to the job, which needs no second one.
    Terminated,
    /// Exit, and leave the remaining processes alone.
    Release,
}

/// A message from the keeper.
#[derive(Serialize, Deserialize)]
pub(super) enum Report {
    Started(RawPid),
    NotStarted(String),
    /// The lease was not renewed in time, so the keeper stops the job.
    LeaseEnding,
    FirstExited {
        wait_status: i32,
    },
    /// The keeper has no children left, and exits.
    Finished,
}

pub(super) struct Link(Lines<BufReader<tokio::net::UnixStream>>);

impl Link {
    /// Returns kvorum's end, and the standard input for the keeper.
    pub(super) fn create() -> io::Result<(Link, OwnedFd)> {
        let (ours, theirs) = UnixStream::pair()?;
        let input = [stdin()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut attachment = SendAncillaryBuffer::new(&mut space);
        attachment.push(SendAncillaryMessage::ScmRights(&input));
        sendmsg(&ours, &[IoSlice::new(&[0])], &mut attachment, SendFlags::empty())?;
        Ok((Link::new(ours)?, theirs.into()))
    }

    /// Takes the keeper's end from standard input, and puts kvorum's standard input in its place.
    pub(super) fn accept() -> io::Result<Link> {
        let socket = UnixStream::from(stdin().try_clone_to_owned()?);
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut attachment = RecvAncillaryBuffer::new(&mut space);
        recvmsg(
            &socket,
            &mut [IoSliceMut::new(&mut [0])],
            &mut attachment,
            RecvFlags::empty(),
        )?;
        let input = attachment.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next(),
            _ => None,
        });
        dup2_stdin(input.ok_or(io::ErrorKind::InvalidData)?)?;
        Link::new(socket)
    }

    fn new(socket: UnixStream) -> io::Result<Link> {
        socket.set_nonblocking(true)?;
        Ok(Link(
            BufReader::new(tokio::net::UnixStream::from_std(socket)?).lines(),
        ))
    }

    pub(super) async fn send(&mut self, message: impl Serialize) {
        let mut line = serde_json::to_vec(&message).expect("messages have no maps");
        line.push(b'\n');
        // Ignore the error: `receive` reports that the other side has exited.
        let _ = self.0.get_mut().write_all(&line).await;
    }

    /// Returns `None` once the other side has exited. Dropping the future loses nothing.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        let line = self.0.next_line().await.ok()??;
        serde_json::from_str(&line).ok()
    }
}
