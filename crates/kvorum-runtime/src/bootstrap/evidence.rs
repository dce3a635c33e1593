//! What the options contribute to the [decision](kvorum_node::start) of a start.

use kvorum_node::start::{Evidence, Plan, Wish};
use kvorum_options::MemberOptions;

/// `ordinal` is the member's position in `--discover`.
pub(super) fn of_options(options: &MemberOptions, ordinal: Option<usize>) -> Evidence {
    let wish = if let Some(own) = ordinal {
        Wish::Discover(own)
    } else if options.join {
        Wish::Join
    } else if !options.join_through.is_empty() {
        Wish::JoinThrough
    } else if options.standby.is_on() {
        Wish::Standby
    } else if options.bootstrap {
        Wish::Found
    } else {
        Wish::None
    };
    Evidence {
        wish,
        may_wait: options.may_wait(),
        is_standby: options.standby.is_on(),
        listens_before_founding: !options.listen_before_founding.is_zero(),
        lacks_names: !options.unnamed_founders.is_empty(),
        has_other_initial_members: options.initial_cluster.len() + options.unnamed_founders.len() > 1,
        shares_peer_port: options.shares_peer_port(),
        has_store_elsewhere: options.store_dir.is_some(),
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
