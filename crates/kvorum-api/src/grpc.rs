//! How a gRPC request reaches its service, and how the response leaves.

pub mod methods;
