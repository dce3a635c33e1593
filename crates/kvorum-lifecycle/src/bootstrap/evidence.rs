//! What the options contribute to the [decision](kvorum_replica::start) of a start.

use kvorum_options::{MemberOptions, StartMode};
use kvorum_replica::start::{Evidence, Plan, Wish};

/// `ordinal` is the member's position in `--discover`.
pub(super) fn of_options(options: &MemberOptions, ordinal: Option<usize>) -> Evidence {
    let wish = match (&options.start.mode, ordinal) {
        (_, Some(own)) => Wish::Discover(own),
        (StartMode::Join, _) => Wish::Join,
        (StartMode::JoinThrough { .. }, _) => Wish::JoinThrough,
        _ if options.standby.is_on() => Wish::Standby,
        (StartMode::Bootstrap, _) => Wish::Found,
        (StartMode::Wait | StartMode::Discover(_), _) => Wish::None,
    };
    Evidence {
        wish,
        may_wait: options.may_wait(),
        is_standby: options.standby.is_on(),
        listens_before_founding: !options.start.listen_before_founding.is_zero(),
        lacks_names: !options.start.unnamed_founders.is_empty(),
        has_other_initial_members: options.start.initial_cluster.len() + options.start.unnamed_founders.len()
            > 1,
        shares_peer_port: options.shares_peer_port(),
        has_store_elsewhere: options.storage.store_dir.is_some(),
        ..Evidence::default()
    }
}

/// `has_founded_file` says whether the file in `--founded-file` exists.
pub(super) fn plan(options: &MemberOptions, wish: Wish, has_founded_file: bool) -> Plan {
    Plan {
        wish,
        may_wait: options.may_wait(),
        is_alone: match options.roster() {
            Ok(Some(roster)) => roster.size == 1,
            _ => options.initial_members().len() == 1,
        },
        has_initial_data: options.formation.has_initial_data(),
        has_founded_file,
    }
}
