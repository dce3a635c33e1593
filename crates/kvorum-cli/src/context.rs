//! What all commands know about saved contexts: where their file is, and which context this process uses.

use std::path::PathBuf;
use std::sync::OnceLock;

/// The variable that selects a context.
pub const VARIABLE: &str = "KVORUM_CONTEXT";

static IN_USE: OnceLock<InUse> = OnceLock::new();

/// The context that completed the command line of this process.
pub(crate) struct InUse {
    pub(crate) name: String,
    /// The long flags, without dashes, whose values came from the context.
    pub(crate) supplied: Vec<&'static str>,
}

/// The file of the saved contexts. `None` if the environment names no directory for configuration.
pub fn file() -> Option<PathBuf> {
    // The XDG Base Directory Specification says to ignore relative paths.
    let directory = |name| Some(PathBuf::from(std::env::var_os(name)?)).filter(|path| path.is_absolute());
    let base = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")))?;
    Some(base.join("kvorum/contexts.json"))
}

/// Records the context of this process, and the long flags whose values it supplied. Errors, questions and suggested
/// commands then name it. Only the first call counts.
pub fn set_in_use(name: &str, supplied: Vec<&'static str>) {
    IN_USE.get_or_init(|| InUse {
        name: name.to_owned(),
        supplied,
    });
}

pub(crate) fn in_use() -> Option<&'static InUse> {
    IN_USE.get()
}

/// ` (context NAME)`, for the end of an error or a question. Empty if no context is in use.
pub fn remark() -> String {
    in_use().map_or(String::new(), |context| format!(" (context {})", context.name))
}

/// Whether a command without endpoints could use a context instead of the default endpoint.
pub(crate) fn may_apply() -> bool {
    std::env::var_os(VARIABLE).is_some_and(|name| !name.is_empty())
        || file().is_some_and(|file| file.exists())
}
