//! A network address: a host and a port.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use crate::OptionsError;

/// The host that stands for all interfaces, IPv6 and IPv4.
pub const EVERY_INTERFACE: &str = "*";

/// A `host:port`. The host is a name, an IPv4 address, an IPv6 address in brackets, or `*` for all interfaces.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Address {
    /// The host. An IPv6 address is stored without its brackets.
    pub host: String,
    /// The port. For 0, the system chooses a free port.
    pub port: u16,
}

impl Address {
    /// An address from its parts.
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        Address {
            host: host.into(),
            port,
        }
    }

    /// Whether only this machine can reach the address: a loopback address or the name `localhost`.
    pub fn is_loopback(&self) -> bool {
        match self.host.parse::<IpAddr>() {
            Ok(ip) => ip.is_loopback(),
            Err(_) => self.host.eq_ignore_ascii_case("localhost"),
        }
    }

    /// Whether the address stands for all interfaces. A server can listen on such an address, but other machines cannot
    /// use it to connect.
    pub fn is_unspecified(&self) -> bool {
        self.host == EVERY_INTERFACE || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    }

    /// Whether the two addresses have the same port and overlapping hosts, so that only one can be bound. Names are not
    /// resolved, but `localhost` counts as `127.0.0.1`.
    pub fn collides(&self, other: &Address) -> bool {
        let all = self.is_unspecified() || other.is_unspecified();
        let is_local = |a: &Address| a.host.eq_ignore_ascii_case("localhost") || a.host == "127.0.0.1";
        let same = self.host.eq_ignore_ascii_case(&other.host) || (is_local(self) && is_local(other));
        self.port == other.port && self.port != 0 && (all || same)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl FromStr for Address {
    type Err = OptionsError;

    fn from_str(text: &str) -> Result<Self, OptionsError> {
        let malformed = || {
            OptionsError(format!(
                "`{text}` is not an address; write host:port, for example 127.0.0.1:2379"
            ))
        };
        // Accepts URLs, because users copy them from the output of `member list`.
        let bare = ["http://", "https://"]
            .iter()
            .find_map(|scheme| text.strip_prefix(scheme));
        let address = bare.map_or(text, |bare| bare.strip_suffix('/').unwrap_or(bare));
        let (host, port) = address.rsplit_once(':').ok_or_else(malformed)?;
        let port = port.parse().map_err(|_| malformed())?;
        let bare = match host.strip_prefix('[') {
            Some(rest) => {
                let inner = rest.strip_suffix(']').ok_or_else(malformed)?;
                inner.parse::<std::net::Ipv6Addr>().map_err(|_| malformed())?;
                inner
            }
            None => host,
        };
        let bracketed = bare.len() != host.len();
        let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        if bare.is_empty() || (!bracketed && bare != EVERY_INTERFACE && !bare.chars().all(legal)) {
            return Err(malformed());
        }
        Ok(Address::new(bare, port))
    }
}
