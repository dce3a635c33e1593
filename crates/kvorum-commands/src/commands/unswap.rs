//! `unswap`: gives a data directory that kvorum took over back to etcd.

use std::path::{Path, PathBuf};

use clap::Args;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_lifecycle::{SwapError, Unswap};

use crate::block_on;
use crate::inspect::guard;

/// Roll back an in-place migration: restore etcd's files, without later writes
#[derive(Args, Debug)]
#[command(before_help = example(&["kvorum unswap --data-dir /var/lib/etcd"]))]
pub struct UnswapArgs {
    /// Data directory of the stopped member
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The member's --wal-dir, if it has one
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// The member's store-dir, if it has one
    #[arg(long, value_name = "DIR")]
    store_dir: Option<PathBuf>,
    /// Do not ask. Without this flag and without a terminal, only check
    #[arg(short, long)]
    yes: bool,
}

pub fn run(args: UnswapArgs) -> Result<(), Failure> {
    let dir = &args.data_dir;
    let checked = Unswap::check(dir, args.wal_dir.as_deref(), args.store_dir.as_deref());
    let Some(unswap) = checked.map_err(|error| failure(dir, &error))? else {
        println!("Nothing to undo: {} is a data directory of etcd.", dir.display());
        return Ok(());
    };
    println!(
        "etcd's files are complete; its database is at revision {}. etcd will lack every write since the migration.",
        unswap.revision()
    );
    if !args.yes {
        block_on(confirm())?;
    }
    if let Some(aside) = unswap.run().map_err(|error| failure(dir, &error))? {
        println!("Moved kvorum's data to {}.", aside.display());
    }
    println!(
        "Gave {} back to etcd. Start etcd when this is done on all members.",
        dir.display()
    );
    println!(
        "Revision and term go back. Restart the clients that remember them, such as Kubernetes API servers and Patroni."
    );
    Ok(())
}

async fn confirm() -> Result<(), Failure> {
    match guard::can_ask() && guard::ask("Give the directory back to etcd?").await? {
        true => Ok(()),
        false => Err(Failure::error(
            "nothing was changed; add --yes to roll back the migration",
        )),
    }
}

pub(super) fn failure(dir: &Path, error: &SwapError) -> Failure {
    Failure::error(format!("data directory {}: {error}", dir.display()))
}
