//! How a gRPC request reaches its service, and how the response leaves.

mod go_retry;
mod intake;
mod leaderless;
mod messages;
pub mod patience;
pub mod received;
pub mod resuming;
pub mod routes;
pub mod service;
pub mod streamed;
pub mod unary;
