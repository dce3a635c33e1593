//! Finds the settings of the member on this machine, for commands that run beside it.

pub mod environment_file;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use kvorum_cli::failure::{self, Failure};
use kvorum_options::MemberOptions;

use super::{Configuration, Flags, Sources, env};
use crate::settings::start::{EnvFile, StoreFlags, Variables};

/// The variable that names the configuration file.
pub const CONFIG_VARIABLE: &str = "KVORUM_CONFIG";
/// The configuration file of the packages.
pub const CONFIG_FILE: &str = "/etc/kvorum/kvorum.toml";

// These three are as in `deploy/kvorum.service`.
/// The variables of the installed member.
pub const ENV_FILE: &str = "/etc/kvorum.env";
const DATA_DIR: &str = "/var/lib/kvorum";
const FORMER_DATA_DIR: &str = "data";

/// The places that have a member's settings.
#[derive(Debug)]
pub struct Installation {
    file: Option<PathBuf>,
    env_file: Option<PathBuf>,
    /// The settings in the environment of this process. In a container, they are all that there is.
    environment: BTreeMap<String, OsString>,
    /// Whether the files are those of the systemd unit, so that its defaults apply.
    is_service: bool,
}

/// What an [`Installation`] gives its member.
pub struct InstalledSettings {
    /// The merged and checked settings.
    pub options: MemberOptions,
    /// The subdirectory in which an earlier systemd unit may have left the data.
    pub former_data_dir: Option<PathBuf>,
    /// The variables in the unit's file.
    pub environment: BTreeMap<String, String>,
}

impl Installation {
    /// Looks for settings without reading them; `None` on a machine without a member. `config` is the value of `--config`.
    pub fn find(config: Option<&Path>) -> Option<Installation> {
        let named = std::env::var_os(CONFIG_VARIABLE).filter(|path| !path.is_empty());
        let named = config.map(Path::to_owned).or(named.map(PathBuf::from));
        let is_other_file = named.as_ref().is_some_and(|path| {
            path != Path::new(CONFIG_FILE)
                && path.canonicalize().ok() != Path::new(CONFIG_FILE).canonicalize().ok()
        });
        let file = named.or_else(|| unless_absent(CONFIG_FILE));
        let env_file = unless_absent(ENV_FILE).filter(|_| !is_other_file);
        let has_files = file.is_some() || env_file.is_some();

        let environment: BTreeMap<String, OsString> = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
            .filter(|(name, value)| !value.is_empty() && env::is_setting(name))
            .collect();
        (has_files || environment.contains_key("KVORUM_DATA_DIR")).then_some(Installation {
            file,
            env_file,
            environment,
            is_service: has_files && !is_other_file,
        })
    }

    /// Reads the settings as `serve` does. The unit's variables override this process's, which the member does not see.
    ///
    /// # Errors
    /// A file cannot be read, or a setting is invalid.
    pub fn load(&self) -> Result<InstalledSettings, Failure> {
        let mut of_unit = BTreeMap::new();
        if let Some(path) = &self.env_file {
            let bytes = std::fs::read(path).map_err(|error| {
                Failure::usage(format!(
                    "cannot read {}: {}; check its permissions, or run this command as root",
                    path.display(),
                    failure::os(&error)
                ))
            })?;
            of_unit = environment_file::parse(&String::from_utf8_lossy(&bytes));
        }

        let mut environment = self.environment.clone();
        environment.extend(of_unit.iter().map(|(name, value)| (name.clone(), value.into())));
        let environment = environment.into_iter().map(|(name, value)| (name.into(), value));
        let file = of_unit.get(CONFIG_VARIABLE).filter(|path| !path.is_empty());
        let config = Configuration::load(Sources {
            file: file.map(Path::new).or(self.file.as_deref()),
            variables: &Variables::read(environment, EnvFile::None, Path::new(""))?,
            flags: &Flags::default(),
            store_flags: &StoreFlags::default(),
            started_as: None,
        })?;

        let mut options = config.settings.serve;
        if self.is_service && !config.origins.is_given("data-dir") {
            options.data_dir = DATA_DIR.into();
        }
        Ok(InstalledSettings {
            options,
            former_data_dir: self.is_service.then(|| FORMER_DATA_DIR.into()),
            environment: of_unit,
        })
    }
}

/// A file that this user may not see counts as present, so that an error names it.
fn unless_absent(path: &str) -> Option<PathBuf> {
    let is_absent =
        std::fs::symlink_metadata(path).is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound);
    (!is_absent).then(|| path.into())
}

impl fmt::Display for Installation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let files = self.file.iter().chain(&self.env_file);
        let mut places: Vec<String> = files.map(|path| path.display().to_string()).collect();
        if !self.environment.is_empty() {
            places.push("the environment".to_owned());
        }
        f.write_str(&places.join(" and "))
    }
}
