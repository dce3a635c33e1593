//! The Rust client and its examples against etcd.

#[path = "../processes/rust_client/checks.rs"]
mod checks;
#[path = "../processes/rust_client/examples.rs"]
mod examples;

use crate::reference::Reference;

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn client_keeps_its_promises_with_etcd() {
    let reference = Reference::start(&[]).await;
    checks::all(&reference.client).await;
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn examples_run_with_etcd() {
    let reference = Reference::start(&[]).await;
    examples::all(&reference.client, async {}).await;
}
