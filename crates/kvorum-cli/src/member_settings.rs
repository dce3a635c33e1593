//! What errors and suggested commands know about the settings of the member on this machine.

use std::path::PathBuf;
use std::sync::OnceLock;

use kvorum_client::words::{NOT_CONNECTED, SPEAKS_TLS};
use kvorum_model::shell;

static IN_USE: OnceLock<InUse> = OnceLock::new();
static UNUSED: OnceLock<String> = OnceLock::new();

/// The settings that completed the command line of this process.
pub struct InUse {
    /// The file, if the caller named it with `--config`.
    pub config: Option<PathBuf>,
    /// The long flags, without dashes, whose values came from the settings.
    pub supplied: Vec<&'static str>,
    /// The location of the member's backup; empty if it has none.
    pub location: String,
}

/// Records the settings of this process. Only the first call counts.
pub fn set_in_use(settings: InUse) {
    IN_USE.get_or_init(|| settings);
}

pub(crate) fn in_use() -> Option<&'static InUse> {
    IN_USE.get()
}

/// Whether this process presents the member's certificate.
pub fn supplies_certificate() -> bool {
    in_use().is_some_and(|settings| settings.supplied.contains(&"cert"))
}

/// Records where this machine has settings, although this process connects to the default address.
pub fn set_unused(places: String) {
    UNUSED.get_or_init(|| places);
}

/// Whether this machine has settings, and the caller has named no cluster.
pub fn are_unused() -> bool {
    UNUSED.get().is_some()
}

/// The end of an error that the unused settings may explain. It is empty for other errors.
pub(crate) fn remark(error: &str) -> String {
    let is_unreached = error.contains(NOT_CONNECTED) || error.contains(SPEAKS_TLS);
    UNUSED.get().filter(|_| is_unreached).map_or(String::new(), |places| {
        format!(" (this command does not use the member's settings in {places}; `kvorum status` shows its endpoint)")
    })
}

impl InUse {
    /// Completes a line whose `command` reads the same settings. It gets only those words of `connection` that the caller gave.
    pub(crate) fn suggest(&self, line: &str, command: &clap::Command, connection: &[String]) -> String {
        // Without a location, a command also gets the member's key and its credentials for S3.
        let location = format!(" {}", shell::word(&self.location));
        let shorter = line
            .trim_end_matches(" --backup-key-file FILE")
            .strip_suffix(&location);
        let mut words = vec![
            shorter
                .filter(|_| line.starts_with("kvorum backup "))
                .unwrap_or(line)
                .to_owned(),
        ];

        if let Some(config) = &self.config {
            words.extend(["--config".to_owned(), shell::word(&config.to_string_lossy())]);
        }
        for option in connection.chunk_by(|_, next| !next.starts_with("--")) {
            let flag = option[0].trim_start_matches('-');
            if !self.supplied.contains(&flag) && crate::advice::has_option(command, flag) {
                words.extend_from_slice(option);
            }
        }
        words.join(" ")
    }
}
