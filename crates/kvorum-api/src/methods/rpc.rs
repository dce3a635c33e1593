//! The number of a method's row in [`METHODS`]. The compiler looks it up, so counting a call needs no search.

use super::{METHODS, Shape};

/// The [`Rpc`] of `"Service/Method"`, without the package. A method that has no row does not compile.
#[macro_export]
macro_rules! rpc {
    ($name:expr) => {
        const { $crate::methods::rpc::Rpc::named($name) }
    };
}

/// A gRPC method, as the metrics know it. See [`rpc!`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rpc(u8);

/// The labels of a method's metrics.
pub(crate) struct RpcLabels {
    pub(crate) service: &'static str,
    pub(crate) method: &'static str,
    pub(crate) kind: &'static str,
}

impl Rpc {
    pub(crate) const COUNT: usize = METHODS.len();

    /// See [`rpc!`].
    pub const fn named(name: &str) -> Rpc {
        assert!(Rpc::COUNT <= u8::MAX as usize);
        let mut index = 0;
        while index < METHODS.len() {
            let row = &METHODS[index];
            if let Some([service @ .., b'/']) = strip_suffix(name.as_bytes(), row.name.as_bytes())
                && let Some([.., b'.']) = strip_suffix(row.service.as_bytes(), service)
            {
                return Rpc(index as u8);
            }
            index += 1;
        }
        panic!("the method has no row in kvorum-api/src/methods.rs")
    }

    /// Less than [`Self::COUNT`].
    pub(crate) fn index(self) -> usize {
        usize::from(self.0)
    }

    /// In the order of [`Self::index`].
    pub(crate) fn all_labels() -> impl Iterator<Item = RpcLabels> {
        METHODS.iter().map(|row| RpcLabels {
            service: row.service,
            method: row.name,
            kind: match row.shape {
                Shape::Unary => "unary",
                Shape::ServerStream => "server_stream",
                Shape::Bidirectional => "bidi_stream",
            },
        })
    }
}

/// That of the standard library is not `const`.
const fn strip_suffix<'a>(text: &'a [u8], suffix: &[u8]) -> Option<&'a [u8]> {
    match (text, suffix) {
        (_, []) => Some(text),
        ([text @ .., last], [suffix @ .., wanted]) if *last == *wanted => strip_suffix(text, suffix),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_is_found_without_its_package() {
        for (index, row) in METHODS.iter().enumerate() {
            let name = row.full_name();
            assert_eq!(
                name.rsplit('.').next().map(|name| Rpc::named(name).index()),
                Some(index),
                "{name}"
            );
        }
    }
}
