//! A lock with fencing: holds the lock `reporter`, and writes each line of its input to the key `report`. Pause it for
//! ten seconds (Ctrl-Z, then `fg`), and its next write fails.
//!
//! `cargo run -p kvorum-client --example fenced_lock -- ENDPOINTS`

use std::time::Duration;

use kvorum_client::{Client, Op, Txn};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::args().nth(1).expect("arguments: ENDPOINTS");
    let client = Client::connect(endpoints).await?;
    let lock = client.acquire("reporter", Duration::from_secs(10)).await?;
    println!("holding");
    // This blocks the main thread. The other threads of the runtime renew the lease.
    for line in std::io::stdin().lines() {
        let line = line?;
        lock.commit(Txn::new().then(Op::put("report", &line))).await?;
        println!("wrote {line}");
    }
    Ok(lock.release().await?)
}
