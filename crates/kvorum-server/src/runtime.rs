//! The errors of [`serve`](crate::serve), and the state that an [`Observer`](crate::Observer) receives.

pub use kvorum_datadir::StartError;
pub use kvorum_runtime::ending::{End, ServeError};
pub use kvorum_runtime::member::availability::Availability;
