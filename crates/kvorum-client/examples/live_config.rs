//! Configuration with live reload: prints all keys below `config/` at the start and after each change.
//!
//! `cargo run -p kvorum-client --example live_config -- ENDPOINTS`

use std::collections::BTreeMap;

use kvorum_client::{Client, Error};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let endpoints = std::env::args().nth(1).expect("arguments: ENDPOINTS");
    let client = Client::connect(endpoints).await?;
    let mut config = BTreeMap::new();
    let mut updates = client.follow("config/");
    while let Some(update) = updates.next().await {
        // The keys of one transaction change together.
        update?.apply(&mut config);
        let values: BTreeMap<_, _> = config.iter().map(|(key, record)| (key, &record.value)).collect();
        println!("{values:?}");
    }
    Ok(())
}
