//! Why a socket cannot be opened, and what to do about it.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use kvorum_options::Address;

/// A listening socket cannot be opened. Only the caller knows which setting has its address.
#[derive(Debug)]
pub enum BindError {
    /// The host name cannot be resolved.
    Unresolved(Address, io::Error),
    /// The port cannot be bound.
    Tcp(Address, io::Error),
    /// The Unix socket cannot be created.
    Unix(PathBuf, io::Error),
}

impl BindError {
    /// The address; `None` for a Unix socket.
    pub fn address(&self) -> Option<&Address> {
        match self {
            BindError::Unresolved(address, _) | BindError::Tcp(address, _) => Some(address),
            BindError::Unix(..) => None,
        }
    }

    /// One line with the cause and the remedy. The address is from the setting `name`, which `flag` changes.
    pub fn explain(&self, name: &str, flag: &str) -> String {
        match self {
            BindError::Unresolved(address, error) => {
                format!("{name} {address}: the host name cannot be resolved ({error}); write an IP address")
            }
            BindError::Tcp(address, error) => match error.kind() {
                ErrorKind::AddrInUse => format!(
                    "{name} {address} is in use by another process; stop it, or choose another port with {flag}"
                ),
                ErrorKind::AddrNotAvailable => {
                    format!("{name} {address} is not an address of this machine; choose another with {flag}")
                }
                ErrorKind::PermissionDenied => format!(
                    "{name} {address} cannot be opened: permission denied; choose a port above 1023 with {flag}"
                ),
                _ => format!("{name} {address} cannot be opened: {error}"),
            },
            BindError::Unix(path, error) => format!(
                "{name} unix://{} cannot be opened: {error}; choose a path shorter than 100 bytes, in a directory that \
                 this user can write to",
                path.display()
            ),
        }
    }
}
