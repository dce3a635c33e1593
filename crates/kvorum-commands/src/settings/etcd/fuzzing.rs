//! Entry points for `kvorum-fuzz`. Unlike [`super::read_arguments`], they use neither the process's environment nor the network.

use std::ffi::OsString;
use std::path::Path;

use super::command_line::{self, Invocation};
use super::values::Values;
use super::{config_file, plan};
use crate::settings::config::ServeSettings;

/// Reads etcd's flags and variables. `None` if they are invalid.
pub fn flags(arguments: &[OsString], variables: impl Iterator<Item = (OsString, OsString)>) -> Option<()> {
    let Invocation::Member(mut values) = command_line::read(arguments).ok()? else {
        return Some(());
    };
    command_line::read_environment(&mut values, variables).ok()?;
    planned(values)
}

/// Reads etcd's configuration file. `None` if it is invalid.
pub fn file(path: &Path) -> Option<()> {
    planned(config_file::read(path).ok()?)
}

fn planned(mut values: Values) -> Option<()> {
    // With `0.0.0.0` in these flags, the plan looks up the default route.
    values.take("listen-client-urls");
    values.take("listen-peer-urls");
    // For a member without data, the plan resolves host names.
    let plan = plan::plan(values, ServeSettings::default(), |_| true).ok()?;
    plan.settings.serve.validate().ok()
}
