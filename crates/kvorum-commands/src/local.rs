//! The member on this machine. The operator's commands take its address, its certificate and its backup from its settings.

mod choice;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use kvorum_cli::failure::Failure;
use kvorum_cli::member_settings;
use kvorum_client::TlsOptions;
use kvorum_options::{Address, MemberOptions};

pub use self::choice::{complete_arguments, with_option};
use crate::Identity;
use crate::commands::status::host_port;
use crate::settings::config::installed::{CONFIG_FILE, ENV_FILE, Installation};

/// Whether the command has read a member's settings. It must not borrow from another member on this machine then.
static IS_LOADED: AtomicBool = AtomicBool::new(false);

/// Lets a caller without S3 variables reach `location` with those of the member on this machine, if the caller may read them.
pub(crate) fn borrow_s3_variables(location: &str) {
    if location.starts_with("s3://")
        && !IS_LOADED.load(Ordering::Relaxed)
        && !kvorum_backup::has_s3_variables()
        && let Some(installation) = Installation::find(None)
        && let Ok(settings) = installation.load()
        && kvorum_backup::use_member_environment(&settings.options.backup.to, settings.environment, ENV_FILE)
    {
        eprintln!("using the S3 variables of the member on this machine");
    }
}

pub struct LocalMember {
    pub options: MemberOptions,
}

impl LocalMember {
    /// The member that a caller with these certificates means, who has named no cluster and would not reach one at the default address.
    ///
    /// # Errors
    /// Its settings cannot be read.
    pub async fn meant_by(tls: &TlsOptions) -> Result<Option<LocalMember>, Failure> {
        // With only a certificate of its own, the caller cannot verify a member that listens there.
        let trusts_server = tls.ca_file.is_some() || tls.insecure_skip_verify;
        if !member_settings::are_unused() || choice::default_address_answers(trusts_server).await {
            return Ok(None);
        }
        LocalMember::load(None).map(Some)
    }

    /// Reads the member's settings, and names their source on standard error. From then on, this process reaches S3 as the
    /// member does. `config` is the value of `--config`.
    ///
    /// # Errors
    /// This machine has no member's settings, or they cannot be read.
    pub fn load(config: Option<&Path>) -> Result<LocalMember, Failure> {
        let installation = Installation::find(config).ok_or_else(|| {
            Failure::usage(format!(
                "found no member's settings: {CONFIG_FILE} does not exist"
            ))
            .advise(
                "run this command on a member's machine, or name the member's file with --config; for a member that has only \
                 flags, `kvorum config` with those flags prints such a file",
            )
        })?;
        LocalMember::of(&installation)
    }

    fn of(installation: &Installation) -> Result<LocalMember, Failure> {
        eprintln!("using the settings in {installation}");
        let settings = installation.load()?;
        IS_LOADED.store(true, Ordering::Relaxed);
        kvorum_backup::use_member_environment(&settings.options.backup.to, settings.environment, ENV_FILE);
        let mut options = settings.options;
        if let Some(former) = &settings.former_data_dir {
            options.data_dir =
                kvorum_datadir::placement::find_data_dir(&options, former).map_err(Failure::error)?;
        }
        Ok(LocalMember { options })
    }

    /// Its client address, with the host by which others reach it, because that host is in its certificate.
    pub fn endpoint(&self) -> String {
        let mut options = self.options.clone();
        if let Ok(Some(roster)) = options.roster() {
            options
                .network
                .advertise_peer
                .get_or_insert_with(|| roster.members[roster.own].address.clone());
        }
        if options.peer_address().is_unspecified() {
            options.network.advertise_peer =
                Some(Address::new("localhost", options.network.listen_peer.port));
        }
        let urls = options.client_urls();
        host_port(urls.first().map_or("", String::as_str)).to_owned()
    }

    /// The certificates that pass the TLS of its client port. They grant no role.
    pub fn identity(&self) -> Identity {
        let port = &self.options.tls;
        let peers = &self.options.peer_tls;
        let shares_certificate = port.cert_file.is_some() && port.cert_file == peers.cert_file;
        let ca_of_peers = peers.trusted_ca_file.as_ref().filter(|_| shares_certificate);
        // If the settings name no CA, the member's certificate vouches for itself.
        let ca_file = ca_of_peers
            .or(port.trusted_ca_file.as_ref())
            .or(port.cert_file.as_ref());
        let is_mutual = port.trusted_ca_file.is_some();
        Identity {
            credentials: None,
            token: None,
            tls: TlsOptions {
                ca_file: ca_file.cloned(),
                cert_file: port.cert_file.clone().filter(|_| is_mutual),
                key_file: port.key_file.clone().filter(|_| is_mutual),
                // Nobody can verify the certificate of `auto-tls`.
                insecure_skip_verify: port.auto && ca_file.is_none(),
            },
        }
    }
}
