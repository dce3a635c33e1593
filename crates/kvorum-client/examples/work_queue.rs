//! A worker of a queue. A job is a key `queue/jobs/ID` that is written once. Its result is written to `results/ID`,
//! exactly once. If a worker dies, its claim expires and another worker does the job.
//!
//! `cargo run -p kvorum-client --example work_queue -- ENDPOINTS`

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_client::{Client, Condition, Error, Op, Txn};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let endpoints = std::env::args().nth(1).expect("arguments: ENDPOINTS");
    let client = Client::connect(endpoints).await?;
    let lease = client.lease(Duration::from_secs(10)).await?;
    let (mut queue, mut updates) = (BTreeMap::new(), client.follow("queue/"));
    while let Some(update) = updates.next().await {
        update?.apply(&mut queue);
        let free = queue.values().find_map(|job| {
            let id = job.key.strip_prefix(b"queue/jobs/")?;
            let claim = [b"queue/claims/", id].concat();
            (!queue.contains_key(&claim[..])).then_some((job, id, claim))
        });
        let Some((job, id, claim)) = free else { continue };
        let take = Txn::new()
            .when(Condition::unchanged(job))
            .when(Condition::missing(&claim))
            .then(Op::put_leased(&claim, "", &lease));
        // If this fails, the queue has changed, so another update follows.
        let taken = client.commit(take).await?;
        if taken.succeeded {
            let result = job.value.to_ascii_uppercase();
            let finish = Txn::new()
                .when(Condition::created_at(&claim, taken.revision))
                .then(Op::put([b"results/", id].concat(), result))
                .then(Op::delete(&job.key))
                .then(Op::delete(&claim));
            if client.commit(finish).await?.succeeded {
                println!("done {}", id.escape_ascii());
            }
        }
    }
    Ok(())
}
