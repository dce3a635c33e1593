//! The types that `put` and `get` accept as keys and values.

use bytes::Bytes;

/// A key or value for [`Client::put`](crate::Client::put) and [`Client::get`](crate::Client::get).
///
/// | argument | |
/// |---|---|
/// | `String`, `Vec<u8>`, `Bytes`, a literal, anything else that is `Into<Bytes>` | moved |
/// | `&String`, `&Vec<u8>`, `&Bytes`, `&[u8; N]` | copied |
/// | a `&str` or `&[u8]` that is not `'static` | copied; write `&` before it |
///
/// ```no_run
/// # use kvorum_client::{Client, Error};
/// async fn save(client: &Client, key: &str, value: &[u8]) -> Result<(), Error> {
///     client.put(&key, &value).await?;
///     Ok(())
/// }
/// ```
///
/// Without that `&`, the compiler reports that borrowed data escapes: it selects `Into<Bytes>` regardless of lifetimes.
/// One signature cannot accept both such a reference and a caller's generic `impl Into<Bytes>`. Functions that take
/// `impl AsRef<[u8]>` do not need the `&`.
///
/// The compiler infers `How`. It only keeps the two groups of implementations apart.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a key or value",
    note = "pass a string or bytes, for example with `to_string()`"
)]
pub trait IntoBytes<How> {
    /// The bytes of `this`.
    // No method, so that it cannot clash with the methods of other traits in a program that imports `*`.
    fn convert(this: Self) -> Bytes;
}

#[derive(Debug)]
#[non_exhaustive]
pub struct Moved;

#[derive(Debug)]
#[non_exhaustive]
pub struct Copied;

impl<T: Into<Bytes>> IntoBytes<Moved> for T {
    fn convert(this: T) -> Bytes {
        this.into()
    }
}

// A list, not all references to `AsRef<[u8]>`: a program's type that is also `Into<Bytes>` would be ambiguous.
macro_rules! copied_from {
    ($($borrowed:ty),*) => {$(
        impl IntoBytes<Copied> for &$borrowed {
            fn convert(this: Self) -> Bytes {
                copied(this)
            }
        }
    )*};
}
copied_from!(String, Vec<u8>, Bytes, &str, &[u8], &String, &Vec<u8>);

impl<const N: usize> IntoBytes<Copied> for &[u8; N] {
    fn convert(this: Self) -> Bytes {
        copied(this)
    }
}

pub(crate) fn copied(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}
