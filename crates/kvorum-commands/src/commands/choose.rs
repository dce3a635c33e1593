//! `choose`: names the member whose etcd data the cluster takes over.

use std::path::PathBuf;

use clap::Args;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_lifecycle::choose_founder;

use super::unswap::failure;

/// Choose whose etcd data the cluster takes over, if no majority agrees
#[derive(Args, Debug)]
#[command(before_help = example(&["kvorum choose --data-dir /var/lib/etcd"]))]
pub struct ChooseArgs {
    /// Data directory of the waiting member whose data all members get
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

pub fn run(args: ChooseArgs) -> Result<(), Failure> {
    let dir = &args.data_dir;
    choose_founder(dir).map_err(|error| failure(dir, &error))?;
    println!(
        "Chose the data in {}. The member's log shows when the cluster has taken it over.",
        dir.display()
    );
    println!(
        "The revision may go back. After the takeover, restart the clients that watch or cache keys, such as Kubernetes API servers and Patroni."
    );
    Ok(())
}
