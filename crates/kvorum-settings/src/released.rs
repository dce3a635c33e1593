//! Released names that the program no longer uses. Each keeps working at its old path.

#![allow(deprecated)]

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::Path;

use kvorum_cli::failure::Failure;
use kvorum_options::backup::BackupOptions;
use kvorum_options::formation::FormationOptions;
use kvorum_options::{MemberOptions, ServeOptions};

use crate::config::{Configuration, LogOptions, Origins, ServeSettings, Sources, memory};
use crate::etcd::{self, Action, Given, IsInitialized, MemberPlan, RESTORE_FLAGS};
use crate::start::Translation;

/// The former name of [`GivenNames`].
#[deprecated = "use `Origins`"]
pub type UsersWords = GivenNames;

/// The former name of `ValueSource`.
#[deprecated = "use `ValueSource`"]
pub use crate::etcd::values::ValueSource as Place;

/// The former name of [`Translation`].
#[deprecated = "use `Translation`"]
pub type Words = Translation;

/// See [`Origins`].
#[derive(Clone, Debug, Default)]
#[deprecated = "use `Origins`"]
pub struct GivenNames {
    origins: Origins,
    /// See [`Config::more`]. It is here because [`Config`] gets no new fields.
    more: MoreSettings,
}

impl GivenNames {
    /// See [`Origins::substitute`].
    pub fn substitute(&self, text: &str) -> String {
        self.origins.substitute(text)
    }

    /// The former name of [`Self::substitute`].
    #[deprecated = "use `substitute`"]
    pub fn put_into(&self, text: &str) -> String {
        self.substitute(text)
    }
}

/// See [`ServeSettings`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[deprecated = "use `ServeSettings`"]
#[allow(missing_docs)]
pub struct Settings {
    pub serve: ServeOptions,
    pub log: LogOptions,
    pub in_memory: bool,
}

impl From<ServeSettings> for Settings {
    fn from(settings: ServeSettings) -> Settings {
        Settings {
            serve: settings.serve.into(),
            log: settings.log,
            in_memory: settings.in_memory,
        }
    }
}

/// Fields of [`MemberOptions`] that [`Settings`] lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[deprecated = "use `MemberOptions`"]
#[allow(missing_docs)]
#[non_exhaustive]
pub struct MoreSettings {
    pub formation: FormationOptions,
    pub backup: BackupOptions,
    pub allow_plaintext_clients: bool,
}

/// See [`Configuration`].
#[derive(Debug)]
#[deprecated = "use `Configuration`"]
#[allow(missing_docs)]
pub struct Config {
    pub settings: Settings,
    pub warnings: Vec<String>,
    pub notes: Vec<String>,
    pub words: GivenNames,
}

impl From<Configuration> for Config {
    fn from(mut config: Configuration) -> Config {
        let options = &config.settings.serve;
        if options.standby.is_on() {
            config
                .warnings
                .push("standby-of has no effect in this binary".to_owned());
        }
        let more = MoreSettings {
            formation: options.formation.clone(),
            backup: options.backup.clone(),
            allow_plaintext_clients: options.allow_plaintext_clients,
        };
        Config {
            settings: config.settings.into(),
            warnings: config.warnings,
            notes: config.notes,
            words: GivenNames {
                origins: config.origins,
                more,
            },
        }
    }
}

impl Config {
    /// See [`Configuration::load`].
    pub fn load(sources: Sources<'_>) -> Result<Config, Failure> {
        Configuration::load(sources).map(Config::from)
    }

    /// The other effective values.
    pub fn more(&self) -> &MoreSettings {
        &self.words.more
    }

    /// See [`Configuration::print_toml`].
    pub fn print_toml(&self, out: &mut impl Write) -> io::Result<()> {
        self.merged().print_toml(out)
    }

    /// See [`Configuration::print_json`].
    pub fn print_json(&self, out: &mut impl Write) -> io::Result<()> {
        self.merged().print_json(out)
    }

    fn merged(&self) -> Configuration {
        let Settings {
            serve,
            log,
            in_memory,
        } = self.settings.clone();
        let GivenNames { origins, more } = self.words.clone();
        let mut serve = MemberOptions::from(serve);
        serve.formation = more.formation;
        serve.backup = more.backup;
        serve.allow_plaintext_clients = more.allow_plaintext_clients;
        Configuration {
            settings: ServeSettings {
                serve,
                log,
                in_memory,
            },
            warnings: self.warnings.clone(),
            notes: self.notes.clone(),
            origins,
        }
    }
}

/// See [`memory::summary`].
#[deprecated = "use `summary`"]
pub fn report(options: &ServeOptions) -> String {
    memory::summary(&options.into())
}

/// See [`MemberPlan`].
#[derive(Debug)]
#[deprecated = "use `MemberPlan`"]
#[allow(missing_docs)]
pub struct Plan {
    pub settings: Settings,
    pub warnings: Vec<String>,
    pub notes: Vec<String>,
    pub until_stdin_closes: bool,
}

impl From<MemberPlan> for Plan {
    fn from(plan: MemberPlan) -> Plan {
        Plan {
            settings: plan.settings.into(),
            warnings: plan.warnings,
            notes: plan.notes,
            until_stdin_closes: plan.until_stdin_closes,
        }
    }
}

/// See [`Action`].
#[deprecated = "use `Action`"]
pub enum Start {
    /// See [`Action::Print`].
    Text(Option<&'static str>, String),
    /// Run a member.
    Member(Box<Plan>),
}

/// See [`etcd::read_arguments`].
#[deprecated = "use `read_arguments`"]
pub fn read(arguments: &[OsString], is_initialized: IsInitialized) -> Result<Start, Failure> {
    Ok(read_with_force(arguments, is_initialized)?.0)
}

/// Like [`read`], and also returns the value of `--force-new-cluster`.
#[deprecated = "use `read_arguments`"]
pub fn read_with_force(
    arguments: &[OsString],
    is_initialized: IsInitialized,
) -> Result<(Start, bool), Failure> {
    Ok(match etcd::read_arguments(arguments, is_initialized)? {
        Action::Print { usage, text } => (Start::Text(usage, text), false),
        Action::Serve(plan) => {
            let forces = plan.settings.serve.force_new_cluster == Some(true);
            (Start::Member(Box::new(Plan::from(*plan))), forces)
        }
    })
}

/// See [`etcd::check_file`].
#[deprecated = "use `check_file`"]
pub fn read_file(path: &Path, is_initialized: IsInitialized) -> Result<(Given, Plan), Failure> {
    let file = etcd::check_file(path, is_initialized)?;
    Ok((file.given, file.plan.into()))
}

/// See [`etcd::member_to_restore`]. `texts` are the values of [`RESTORE_FLAGS`].
#[deprecated = "use `member_to_restore`"]
pub fn restored_member(texts: [&str; 6]) -> Result<ServeOptions, String> {
    let value_of = |name: &str| {
        let position = RESTORE_FLAGS.iter().position(|flag| *flag == name);
        texts[position.expect("only these flags are read")]
    };
    etcd::member_to_restore(&value_of).map(ServeOptions::from)
}

/// kvorum's own settings, from the `KVORUM_*` variables.
#[deprecated = "the result of `read_arguments` includes them"]
pub fn own_config() -> Result<Config, Failure> {
    etcd::own_configuration().map(Config::from)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::config::Flags;
    use crate::start::{StoreFlags, Variables};

    #[test]
    fn config_splits_the_settings_and_prints_both_parts() {
        let flags = [
            ("cache-bytes", "3MiB"),
            ("backup-to", "/b"),
            ("preferred-leaders", "a"),
            ("allow-plaintext-clients", "true"),
        ];
        let sources = Sources {
            file: None,
            variables: &Variables::default(),
            flags: &Flags(flags.map(|(key, value)| (key, value.to_owned())).to_vec()),
            store_flags: &StoreFlags::default(),
            started_as: None,
        };
        let config = Config::load(sources).unwrap();
        assert_eq!(config.more().backup.to, "/b");
        assert!(report(&config.settings.serve).contains("cache 3MiB"));
        let mut printed = Vec::new();
        config.print_toml(&mut printed).unwrap();
        let mut expected = Vec::new();
        Configuration::load(sources)
            .unwrap()
            .print_toml(&mut expected)
            .unwrap();
        assert_eq!(printed, expected);
    }

    #[test]
    fn etcds_flags_give_the_released_plan() {
        assert!(matches!(
            read(&["--help".into()], |_| true),
            Ok(Start::Text(Some(_), _))
        ));
        let arguments = ["--name=a".into(), "--force-new-cluster".into()];
        let start = read_with_force(&arguments, |_| true).unwrap();
        assert!(matches!(start, (Start::Member(plan), true) if plan.settings.serve.name == "a"));
        assert!(own_config().unwrap().settings.serve.etcd.identity.is_none());

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "name: b").unwrap();
        let (given, plan) = read_file(file.path(), |_| true).unwrap();
        assert!(given.contains(&("name", "b".to_owned())));
        assert_eq!(plan.settings.serve.name, "b");

        let member = restored_member([
            "c",
            "dir",
            "",
            "c=http://127.0.0.1:1",
            "token",
            "http://127.0.0.1:1",
        ])
        .unwrap();
        assert_eq!([member.name, member.cluster_token], ["c", "token"]);
    }
}
