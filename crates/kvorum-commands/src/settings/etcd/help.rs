//! The texts of `--help`, `--version` and usage errors.

use super::flags::{FLAGS, Flag, GATES, Group, Support};

/// The usage text, as etcd prints it.
pub const USAGE: &str = "Usage:

  etcd [flags]
    Start an etcd server.

  etcd --version
    Show the version of etcd.

  etcd -h | --help
    Show the help information about etcd.

  etcd --config-file
    Path to the server configuration file. Note that if a configuration file is provided, other command line flags and environment variables will be ignored.
";

/// The output of `--version`. The first line has etcd's format; kvorum's version and the platform follow.
pub fn version() -> String {
    format!(
        "etcd Version: {}\nkvorum Version: {}\nOS/Arch: {}/{}\n",
        kvorum_options::etcd::ETCD_VERSION,
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS,
        std::env::consts::ARCH
    )
}

/// The help text of all flags, by group.
pub fn flags() -> String {
    let mut text = String::new();
    for (group, title) in Group::ALL {
        text.push_str(&format!("\n{title}:\n"));
        for flag in FLAGS.iter().filter(|flag| flag.group == group) {
            if let Some(what) = described(flag) {
                text.push_str(&format!("  --{} '{}'\n    {what}\n", flag.name, flag.default));
            }
        }
    }
    text
}

/// The description of a flag; `None` for internal flags.
fn described(flag: &Flag) -> Option<String> {
    let help = flag.help;
    Some(match flag.support {
        Support::Effect if flag.name == "feature-gates" => {
            let names: Vec<String> = GATES
                .iter()
                .map(|(name, default, _)| format!("{name}={default}"))
                .collect();
            format!("{help} Known gates, with their defaults: {}.", names.join(", "))
        }
        Support::Effect => help.to_owned(),
        Support::Ours if help.is_empty() => return None,
        Support::Ours => help.to_owned(),
        Support::Ignored(why) => format!("{help} No effect in kvorum: {why}."),
        Support::Refused(instead) => format!("{help} Not yet supported ({instead})."),
        Support::Renamed(name) => format!("Deprecated. Use '--{name}' instead."),
        Support::Gate(gate) => format!("Deprecated. Use '--feature-gates={gate}=...' instead."),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_names_every_group_and_every_flag() {
        let help = flags();
        for (_, title) in Group::ALL {
            assert!(help.contains(&format!("\n{title}:\n")), "{title}");
        }
        for flag in FLAGS.iter().filter(|flag| flag.name != "until-stdin-closes") {
            assert!(help.contains(&format!("  --{} '", flag.name)), "{}", flag.name);
        }
        assert!(version().starts_with("etcd Version: 3."));
    }
}
