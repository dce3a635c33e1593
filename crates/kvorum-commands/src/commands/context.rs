//! Saved contexts: the endpoints, certificates and user of a cluster under one name.
//!
//! This file has the command `context`. `file` reads and writes the contexts, and `choice` completes a command line with one.

mod choice;
mod file;

use std::io::Write;
use std::path::{Component, Path, PathBuf};

use clap::{Args, Subcommand};
use kvorum_cli::args::raw_refused;
use kvorum_cli::failure::{self, Failure};
use kvorum_cli::help::example;
use kvorum_cli::password::{UserArg, parse_user};
use kvorum_client::TlsOptions;
use serde_json::json;

pub(crate) use self::choice::{Line, OPTION, innermost, words};
pub use self::choice::{complete_arguments, with_option};
use self::file::{Context, Contexts};
use crate::{Format, Identity, Output, TIMEOUT, block_on, table};

/// The name that selects no context.
const NONE: &str = "none";
const NAME_BYTES_MAX: usize = 100;

/// Save the endpoints, certificates and user of clusters, and switch between them
#[derive(Args)]
#[command(before_help = example(&[
    "kvorum context add prod --endpoints 10.0.0.1:2379,10.0.0.2:2379 --cacert certs/ca.crt",
    "kvorum context use prod",
]))]
#[command(
    after_help = "A command connects to the first of these that is given: --endpoints, --context, KVORUM_ENDPOINTS, \
                  KVORUM_CONTEXT, the current context. The certificates and the user of a context are used only with its own \
                  endpoints. Contexts are saved in kvorum/contexts.json in XDG_CONFIG_HOME or ~/.config."
)]
pub struct ContextArgs {
    #[command(subcommand)]
    command: ContextCommand,
}

#[derive(Subcommand)]
enum ContextCommand {
    /// Save the endpoints, certificates and user of a cluster under a name
    Add(AddArgs),
    /// Make a context the current one, which commands without endpoints use
    Use {
        /// Name of the context, or `none`
        #[arg(value_name = "NAME")]
        context: String,
    },
    /// List the contexts, and mark the one that commands use
    List {
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Format::Text)]
        output: Format,
    },
    /// Remove a context
    Remove {
        /// Name of the context
        #[arg(value_name = "NAME")]
        context: String,
    },
}

// No variables: what the shell exports may belong to another cluster.
#[derive(Args)]
struct AddArgs {
    /// Name of the context
    #[arg(value_parser = parse_name)]
    name: String,
    /// Client addresses of members, comma-separated
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    endpoints: Vec<String>,
    /// User to authenticate as. A given password is saved as plain text; without one, each command asks for it
    #[arg(long, value_name = "NAME[:PASSWORD]", value_parser = parse_user)]
    user: Option<UserArg>,
    /// Read the password from standard input, and save it as plain text
    #[arg(long, requires = "user")]
    save_password: bool,
    /// File with an API token to authenticate with. Each command reads it anew
    #[arg(long, value_name = "FILE", conflicts_with = "user")]
    token_file: Option<PathBuf>,
    /// CA certificates that verify the members' certificates [default: the system's]
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Skip verification of server certificates; for tests only
    #[arg(long)]
    insecure_skip_tls_verify: bool,
    /// Replace the context of this name, if it exists
    #[arg(long)]
    replace: bool,
}

fn parse_name(name: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_alphanumeric() || "-_.@".contains(c);
    if name == NONE {
        return Err(format!("`{NONE}` stands for no context; choose another name"));
    }
    match name.starts_with(char::is_alphanumeric)
        && name.len() <= NAME_BYTES_MAX
        && name.chars().all(is_allowed)
    {
        true => Ok(name.to_owned()),
        false => Err(format!(
            "a name starts with a letter or digit, and has at most {NAME_BYTES_MAX} bytes of letters, digits and `-_.@`"
        )),
    }
}

/// Runs `context`.
///
/// # Errors
/// The arguments are invalid, or the file cannot be read or written.
pub fn run(args: ContextArgs) -> Result<(), Failure> {
    match args.command {
        ContextCommand::Add(args) => block_on(async { add(&args) }),
        ContextCommand::Use { context } => make_current(&context),
        ContextCommand::List { output } => list(output),
        ContextCommand::Remove { context } => remove(&context),
    }
}

/// The names of the saved contexts.
pub(crate) fn names() -> Result<Vec<String>, Failure> {
    Ok(Contexts::read()?.contexts.into_keys().collect())
}

fn add(args: &AddArgs) -> Result<(), Failure> {
    let (name, context) = (&args.name, args.context()?);
    let has_password = context.password.is_some();
    let (path, is_current) = Contexts::update(|all| {
        if all.contexts.insert(name.clone(), context).is_some() && !args.replace {
            return Err(Failure::error(format!(
                "context {name} exists already; add --replace, or choose another name"
            )));
        }
        Ok(all.current.as_ref() == Some(name))
    })?;
    match has_password {
        true => eprintln!(
            "saved context {name} in {}, with the password as plain text; only you can read the file",
            path.display()
        ),
        false => eprintln!("saved context {name} in {}", path.display()),
    }
    // A new context does not become the current one: that would redirect scripts that rely on the default endpoint.
    if !is_current {
        eprintln!("to use it, add --context {name} to a command, or run: kvorum context use {name}");
    }
    Ok(())
}

impl AddArgs {
    /// The context, with absolute paths. Endpoints and certificates are checked without a connection.
    fn context(&self) -> Result<Context, Failure> {
        let given = self.endpoints.iter().map(|text| text.trim());
        let endpoints = given.filter(|text| !text.is_empty()).map(absolute_endpoint);
        let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
        let path =
            |flag, path: &Option<PathBuf>| path.as_deref().map(|path| lasting_file(flag, path)).transpose();
        let tls = TlsOptions {
            ca_file: path("--cacert", &self.cacert)?,
            cert_file: path("--cert", &self.cert)?,
            key_file: path("--key", &self.key)?,
            insecure_skip_verify: self.insecure_skip_tls_verify,
        };
        let token_file = path("--token-file", &self.token_file)?;
        let identity = Identity {
            credentials: None,
            token: token_file.as_deref().map(kvorum_cli::token::read).transpose()?,
            tls,
        };
        identity.client(endpoints.clone(), TIMEOUT)?;
        let with_password = (self.user.as_ref()).filter(|user| self.save_password || user.has_password());
        Ok(Context {
            endpoints,
            user: self.user.as_ref().map(|user| user.name().to_owned()),
            password: with_password.map(UserArg::password).transpose()?,
            token_file,
            cacert: identity.tls.ca_file,
            cert: identity.tls.cert_file,
            key: identity.tls.key_file,
            insecure_skip_tls_verify: self.insecure_skip_tls_verify,
        })
    }
}

fn absolute_endpoint(endpoint: &str) -> Result<String, Failure> {
    match endpoint
        .strip_prefix("unix://")
        .or(endpoint.strip_prefix("unix:"))
    {
        None | Some("") => Ok(endpoint.to_owned()),
        Some(path) => Ok(format!(
            "unix://{}",
            absolute("--endpoints", Path::new(path))?.display()
        )),
    }
}

/// The absolute path of a file that later commands can read again, unlike a pipe.
fn lasting_file(flag: &str, path: &Path) -> Result<PathBuf, Failure> {
    let why = match path.metadata() {
        Ok(metadata) if metadata.is_file() => return absolute(flag, path),
        Ok(_) => "it is not a regular file".to_owned(),
        Err(error) => failure::os(&error),
    };
    Err(Failure::usage(format!(
        "cannot read {}: {why}; check {flag}",
        path.display()
    )))
}

/// Resolves symbolic links only up to the last `..`: tools renew a certificate by changing the target of a link.
fn absolute(flag: &str, path: &Path) -> Result<PathBuf, Failure> {
    let resolved = std::path::absolute(path).and_then(|path| {
        let parts: Vec<Component> = path.components().collect();
        match parts.iter().rposition(|part| *part == Component::ParentDir) {
            Some(at) => {
                let base = PathBuf::from_iter(&parts[..=at]).canonicalize()?;
                Ok(base.join(PathBuf::from_iter(&parts[at + 1..])))
            }
            None => Ok(path),
        }
    });
    let why = match resolved {
        Ok(path) if path.to_str().is_some() => return Ok(path),
        Ok(_) => "it is not UTF-8".to_owned(),
        Err(error) => failure::os(&error),
    };
    Err(Failure::usage(format!(
        "cannot save the path {}: {why}; check {flag}",
        path.display()
    )))
}

fn make_current(name: &str) -> Result<(), Failure> {
    let (_, endpoints) = Contexts::update(|all| {
        let context = (name != NONE).then(|| all.get(name)).transpose()?;
        let endpoints = context.map(|context| context.endpoints.join(","));
        all.current = endpoints.is_some().then(|| name.to_owned());
        Ok(endpoints)
    })?;
    match endpoints {
        Some(endpoints) => eprintln!("the current context is {name} ({endpoints})"),
        None => eprintln!("no context is current"),
    }
    warn_of_variables();
    Ok(())
}

fn warn_of_variables() {
    if let Some(variable) = choice::overriding_variable() {
        eprintln!("warning: {variable} is set, and takes precedence over the current context");
    }
}

fn remove(name: &str) -> Result<(), Failure> {
    let (_, was_current) = Contexts::update(|all| {
        all.get(name)?;
        all.contexts.remove(name);
        Ok(all.current.take_if(|current| current == name).is_some())
    })?;
    match was_current {
        true => eprintln!("removed context {name}; no context is current"),
        false => eprintln!("removed context {name}"),
    }
    Ok(())
}

fn list(format: Format) -> Result<(), Failure> {
    let all = Contexts::read()?;
    let in_use = choice::implied(&all);
    let mut out = Output::start();
    match format {
        Format::Raw => return Err(raw_refused()),
        Format::Json => {
            for (name, context) in &all.contexts {
                out.json(&json!({
                    "name": name,
                    "is_current": all.current.as_ref() == Some(name),
                    "is_in_use": in_use.as_ref() == Some(name),
                    "endpoints": context.endpoints,
                    "user": context.user,
                    "has_password": context.password.is_some(),
                    "token_file": context.token_file,
                    "cacert": context.cacert,
                    "cert": context.cert,
                    "key": context.key,
                    "insecure_skip_tls_verify": context.insecure_skip_tls_verify,
                }))?;
            }
        }
        Format::Text if all.contexts.is_empty() => {
            eprintln!("no context is saved; to save one: kvorum context add NAME --endpoints HOST:PORT");
        }
        Format::Text => {
            let mut rows = vec![
                ["", "NAME", "ENDPOINTS", "USER", "CA", "CERTIFICATE"]
                    .map(String::from)
                    .to_vec(),
            ];
            let contexts = all.contexts.iter();
            rows.extend(contexts.map(|(name, context)| row(name, context, in_use.as_ref() == Some(name))));
            out.write_all(table::aligned_left_from(0, &rows).as_bytes())?;
            out.flush()?;
            warn_of_variables();
        }
    }
    out.end()
}

fn row(name: &str, context: &Context, is_in_use: bool) -> Vec<String> {
    let path = |path: &Option<PathBuf>| {
        path.as_ref()
            .map_or("-".to_owned(), |path| path.display().to_string())
    };
    vec![
        if is_in_use { "*" } else { " " }.to_owned(),
        name.to_owned(),
        context.endpoints.join(","),
        match (&context.user, &context.password) {
            (Some(user), Some(_)) => format!("{user} (password saved)"),
            (Some(user), None) => user.clone(),
            (None, _) if context.token_file.is_some() => "(token)".to_owned(),
            (None, _) => "-".to_owned(),
        },
        match context.insecure_skip_tls_verify {
            true => "(no verification)".to_owned(),
            false => path(&context.cacert),
        },
        path(&context.cert),
    ]
}
