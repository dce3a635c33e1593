//! An election: of all running copies, one leads and writes its name to `schedule/owner`. A copy that loses the
//! leadership campaigns again. An error ends the program.
//!
//! `cargo run -p kvorum-client --example election -- ENDPOINTS NAME`

use std::time::Duration;

use kvorum_client::{Client, Error, Op, Txn};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let argument = |at| std::env::args().nth(at).expect("arguments: ENDPOINTS NAME");
    let (client, name) = (Client::connect(argument(1)).await?, argument(2));
    loop {
        let leader = client.lead("scheduler", &name, Duration::from_secs(10)).await?;
        let take_over = Txn::new().then(Op::put("schedule/owner", &name));
        leader.commit(take_over).await?;
        println!("{name} leads");
        leader.lost().await;
        println!("{name} no longer leads");
    }
}
