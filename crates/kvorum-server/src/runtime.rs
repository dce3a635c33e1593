//! The errors of [`serve`](crate::serve), and the state that an [`Observer`](crate::Observer) receives.

pub use kvorum_runtime::{Availability, End, ServeError, StartError};
