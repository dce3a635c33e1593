//! How a member that cannot use its files returns to its cluster. The steps depend on how the member is started.

use kvorum_model::shell::word;
use kvorum_options::{Key, MemberOptions, StartMode};

/// What keeps a member from using its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The log is damaged beyond repair. A member that may wait keeps running.
    DamagedLog,
    /// The data is incomplete or must not be used. The member still has its identity, so its peers can report its replacement.
    Data,
    /// The owner of the files is unknown, or they have another history than the cluster. The operator must move them.
    Identity,
}

/// The steps for the operator. None of them deletes data.
pub fn way_back(options: &MemberOptions, loss: Loss) -> String {
    const KEEP: &str = "keep the old files until it serves";
    const AS_EXISTING: &str = "--initial-cluster-state=existing and all members in --initial-cluster";
    let name = word(&options.name);
    let replace = format!("run `kvorum member replace {name}`");
    let asks_peers = options.may_wait() && options.start.initial_cluster.len() > 1;
    let discovers = options.start.mode.discovers();

    let steps = match loss {
        Loss::DamagedLog if discovers => {
            return "let this member wait: it sets its data aside and rejoins once the others have a quorum"
                .to_owned();
        }
        Loss::DamagedLog if asks_peers => {
            return format!("{replace}, after which this member sets its data aside and rejoins");
        }
        _ if discovers => {
            format!("start this member with an empty directory: it rejoins once they have a quorum; {KEEP}")
        }
        Loss::Data if asks_peers => {
            format!("{replace}, then start this member again: it sets its data aside and rejoins")
        }
        Loss::Identity if asks_peers => {
            format!("{replace}, then start this member with an empty directory; {KEEP}")
        }
        Loss::Identity if options.etcd.identity.is_some() => {
            format!("{replace}, then start this member with an empty directory, {AS_EXISTING}; {KEEP}")
        }
        _ if options.etcd.identity.is_some() => format!(
            "{replace}, then start this member with {AS_EXISTING}: it sets its data aside and rejoins"
        ),
        _ if matches!(options.start.mode, StartMode::JoinThrough { token: Some(_), .. }) => {
            format!("{replace}, then start this member with an empty directory and a new join token; {KEEP}")
        }
        _ if options.start.mode.joins_through() || !options.start.listen_before_founding.is_zero() => {
            format!("{replace}, then start this member with an empty directory; {KEEP}")
        }
        _ => format!(
            "{replace}, then start this member with an empty directory and --join, with all members in {}; {KEEP}",
            options.spelling.flag(Key::InitialCluster)
        ),
    };
    format!("if its cluster has other members, {steps}")
}
