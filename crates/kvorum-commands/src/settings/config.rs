//! The configuration of `kvorum serve`. Sources, in ascending order of precedence:
//!
//! 1. kvorum's defaults, then the defaults of a replaced system ([`crate::settings::start`] lists these systems);
//! 2. the TOML file;
//! 3. the environment variables of a replaced system, then `KVORUM_*`;
//! 4. the flags of a replaced system, then kvorum's own flags.
//!
//! Every effective value is stored with its origin.
//!
//! [`settings::TABLE`] lists all settings. The setting `data-dir`, for example, has the flag `--data-dir`, the TOML key
//! `data-dir` and the variable `KVORUM_DATA_DIR`. An unknown flag or key is an error. An unknown `KVORUM_*` variable
//! causes only a warning, because another program may have set it.

pub mod auth_token;
mod data_dir;
pub(crate) mod env;
mod file;
pub mod installed;
pub mod memory;
mod settings;
mod start_mode;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;

use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches};
use data_dir::has_member;
use kvorum_cli::failure::Failure;
use kvorum_cli::text;
use kvorum_options::{Alias, Key, MemberOptions, Spelling};
use settings::{COMMON, GROUPS, Kind, TABLE};
pub use settings::{LogFormat, LogOptions, LogOutput};
use start_mode::StartSettings;

pub use crate::settings::assignment::{Assignment, Flags, Origin};
use crate::settings::start::{self, StoreFlags, Variables};

/// All settings of `kvorum serve`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServeSettings {
    /// The options that are passed to the server: addresses, directories, timeouts and so on.
    pub serve: MemberOptions,
    /// Destinations, format and level of the log.
    pub log: LogOptions,
    /// Keep all data in a temporary directory that is deleted at exit.
    pub in_memory: bool,
    /// The settings from which [`ServeSettings::choose_start_mode`] derives the mode in `serve`.
    pub(crate) start: StartSettings,
}

impl ServeSettings {
    /// Combines the settings in `start`.
    ///
    /// # Errors
    /// They contradict each other.
    pub(crate) fn choose_start_mode(&mut self) -> Result<(), String> {
        self.serve.start.mode = self.start.mode(&self.serve.spelling)?;
        Ok(())
    }

    /// Whether the member joins no cluster, and has no data yet.
    fn may_found(&self) -> bool {
        let dir = &self.serve.data_dir;
        // An earlier systemd unit kept the data in a subdirectory.
        let mut below = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let has_data = !self.in_memory && (has_member(dir) || below.any(|entry| has_member(&entry.path())));
        !has_data && !self.start.join && self.start.join_through.is_empty()
    }
}

/// The sources of the configuration, besides the defaults.
#[derive(Clone, Copy, Debug)]
pub struct Sources<'a> {
    /// The TOML file, if one is given.
    pub file: Option<&'a Path>,
    /// Variables from the environment and from a `.env` file. The environment takes precedence.
    pub variables: &'a Variables,
    /// kvorum's own flags.
    pub flags: &'a Flags,
    /// The flags of raft-kv-store.
    pub store_flags: &'a StoreFlags,
    /// The program name, if kvorum was started as `raft-kv` or `raft-kv-store`.
    pub started_as: Option<&'a str>,
}

/// The merged configuration.
#[derive(Debug)]
pub struct Configuration {
    /// The effective values. They are valid, both individually and in combination.
    pub settings: ServeSettings,
    /// Warnings, one line each.
    pub warnings: Vec<String>,
    /// Messages to log at startup, one line each.
    pub notes: Vec<String>,
    pub(crate) origins: Origins,
}

/// Where each setting has its value from.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origins {
    by_key: BTreeMap<&'static str, Origin>,
}

impl Origins {
    /// Whether the user has set this setting.
    pub(crate) fn is_given(&self, key: &str) -> bool {
        self.by_key.contains_key(key)
    }

    /// The flag or variable of a replaced system that has set `key`, such as raft-kv-store's `--port` for `listen-peer`.
    fn alias(&self, key: Key) -> Option<Alias> {
        let word = match self.by_key.get(key.name())? {
            Origin::Environment(name) | Origin::EnvFile { name, .. } if !name.starts_with("KVORUM_") => {
                name.clone()
            }
            Origin::Flag(flag) if *flag != key.name() => format!("--{flag}"),
            _ => return None,
        };
        Some(Alias {
            key,
            address: None,
            word,
        })
    }

    fn spelling(&self, of_addresses: Vec<Alias>) -> Spelling {
        let mut aliases = of_addresses;
        aliases.extend(Key::ALL.iter().filter_map(|key| self.alias(*key)));
        match aliases.is_empty() {
            true => Spelling::Kvorum,
            false => Spelling::Replaced(aliases),
        }
    }
}

impl Configuration {
    /// Merges all sources and checks the result.
    ///
    /// # Errors
    /// A source cannot be read, or a value is invalid. The message is one line; the exit code is 2.
    pub fn load(sources: Sources<'_>) -> Result<Configuration, Failure> {
        let Sources {
            variables,
            flags,
            store_flags,
            ..
        } = sources;
        let mut words = start::translate(variables, store_flags, flags, sources.started_as)?;
        let environment = env::read(variables)?;
        let mut config = Configuration {
            settings: ServeSettings::default(),
            warnings: variables.warnings.clone(),
            notes: std::mem::take(&mut words.notes),
            origins: Origins::default(),
        };
        if let Some(file) = &variables.file {
            config
                .notes
                .push(format!("read variables from {}", file.display()));
        }
        // Each replaced system has defaults of its own.
        config.settings.serve.formation.starts_as_replaced = !words.defaults.is_empty();
        config.warnings.extend(words.warnings);
        config.warnings.extend(environment.warnings);
        config.warnings.extend(variables.file_warnings());
        let file = sources.file.map(file::read).transpose()?;
        let flags = flags.0.iter().filter(|(key, _)| !words.consumed.contains(key));
        let flags = flags.map(|(key, value)| Assignment {
            key,
            value: value.clone(),
            origin: Origin::Flag(key),
        });
        let mut layers = [
            words.defaults,
            file.unwrap_or_default(),
            words.variables,
            environment.assignments,
            words.flags,
            flags.collect(),
        ];
        // The user's own `allow-plaintext`, true or false, replaces what a replaced system permits by default.
        if layers
            .iter()
            .flatten()
            .any(|given| given.key == "allow-plaintext")
        {
            let [defaults, ..] = &mut layers;
            defaults.retain(|default| !start::PLAINTEXT_DEFAULTS.contains(&default.key));
        }
        config.apply(memory::defaults(memory::budget(&layers), memory::available()))?;
        for layer in layers {
            config.apply(layer)?;
        }
        let flag = sources.flags.get("standby-of").map(|_| "--standby-of");
        if let Some(given) = flag.or_else(|| env::empty_variable(variables, "standby-of"))
            && !config.settings.serve.standby.is_on()
        {
            // A script that fills this setting from an unset variable must not found an empty cluster that takes writes.
            if config.settings.may_found() {
                return Err(Failure::usage(format!(
                    "{given} is empty, so this member would found an ordinary cluster; write the client URLs of etcd, or remove it"
                )));
            }
            config
                .warnings
                .push(format!("{given} is empty, and has no effect; remove it"));
        }
        data_dir::check(&config, words.data_dir_of_id.as_deref())?;
        config.settings.serve.spelling = config.origins.spelling(words.aliases);
        config.settings.choose_start_mode().map_err(Failure::usage)?;
        let checked = config.settings.serve.validate();
        checked.map_err(|error| Failure::usage(error.to_string()))?;
        // Under the name of a replaced system, its defaults are no surprise.
        if sources.started_as.is_none() {
            let warning = store_flags.warning(&config.settings.serve, config.settings.in_memory);
            config.warnings.extend(warning);
        }
        Ok(config)
    }

    fn apply(&mut self, assignments: Vec<Assignment>) -> Result<(), Failure> {
        for Assignment { key, value, origin } in assignments {
            let setting = settings::find(key).expect("each assignment has a key of the table");
            let odd = match &origin {
                Origin::File { .. } | Origin::EnvFile { .. } => text::invisible(&value),
                _ => None,
            };
            let odd = odd.map(|c| format!("the value has the invisible character {}", text::code(c)));
            let value = if setting.kind == Kind::Secret {
                &value
            } else {
                value.trim()
            };
            (setting.set)(&mut self.settings, value).map_err(|error| {
                let why: Vec<&str> = [error.as_str()].into_iter().chain(odd.as_deref()).collect();
                Failure::usage(format!("{key} ({origin}): {}", why.join("; ")))
            })?;
            for warning in odd.into_iter().chain(setting.unit_warning(value)) {
                self.warnings.push(format!("{key} ({origin}): {warning}"));
            }
            if let Some(before @ Origin::EnvFile { .. }) = self.origins.by_key.get(key)
                && !matches!(origin, Origin::EnvFile { .. })
            {
                self.notes.push(format!("{key}: {origin} overrides {before}"));
            }
            self.origins.by_key.insert(key, origin);
        }
        Ok(())
    }

    fn rows(&self) -> impl Iterator<Item = (&'static str, String, String)> {
        TABLE.iter().map(move |setting| {
            let origin = self.origins.by_key.get(setting.key).unwrap_or(&Origin::Default);
            (setting.key, (setting.show)(&self.settings), origin.to_string())
        })
    }

    /// Prints the effective values as a TOML file, each with its origin as a comment.
    pub fn print_toml(&self, out: &mut impl Write) -> io::Result<()> {
        let rows: Vec<(String, String)> = TABLE
            .iter()
            .zip(self.rows())
            .map(|(setting, (key, value, origin))| match setting.kind {
                Kind::Secret => (format!("# {key} is not printed"), origin),
                Kind::Text | Kind::List => (format!("{key} = {}", toml_string(&value)), origin),
                Kind::Bool | Kind::Number => (format!("{key} = {value}"), origin),
            })
            .collect();
        let width = rows
            .iter()
            .map(|(text, _)| text.chars().count())
            .filter(|w| *w < 60)
            .max()
            .unwrap_or(0);
        for (text, origin) in rows {
            writeln!(out, "{text:width$}  # {origin}")?;
        }
        Ok(())
    }

    /// Prints the effective values as a JSON array of `{"key", "value", "origin"}`.
    pub fn print_json(&self, out: &mut impl Write) -> io::Result<()> {
        let rows: Vec<serde_json::Value> = self
            .rows()
            .map(|(key, value, origin)| serde_json::json!({"key": key, "value": value, "origin": origin}))
            .collect();
        writeln!(out, "{}", serde_json::Value::Array(rows))
    }
}

/// Quotes `text` as a TOML basic string. Every escape sequence that `serde_json` writes is also valid in TOML.
fn toml_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

impl clap::Args for Flags {
    fn augment_args(command: Command) -> Command {
        let defaults = ServeSettings::default();
        let all = GROUPS
            .iter()
            .flat_map(|(heading, keys)| keys.iter().map(move |key| (*heading, *key)));
        all.fold(command, |command, (heading, key)| {
            let setting = settings::find(key).expect("each key of a group is in the table");
            let arg = Arg::new(setting.key)
                .long(setting.key)
                .aliases(setting.former_key())
                .value_name(setting.hint)
                .help_heading(heading)
                .hide_short_help(!COMMON.contains(&key));
            let arg = match setting.kind {
                Kind::Bool => arg
                    .num_args(0..=1)
                    .require_equals(true)
                    .default_missing_value("true")
                    .hide_possible_values(true),
                Kind::List => arg.action(ArgAction::Append),
                Kind::Text | Kind::Secret | Kind::Number => arg,
            };
            let default = match (setting.show)(&defaults) {
                text if text.is_empty() || setting.help.contains("[default: ") => String::new(),
                text => format!(" [default: {text}]"),
            };
            command.arg(arg.help(format!("{}{default}", setting.help)))
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = TABLE.iter().filter_map(|setting| {
            let values: Vec<&str> = matches
                .get_many::<String>(setting.key)?
                .map(String::as_str)
                .collect();
            Some((setting.key, values.join(",")))
        });
        Ok(Flags(given.collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use clap::Args;
    use kvorum_options::{JoinTokenSource, StartMode};

    use super::*;
    use crate::settings::start::EnvFile;

    fn flags(args: &[&str]) -> Flags {
        let command = Flags::augment_args(Command::new("serve").no_binary_name(true));
        Flags::from_arg_matches(&command.try_get_matches_from(args).unwrap()).unwrap()
    }

    fn load(file: &str, environment: &[(&str, &str)], args: &[&str]) -> Result<Configuration, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kvorum.toml");
        std::fs::write(&path, file).unwrap();
        let environment = environment.iter().map(|(k, v)| (k.into(), v.into()));
        let variables = Variables::read(environment, EnvFile::None, dir.path()).unwrap();
        loaded(Some(&path), &variables, &flags(args)).map_err(|failure| {
            failure
                .to_string()
                .replace(&format!("{}/", dir.path().display()), "")
        })
    }

    fn loaded(file: Option<&Path>, variables: &Variables, flags: &Flags) -> Result<Configuration, Failure> {
        Configuration::load(Sources {
            file,
            variables,
            flags,
            store_flags: &StoreFlags::default(),
            started_as: None,
        })
    }

    #[track_caller]
    fn fails(file: &str, environment: &[(&str, &str)], args: &[&str], expected: &str) {
        let error = load(file, environment, args).unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert!(!error.contains('\n'), "{error}");
    }

    #[test]
    fn later_sources_win_and_origins_are_kept() {
        let config = load(
            "election-timeout = \"1s\"\nname = \"a\"\ncluster-token = \"t\"\n",
            &[("KVORUM_NAME", "b"), ("KVORUM_HEARTBEAT_INTERVAL", "50ms")],
            &["--name", "c", "--lease-reads", "--log-format", "json"],
        )
        .unwrap();
        assert_eq!(config.settings.serve.name, "c");
        assert_eq!(
            config.settings.serve.raft.election_timeout,
            Duration::from_secs(1)
        );
        assert_eq!(
            config.settings.serve.raft.heartbeat_interval,
            Duration::from_millis(50)
        );
        assert!(config.settings.serve.raft.lease_reads);
        assert_eq!(config.settings.log.format, LogFormat::Json);
        let origin = |key: &str| {
            config
                .origins
                .by_key
                .get(key)
                .map_or("default".into(), ToString::to_string)
        };
        assert_eq!(origin("name"), "flag --name");
        assert_eq!(
            origin("heartbeat-interval"),
            "environment KVORUM_HEARTBEAT_INTERVAL"
        );
        assert!(
            origin("cluster-token").ends_with("kvorum.toml, line 3"),
            "{}",
            origin("cluster-token")
        );
        assert_eq!(origin("data-dir"), "default");
    }

    #[test]
    fn values_are_taken_in_their_ordinary_forms() {
        let file = "election-timeout = 1000\nhistory = 6\n";
        let variables = [("KVORUM_LEASE_READS", "True"), ("KVORUM_DRAIN_TIMEOUT", "5")];
        let flags = ["--bootstrap=TRUE", "--audit-log", "-", "--log-outputs", "-"];
        let ServeSettings { serve, log, .. } = load(file, &variables, &flags).unwrap().settings;
        let durations = [
            serve.raft.election_timeout,
            serve.storage.history,
            serve.serving.drain_timeout,
        ];
        assert_eq!(durations, [1, 6 * 3600, 5].map(Duration::from_secs));
        assert!(serve.raft.lease_reads && serve.start.mode == StartMode::Bootstrap);
        assert_eq!(serve.audit.output, Some(LogOutput::Stdout));
        assert_eq!(log.outputs, [LogOutput::Stdout]);
    }

    #[test]
    fn lines_of_an_env_file_without_their_effect_are_named() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.env");
        let lines = [
            "BASE=/srv/${NOT_SET}",
            "KVORUM_DATA_DIR=${BASE}/${PLACE:-x}",
            "ETCD_NAME=a",
            "KVORUM_CONFIG=k.toml",
            "KVORUM_HISTORY=1h",
            "KVORUM_HISTORY=2h",
            "KVORUM_CLUSTER_TOKEN=t",
            "KVORUM_NAME=a",
            "SERVER_ADDRESS=a:1",
            "PASSWORD=x$SECRET",
        ];
        std::fs::write(&path, lines.join("\n")).unwrap();
        let environment = [
            ("KVORUM_CLUSTER_TOKEN".into(), "u".into()),
            ("PATH".into(), "/".into()),
        ];
        let variables = Variables::read(environment, EnvFile::Given(&path), dir.path()).unwrap();
        let config = loaded(None, &variables, &flags(&["--name", "b"])).unwrap();
        let expected = [
            "line 1 (BASE): NOT_SET is not set",
            "line 2 (KVORUM_DATA_DIR): PLACE:-x is not set",
            "line 3 (ETCD_NAME) has no effect",
            "line 4 (KVORUM_CONFIG) has no effect",
            "line 5 (KVORUM_HISTORY) has no effect: line 6",
            "line 7 (KVORUM_CLUSTER_TOKEN) has no effect: the environment",
            "line 9 (SERVER_ADDRESS) has no effect",
            "line 10 (PASSWORD) has no effect",
        ];
        assert_eq!(config.warnings.len(), expected.len(), "{:#?}", config.warnings);
        for (warning, expected) in config.warnings.iter().zip(expected) {
            assert!(warning.contains(expected), "{warning}");
        }
        let is_about_name = |note: &String| note.contains("--name overrides") && note.contains("line 8");
        assert!(config.notes.iter().any(is_about_name), "{:?}", config.notes);
    }

    #[test]
    fn plaintext_for_clients_does_not_open_the_peer_port() {
        let clients = ["--allow-plaintext-clients", "--listen-client", "0.0.0.0:1"];
        assert!(!load("", &[], &clients).unwrap().settings.serve.plaintext.allow);
        fails("listen-peer = '0.0.0.0:2'", &[], &clients, "set peer-cert-file");
    }

    #[test]
    fn a_standby_is_set_by_flags_variables_and_keys_under_both_names() {
        for (source, stem) in [("standby-of", "standby"), ("follow", "follow")] {
            let given = [
                (source.to_owned(), "a:1,b:2"),
                (format!("{stem}-cacert"), "ca"),
                (format!("{stem}-cert"), "cert"),
                (format!("{stem}-key"), "key"),
                (format!("{stem}-user"), "root:a:b "),
                ("standby-quota-bytes".to_owned(), "1000"),
            ];
            let file = given
                .each_ref()
                .map(|(key, value)| format!("{key} = '{value}'\n"));
            let flags = given.each_ref().map(|(key, value)| format!("--{key}={value}"));
            let variables = given.each_ref().map(|(key, value)| (env::variable(key), *value));
            let variables = variables.each_ref().map(|(name, value)| (name.as_str(), *value));
            for config in [
                load(&file.concat(), &[], &[]),
                load("", &variables, &[]),
                load("", &[], &flags.each_ref().map(String::as_str)),
            ] {
                let standby = config.unwrap().settings.serve.standby;
                assert_eq!(standby.endpoints, ["a:1", "b:2"]);
                assert_eq!(standby.tls.ca_file, Some("ca".into()));
                assert_eq!(standby.tls.cert_file, Some("cert".into()));
                assert_eq!(standby.tls.key_file, Some("key".into()));
                assert_eq!(standby.user.unwrap().password.unwrap(), "a:b ");
                assert_eq!(standby.quota_bytes, Some(1000));
            }
        }
    }

    #[test]
    fn the_environment_overrides_an_env_file_that_has_the_other_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.env");
        std::fs::write(&path, "KVORUM_STANDBY_OF=file:1").unwrap();
        let environment = [("KVORUM_FOLLOW".into(), "environment:1".into())];
        let variables = Variables::read(environment, EnvFile::Given(&path), dir.path()).unwrap();
        let config = loaded(None, &variables, &Flags::default()).unwrap();
        assert_eq!(config.settings.serve.standby.endpoints, ["environment:1"]);
    }

    #[test]
    fn a_warning_shows_no_part_of_a_password() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.env");
        std::fs::write(&path, "KVORUM_STANDBY_OF=a:1\nKVORUM_STANDBY_USER=root:pa$SW0RD").unwrap();
        let variables = Variables::read([], EnvFile::Given(&path), dir.path()).unwrap();
        let warnings = loaded(None, &variables, &Flags::default())
            .unwrap()
            .warnings
            .concat();
        assert!(
            warnings.contains("not set") && !warnings.contains("SW0RD"),
            "{warnings}"
        );
    }

    #[test]
    fn empty_source_of_a_standby_stops_no_member_that_has_data_or_joins() {
        let dir = tempfile::tempdir().unwrap();
        let empty = [("KVORUM_FOLLOW", "")];
        let data_dir = format!("--data-dir={}", dir.path().display());
        fails("", &empty, &[&data_dir], "would found");
        load("", &empty, &[&data_dir, "--join-through=127.0.0.1:1"]).unwrap();
        std::fs::write(dir.path().join("identity"), "").unwrap();
        let warnings = load("", &empty, &[&data_dir]).unwrap().warnings;
        assert!(warnings[0].contains("KVORUM_FOLLOW is empty"), "{warnings:?}");
        fails("", &empty, &[&data_dir, "--in-memory"], "would found");
    }

    #[test]
    fn bare_number_keeps_its_meaning_and_gets_a_warning() {
        let config = load(
            "history = 7",
            &[],
            &["--quota-bytes=2048", "--key-bytes-max=8192"],
        )
        .unwrap();
        assert_eq!(
            config.settings.serve.storage.history,
            Duration::from_secs(7 * 3600)
        );
        let [history, quota] = &config.warnings[..] else {
            panic!("{:?}", config.warnings)
        };
        assert!(
            history.starts_with("history") && history.contains("means hours"),
            "{history}"
        );
        assert!(
            quota.starts_with("quota-bytes") && quota.contains("means bytes"),
            "{quota}"
        );
    }

    #[test]
    fn an_incomplete_standby_is_refused() {
        fails("", &[], &["--follow="], "--standby-of is empty");
        fails("", &[("KVORUM_FOLLOW", "")], &[], "KVORUM_FOLLOW is empty");
        fails("", &[], &["--standby-user=root"], "standby-user needs standby-of");
        fails(
            "",
            &[],
            &["--standby-of=a:1", "--standby-key=k"],
            "need each other",
        );
    }

    #[test]
    fn the_password_of_a_standby_is_not_printed() {
        let config = load("", &[], &["--standby-of=a:1", "--standby-user=root:sesame"]).unwrap();
        let mut printed = format!("{config:?}").into_bytes();
        config.print_toml(&mut printed).unwrap();
        config.print_json(&mut printed).unwrap();
        assert!(!String::from_utf8(printed).unwrap().contains("sesame"));
        let error = load("", &[], &["--standby-user=:sesame"]).unwrap_err();
        assert!(!error.contains("sesame"), "{error}");
    }

    #[test]
    fn each_setting_has_one_place_in_the_help() {
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, keys)| keys.iter().copied()).collect();
        let mut all: Vec<&str> = TABLE.iter().map(|setting| setting.key).collect();
        grouped.sort_unstable();
        all.sort_unstable();
        assert_eq!(grouped, all);
        assert!(COMMON.iter().all(|key| all.contains(key)));
    }

    #[test]
    fn each_key_of_a_message_is_a_setting() {
        // Only etcd's flags have ports for HTTP alone.
        for key in Key::ALL.iter().filter(|key| **key != Key::ListenClientHttp) {
            assert!(settings::find(key.name()).is_some(), "{key:?}");
        }
    }

    #[test]
    fn lists_come_as_arrays_repeated_flags_or_with_commas() {
        let expected = "node-1=h1:2380,n2=h2:2380";
        let file = "initial-cluster = [\"node-1=h1:2380\", \"n2=h2:2380\"]";
        for config in [
            load(file, &[], &[]),
            load("initial-cluster = \"node-1=h1:2380, n2=h2:2380\"", &[], &[]),
            load("", &[("KVORUM_INITIAL_CLUSTER", expected)], &[]),
            load(
                "",
                &[],
                &[
                    "--initial-cluster",
                    "node-1=h1:2380",
                    "--initial-cluster",
                    "n2=h2:2380",
                ],
            ),
        ] {
            let config = config.unwrap();
            let shown: Vec<String> = config
                .settings
                .serve
                .start
                .initial_cluster
                .iter()
                .map(ToString::to_string)
                .collect();
            assert_eq!(shown.join(","), expected);
        }
    }

    #[test]
    fn what_is_printed_is_a_file_that_gives_the_same() {
        let config = load(
            "name = \"x\"\ninitial-cluster = \"x=h:1,y=h:2\"\nhistory = \"1h30m\"\nallow-plaintext = true\n",
            &[],
            &["--data-dir", "/a \"quoted\" dir", "--requests-max", "17"],
        )
        .unwrap();
        let mut printed = Vec::new();
        config.print_toml(&mut printed).unwrap();
        let printed = String::from_utf8(printed).unwrap();
        assert!(printed.contains("history = \"1h30m\""), "{printed}");
        assert!(printed.contains("# flag --data-dir"), "{printed}");
        let again = load(&printed, &[], &[]).unwrap();
        assert_eq!(again.settings, config.settings);
        let mut json = Vec::new();
        config.print_json(&mut json).unwrap();
        let json: serde_json::Value = serde_json::from_slice(&json).unwrap();
        assert_eq!(json.as_array().unwrap().len(), TABLE.len());
    }

    #[test]
    fn the_settings_of_a_start_choose_one_mode() {
        let mode = |args: &[&str]| load("", &[], args).unwrap().settings.serve.start.mode;
        let (through, two) = ("--join-through=h:1", "--initial-cluster=node-1=h:2,b=h:3");
        assert_eq!(mode(&[]), StartMode::Bootstrap);
        assert_eq!(mode(&["--bootstrap=false"]), StartMode::Wait);
        assert_eq!(mode(&["--join", two, through]), StartMode::Join);
        assert_eq!(
            mode(&["--bootstrap", through, "--join-token-file=t"]),
            StartMode::JoinThrough {
                addresses: vec!["h:1".parse().unwrap()],
                token: Some(JoinTokenSource::File("t".into())),
            }
        );
        let discover = "--discover=peers:1";
        assert!(mode(&[discover]).discovers());

        fails("", &[], &[discover, "--join"], "join conflicts with discover");
        fails(
            "",
            &[],
            &[discover, through],
            "join-through conflicts with discover",
        );
        fails("", &[], &["--join-token-file=t"], "join-token needs join-through");
        let token = format!("--join-token=17.{0}.{0}", "1".repeat(32));
        fails(
            "",
            &[],
            &[through, &token, "--join-token-file=t"],
            "exclude each other",
        );
    }

    /// Users paste the output of `kvorum config` into bug reports, so it must not contain secrets.
    #[test]
    fn join_tokens_are_not_printed() {
        let secret = "0123456789abcdef0123456789abcdef";
        let token = format!("17.{secret}.{}", "0".repeat(32));
        let through = ["--join-through", "10.0.0.1:2379"];
        let config = load("", &[("KVORUM_JOIN_TOKEN", token.as_str())], &through).unwrap();
        let mode = &config.settings.serve.start.mode;
        assert!(matches!(mode, StartMode::JoinThrough { token: Some(_), .. }));
        let mut printed = Vec::new();
        config.print_toml(&mut printed).unwrap();
        config.print_json(&mut printed).unwrap();
        let printed = format!("{}{config:?}", String::from_utf8(printed).unwrap());
        assert!(!printed.contains(secret), "{printed}");
        // A token without its last character, as if it had been copied incompletely.
        let cut = &token[..token.len() - 1];
        let error = load("", &[("KVORUM_JOIN_TOKEN", cut)], &through).unwrap_err();
        assert!(
            error.contains("not a join token") && !error.contains(secret),
            "{error}"
        );
    }

    /// Addresses of other members may be URLs, because users copy them from `member list`. Listen addresses must not be
    /// URLs: without a certificate, even an `https://` address would serve plaintext.
    #[test]
    fn urls_are_taken_for_other_members_and_not_to_listen() {
        let through = ["--join-through", "https://10.0.0.1:2379"];
        let config = load("", &[], &through).unwrap();
        assert_eq!(config.settings.start.join_through[0].to_string(), "10.0.0.1:2379");
        for option in ["--listen-client", "--listen-peer", "--listen-metrics"] {
            let error = load("", &[], &[option, "https://127.0.0.1:1"]).unwrap_err();
            assert!(error.contains("write 127.0.0.1:1"), "{error}");
        }
    }

    #[test]
    fn mistakes_are_named_with_their_place() {
        fails(
            "name = \"a\"\nlisten-clint = \"h:1\"\n",
            &[],
            &[],
            "kvorum.toml, line 2: unknown key `listen-clint`",
        );
        fails("name = \"a\"\n\nname = \"b\"\n", &[], &[], "line 3");
        fails("\nname = \n", &[], &[], "kvorum.toml, line 2");
        fails(
            "[server]\nname = \"a\"\n",
            &[],
            &[],
            "line 1: unknown key `server`",
        );
        fails(
            "election-timeout = \"750x\"",
            &[],
            &[],
            "election-timeout (file kvorum.toml, line 1): `750x` is not a duration",
        );
        fails("name = 1.5", &[], &[], "line 1");
        fails(
            "requests-max = \"5\u{200b}\"",
            &[],
            &[],
            "is not a whole number; the value has the invisible character U+200B",
        );
        fails(
            "name =\u{a0}\"a\"",
            &[],
            &[],
            "line 1 has the invisible character U+00A0",
        );
        fails("name = [\"a\"]", &[], &[], "line 1: name takes one value");
        fails(
            "requests-max = \"many\"",
            &[],
            &[],
            "`many` is not a whole number",
        );
        fails("lease-reads = \"maybe\"", &[], &[], "`maybe` is not a boolean");
        fails(
            "",
            &[("KVORUM_HISTORY", "1y")],
            &[],
            "history (environment KVORUM_HISTORY): `1y` is not a duration",
        );
        fails(
            "",
            &[],
            &["--log-format", "xml"],
            "log-format (flag --log-format): `xml` is not a log format",
        );
        fails("", &[], &["--listen-client", "0.0.0.0:1"], "allow-plaintext");
        let missing = Some(Path::new("/nowhere/k.toml"));
        let missing = loaded(missing, &Variables::default(), &Flags::default()).unwrap_err();
        assert!(
            missing.to_string().contains("cannot read /nowhere/k.toml"),
            "{missing}"
        );
    }
}
