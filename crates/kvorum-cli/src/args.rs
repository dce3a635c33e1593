//! Options of all client commands: endpoints, credentials, TLS and output format.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use kvorum_client::{Client, Credentials, Error, Options, TlsOptions};
use kvorum_model::shell;
use kvorum_model::units::{format_duration, parse_bool, parse_duration};

use crate::context;
use crate::failure::Failure;
use crate::password::{UserArg, parse_user};
use crate::token::{Token, TokenArgs};

/// How long a command waits for a response before it prints the reason for the delay.
const NOTICE_DELAY: Duration = Duration::from_secs(1);
/// The address that a command uses if nothing names another.
pub const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";

/// Output format of results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Human-readable text
    Text,
    /// JSON; one value per line if there are several
    Json,
    /// Raw bytes, for `get` and `ls` only. A single value is printed without a newline. In lists, a NUL byte follows
    /// each key and each value
    Raw,
}

/// Default timeout of an operation.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// Default timeout per operation in long-running commands such as `import`. Long enough to outlast a leader election.
pub const LONG_TIMEOUT: Duration = Duration::from_secs(60);

/// True if a path argument means standard input or output.
pub fn is_dash(path: &OsStr) -> bool {
    path.as_bytes() == b"-"
}

/// Stands in an error for an argument that may be a secret.
pub const CONCEALED: &str = "***";

/// Whether an unexpected argument looks like a flag, so that an error may repeat it. Any other may be a password or a value.
pub fn looks_like_flag(argument: &str) -> bool {
    let is_of_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '_';
    match argument.strip_prefix("--") {
        Some(name) => !name.starts_with('-') && name.chars().all(is_of_name),
        None => argument.starts_with('-') && argument.len() <= 2,
    }
}

/// The error of commands that do not support [`Format::Raw`].
pub fn raw_refused() -> Failure {
    Failure::usage("-o raw is supported by `get` and `ls` only")
}

/// Client options of a command.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Client options")]
pub struct ClientArgs {
    /// Client addresses of members, comma-separated
    #[arg(
        long,
        env = "KVORUM_ENDPOINTS",
        value_name = "HOST:PORT",
        value_delimiter = ',',
        default_value = DEFAULT_ENDPOINT
    )]
    pub endpoints: Vec<String>,
    /// Time limit of an operation, retries included [default: 10s; status: 2s for each server; compact, defrag,
    /// export, import, member, send, snapshot and undo: 60s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
    /// User to authenticate as. The password is read from standard input if omitted
    #[arg(
        id = "caller",
        long = "user",
        env = "KVORUM_USER",
        hide_env_values = true,
        value_name = "NAME[:PASSWORD]",
        value_parser = parse_user
    )]
    pub user: Option<UserArg>,
    #[allow(missing_docs)]
    #[command(flatten)]
    pub token: TokenArgs,
    // No doc comment is needed: each option in `TlsArgs` has its own help text.
    #[allow(missing_docs)]
    #[command(flatten)]
    pub tls: TlsArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Text)]
    pub output: Format,
}

/// TLS options. They have the same names as in `etcdctl`.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "TLS options")]
pub struct TlsArgs {
    /// CA certificates that verify the members' certificates [default: the system's]
    #[arg(long, env = "KVORUM_CACERT", value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate
    #[arg(long, env = "KVORUM_CERT", value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(id = "private-key", long = "key", env = "KVORUM_KEY", value_name = "FILE")]
    key: Option<PathBuf>,
    /// Skip verification of server certificates; for tests only
    #[arg(long, env = "KVORUM_INSECURE_SKIP_TLS_VERIFY", value_parser = parse_bool)]
    insecure_skip_tls_verify: bool,
}

/// Credentials and certificates of the user.
#[derive(Clone, Debug, Default)]
pub struct Identity {
    /// User name and password.
    pub credentials: Option<Credentials>,
    /// An API token, which takes the place of the credentials.
    pub token: Option<Token>,
    /// The client certificate, and the CA certificates that verify servers.
    pub tls: TlsOptions,
}

impl Identity {
    /// Creates a client for these endpoints.
    pub fn client(&self, endpoints: Vec<String>, timeout: Duration) -> Result<Client, Error> {
        let options = Options {
            endpoints,
            timeout,
            credentials: self.credentials.clone(),
            ..Options::default()
        };
        match &self.token {
            Some(Token(token)) => Client::with_token(options, &self.tls, token),
            None => Client::over_tls(options, &self.tls),
        }
    }
}

impl From<&TlsArgs> for TlsOptions {
    fn from(args: &TlsArgs) -> Self {
        TlsOptions {
            ca_file: args.cacert.clone(),
            cert_file: args.cert.clone(),
            key_file: args.key.clone(),
            insecure_skip_verify: args.insecure_skip_tls_verify,
        }
    }
}

impl ClientArgs {
    /// Creates a client, with `timeout` as the default for `--timeout`. Rejects `-o raw`, which most commands do not
    /// support.
    pub fn client(&self, timeout: Duration) -> Result<Client, Failure> {
        if self.raw() {
            return Err(raw_refused());
        }
        self.any_client(timeout)
    }

    /// Like [`ClientArgs::client`], but also accepts [`Format::Raw`].
    pub fn any_client(&self, timeout: Duration) -> Result<Client, Failure> {
        let timeout = self.timeout.unwrap_or(timeout);
        if timeout < Duration::from_millis(1) {
            let given = format_duration(timeout);
            return Err(Failure::usage(format!(
                "--timeout {given} is too short; give at least 1ms"
            )));
        }
        let client = self.identity()?.client(self.given_endpoints(), timeout)?;
        tokio::spawn(crate::outage::report(client.clone(), NOTICE_DELAY));
        Ok(client)
    }

    /// The credentials and certificates of the user. Reads the password from standard input if it was not given.
    pub fn identity(&self) -> Result<Identity, Failure> {
        crate::advice::set_connection(self.given_endpoints().len(), || self.connection_words());
        let token = self.token.token(self.user.as_ref())?;
        let user = self.user.as_ref().filter(|_| token.is_none());
        Ok(Identity {
            credentials: user.map(UserArg::credentials).transpose()?,
            token,
            tls: (&self.tls).into(),
        })
    }

    /// The endpoints without empty ones.
    pub fn given_endpoints(&self) -> Vec<String> {
        let given = self.endpoints.iter().filter(|text| !text.trim().is_empty());
        given.cloned().collect()
    }

    /// The options that another command needs to reach the same cluster as the same user, as words of a shell. They
    /// lack the password, and the credentials that the environment or the context already gives.
    pub fn connection_words(&self) -> Vec<String> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let context = context::in_use();
        // Endpoints from the environment are named too, because the variable may have been set for this command only.
        let is_default_implied = variable("KVORUM_ENDPOINTS").is_none() && !context::may_apply();
        let endpoints = is_default_implied.then(|| DEFAULT_ENDPOINT.to_owned());
        let is_supplied = |flag: &str| context.is_some_and(|context| context.supplied.contains(&&flag[2..]));
        let user = variable("KVORUM_USER").and_then(|user| parse_user(&user).ok());
        let name = |user: &Option<UserArg>| user.as_ref().map(|user| user.name().to_owned());
        let options = [
            // Also for the current context, which may change before the command runs.
            ("--context", context.map(|context| context.name.clone()), None),
            (
                "--endpoints",
                Some(crate::advice::endpoint_list(&self.endpoints)),
                endpoints,
            ),
            ("--user", name(&self.user), name(&user)),
            (
                "--token-file",
                self.token.flag().map(|file| file.display().to_string()),
                None,
            ),
            ("--cacert", path(&self.tls.cacert), variable("KVORUM_CACERT")),
            ("--cert", path(&self.tls.cert), variable("KVORUM_CERT")),
            ("--key", path(&self.tls.key), variable("KVORUM_KEY")),
        ];
        let mut words = Vec::new();
        for (flag, given, implied) in options {
            if let Some(given) = given.filter(|given| Some(given) != implied.as_ref() && !is_supplied(flag)) {
                words.extend([flag.to_owned(), shell::word(&given)]);
            }
        }
        if self.tls.insecure_skip_tls_verify && !is_supplied("--insecure-skip-tls-verify") {
            words.push("--insecure-skip-tls-verify".to_owned());
        }
        words
    }

    /// True if the output format is JSON.
    pub fn json(&self) -> bool {
        self.output == Format::Json
    }

    /// True if the output format is [`Format::Raw`].
    pub fn raw(&self) -> bool {
        self.output == Format::Raw
    }
}
