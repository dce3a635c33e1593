//! The flags of `serve` with which a member follows a running etcd.

use std::path::PathBuf;

use clap::Args;
use kvorum_cli::failure::Failure;
use kvorum_cli::password::{UserArg, parse_user};
use kvorum_server::runtime::FollowOptions;

#[derive(Args)]
#[command(next_help_heading = "Follow etcd")]
pub(super) struct FollowArgs {
    /// Copy the etcd with these client URLs, and serve only reads and watches until `kvorum promote`
    #[arg(long, env = "KVORUM_FOLLOW", value_name = "URLS", value_delimiter = ',')]
    follow: Vec<String>,
    /// CA certificates that verify etcd
    #[arg(
        long,
        env = "KVORUM_FOLLOW_CACERT",
        value_name = "FILE",
        requires = "follow",
        hide_short_help = true
    )]
    follow_cacert: Option<PathBuf>,
    /// Client certificate for etcd
    #[arg(long, env = "KVORUM_FOLLOW_CERT", value_name = "FILE", requires_all = ["follow", "follow_key"], hide_short_help = true)]
    follow_cert: Option<PathBuf>,
    /// Private key of that certificate
    #[arg(
        long,
        env = "KVORUM_FOLLOW_KEY",
        value_name = "FILE",
        requires = "follow_cert",
        hide_short_help = true
    )]
    follow_key: Option<PathBuf>,
    /// A user of etcd with the role root. Other users of this machine can see a password in a flag, but not in the variable
    #[arg(
        long,
        env = "KVORUM_FOLLOW_USER",
        hide_env_values = true,
        value_name = "NAME[:PASSWORD]",
        value_parser = parse_user,
        requires = "follow",
        hide_short_help = true
    )]
    follow_user: Option<UserArg>,
    /// The --quota-backend-bytes of an etcd 3.4 or 3.5 whose client URLs do not serve /metrics
    #[arg(
        long,
        env = "KVORUM_FOLLOW_QUOTA_BYTES",
        value_name = "BYTES",
        requires = "follow",
        hide_short_help = true
    )]
    follow_quota_bytes: Option<u64>,
}

impl FollowArgs {
    /// `None` without `--follow`.
    pub(super) fn options(&self) -> Result<Option<FollowOptions>, Failure> {
        if self.follow.is_empty() {
            return Ok(None);
        }
        let mut options = FollowOptions::default();
        options.endpoints.clone_from(&self.follow);
        options.tls.ca_file.clone_from(&self.follow_cacert);
        options.tls.cert_file.clone_from(&self.follow_cert);
        options.tls.key_file.clone_from(&self.follow_key);
        options.quota_bytes = self.follow_quota_bytes;
        options.credentials = self.follow_user.as_ref().map(UserArg::credentials).transpose()?;
        options
            .validate()
            .map_err(|why| Failure::usage(format!("--follow: {why}")))?;
        Ok(Some(options))
    }
}
