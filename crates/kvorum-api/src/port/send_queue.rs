//! What the kernel holds for a TCP connection, and whether the other side responds.
//!
//! Linux tells that through `sock_diag(7)`, as it does for `ss`. The socket option `TCP_INFO` would need unsafe code.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// The two ends of a TCP connection.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux is asked"))]
pub(crate) struct Ends {
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
}

/// The sending side of a connection at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SendQueue {
    /// The kernel's memory for the data that is unsent or unacknowledged.
    pub(crate) bytes: usize,
    /// The time since data last left. It grows while the other side has no room.
    pub(crate) since_data: Duration,
    /// The time since the other side last acknowledged anything, which it also does for a probe while it has no room.
    pub(crate) since_acknowledgement: Duration,
    /// The retransmissions or probes in a row that got no response.
    pub(crate) unanswered: u8,
}

impl SendQueue {
    /// Asks the kernel, without waiting. Fails with `NotFound` if the connection has ended.
    #[cfg(target_os = "linux")]
    pub(crate) fn of(ends: Ends) -> io::Result<SendQueue> {
        linux::ask(ends)
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn of(_: Ends) -> io::Result<SendQueue> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// The numbers and offsets are those of `linux/netlink.h`, `linux/inet_diag.h` and `linux/tcp.h`.
#[cfg(target_os = "linux")]
mod linux {
    use std::cell::Cell;
    use std::os::fd::OwnedFd;

    use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

    use super::*;

    const NLMSG_ERROR: u16 = 2;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const IPPROTO_TCP: u8 = 6;
    const INET_DIAG_INFO: u16 = 2;
    const INET_DIAG_SKMEMINFO: u16 = 7;

    /// The sizes of `nlmsghdr`, `inet_diag_req_v2` and `inet_diag_msg`.
    const HEADER_BYTES: usize = 16;
    const REQUEST_BYTES: usize = 56;
    const MESSAGE_BYTES: usize = 72;

    /// Offsets in `tcp_info`.
    const RETRANSMITS: usize = 2;
    const PROBES: usize = 3;
    const LAST_DATA_SENT: usize = 44;
    const LAST_ACK_RECV: usize = 56;
    /// The offset of `SK_MEMINFO_WMEM_QUEUED`.
    const WMEM_QUEUED: usize = 20;

    thread_local! {
        static KERNEL: Cell<Option<OwnedFd>> = const { Cell::new(None) };
    }

    pub(super) fn ask(ends: Ends) -> io::Result<SendQueue> {
        let kernel = match KERNEL.take() {
            Some(kernel) => kernel,
            None => net::socket_with(
                AddressFamily::NETLINK,
                SocketType::DGRAM,
                SocketFlags::CLOEXEC,
                Some(netlink::SOCK_DIAG),
            )?,
        };
        // The kernel has queued its reply when `send` returns.
        net::send(&kernel, &request(ends), SendFlags::empty())?;
        let mut reply = [0; 1024];
        let (length, _) = net::recv(&kernel, &mut reply[..], RecvFlags::DONTWAIT)?;
        KERNEL.set(Some(kernel));

        let reply = &reply[..length];
        if field(reply, 4).map(u16::from_ne_bytes) == Some(NLMSG_ERROR) {
            let code = field(reply, HEADER_BYTES).map_or(0, i32::from_ne_bytes);
            return Err(io::Error::from_raw_os_error(-code));
        }
        // What remains of a closed connection has no such attributes.
        queue_in(reply).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn request(Ends { local, remote }: Ends) -> Vec<u8> {
        let (family, interface) = match remote {
            SocketAddr::V4(_) => (AddressFamily::INET, 0),
            SocketAddr::V6(remote) => (AddressFamily::INET6, remote.scope_id()),
        };
        let octets = |address| match address {
            SocketAddr::V4(address) => (u128::from(address.ip().to_bits()) << 96).to_be_bytes(),
            SocketAddr::V6(address) => address.ip().octets(),
        };
        let attributes: u8 = (1 << (INET_DIAG_INFO - 1)) | (1 << (INET_DIAG_SKMEMINFO - 1));
        let (sequence_and_sender, any_state, any_cookie) = ([0; 8], [0xff; 4], [0xff; 8]);
        let fields: [&[u8]; _] = [
            &((HEADER_BYTES + REQUEST_BYTES) as u32).to_ne_bytes(),
            &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
            &NLM_F_REQUEST.to_ne_bytes(),
            &sequence_and_sender,
            &[family.as_raw() as u8, IPPROTO_TCP, attributes, 0],
            &any_state,
            &local.port().to_be_bytes(),
            &remote.port().to_be_bytes(),
            &octets(local),
            &octets(remote),
            &interface.to_ne_bytes(),
            &any_cookie,
        ];
        fields.concat()
    }

    fn queue_in(reply: &[u8]) -> Option<SendQueue> {
        let info = attribute(reply, INET_DIAG_INFO)?;
        let memory = attribute(reply, INET_DIAG_SKMEMINFO)?;
        let time = |at| field(info, at).map(|ms| Duration::from_millis(u32::from_ne_bytes(ms).into()));
        let (since_data, since_acknowledgement) = (time(LAST_DATA_SENT)?, time(LAST_ACK_RECV)?);
        // A receiver without memory responds to a retransmission, and drops it. The kernel counts that too.
        let retransmissions = match since_data < since_acknowledgement {
            true => info[RETRANSMITS],
            false => 0,
        };
        Some(SendQueue {
            bytes: u32::from_ne_bytes(field(memory, WMEM_QUEUED)?) as usize,
            since_data,
            since_acknowledgement,
            unanswered: retransmissions.max(info[PROBES]),
        })
    }

    /// Each attribute has its length, its type and its content, and is padded to four bytes.
    fn attribute(reply: &[u8], wanted: u16) -> Option<&[u8]> {
        let mut rest = reply.get(HEADER_BYTES + MESSAGE_BYTES..)?;
        loop {
            let length = usize::from(u16::from_ne_bytes(field(rest, 0)?));
            let content = rest.get(4..length)?;
            if u16::from_ne_bytes(field(rest, 2)?) == wanted {
                return Some(content);
            }
            rest = rest.get(length.next_multiple_of(4)..)?;
        }
    }

    fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
        bytes.get(at..)?.first_chunk().copied()
    }
}

#[cfg(all(test, target_os = "linux"))]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::Write;
    use std::net::TcpStream;

    use super::*;
    use crate::port::sockets::bind;

    #[test]
    fn the_kernel_reports_what_a_client_has_not_read() {
        for (listening, host) in [
            ("127.0.0.1:0", "127.0.0.1"),
            ("[::]:0", "127.0.0.1"),
            ("[::1]:0", "::1"),
        ] {
            let Ok(listener) = bind(&[listening.parse().unwrap()]) else {
                assert_ne!(listening, "127.0.0.1:0", "only IPv6 may be missing");
                continue;
            };
            let _client = TcpStream::connect((host, listener.local_addr().unwrap().port())).unwrap();
            let (mut server, remote) = listener.accept().unwrap();
            let local = server.local_addr().unwrap();
            let queue = || SendQueue::of(Ends { local, remote }).unwrap();
            assert_eq!(queue().bytes, 0, "{listening}");

            server.set_nonblocking(true).unwrap();
            let written: usize = std::iter::from_fn(|| server.write(&[0; 1 << 16]).ok()).sum();
            let queue = queue();
            assert!((1..2 * written).contains(&queue.bytes), "{listening}: {queue:?}");
            assert!(queue.since_data.max(queue.since_acknowledgement) < Duration::from_secs(60));
        }
    }
}
