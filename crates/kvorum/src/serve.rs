//! `serve`: the merged configuration, and the process of a member (log, open files, signals, systemd, exit).
//!
//! The first SIGTERM or SIGINT stops the member gracefully; a second one ends the process at once.

mod allocator;
mod log;
mod notify;
mod process;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Args;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::password::parse_user;
use kvorum_commands::settings::config::{Configuration, Flags, ServeSettings, Sources, memory};
use kvorum_commands::settings::start::{EnvFile, StoreFlags, Variables};
use kvorum_datadir::placement::find_data_dir;
use kvorum_options::standby::StandbyOptions;
use kvorum_runtime::ending::ServeError;
use kvorum_runtime::threads::standby::check_standby;
use kvorum_server::{Observer, serve};

/// Run a member
#[derive(Args)]
#[command(before_help = example(&[
    "kvorum serve --name a --data-dir /var/lib/kvorum --listen-client 127.0.0.1:2379",
]))]
#[command(after_help = "`kvorum serve -h` shows the common settings, and `kvorum serve --help` shows all.")]
pub struct ServeArgs {
    /// Stop when standard input closes: so `demo` stops its members, even if it is killed
    #[arg(long, hide = true)]
    until_stdin_closes: bool,
    /// Subdirectory of the data directory in which an earlier systemd unit kept the data; it is used if it exists
    #[arg(
        long,
        env = "KVORUM_FORMER_DATA_DIR",
        hide_short_help = true,
        value_name = "NAME"
    )]
    former_data_dir: Option<PathBuf>,
    #[command(flatten)]
    source: SourceArgs,
}

#[derive(Args)]
pub struct SourceArgs {
    /// Configuration file in TOML; its keys are the names of the flags
    #[arg(long, env = "KVORUM_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// File with environment variables; the environment takes precedence. Without this flag, `.env` is read for
    /// SERVER_*, ROUTER_* and SERVICE_* if it sets SERVICE_RAFT_NODE_ID; with an empty name, no file is read
    // Not a `PathBuf`: clap refuses an empty path.
    #[arg(long, hide_short_help = true, value_name = "FILE")]
    env_file: Option<OsString>,
    /// The replaced program under whose name this one was started
    #[arg(long, hide = true)]
    started_as: Option<String>,
    /// The command line had no command, like those of the replaced programs
    #[arg(long, hide = true)]
    without_command: bool,
    #[command(flatten)]
    flags: Flags,
    // Keep this last: its heading in the help applies to all arguments after it.
    #[command(flatten)]
    store_flags: StoreFlags,
}

impl SourceArgs {
    fn is_started_as_replaced(&self) -> bool {
        self.started_as.is_some() || self.without_command
    }

    pub fn load(&self) -> Result<Configuration, Failure> {
        let default = match self.is_started_as_replaced() {
            true => EnvFile::Default,
            false => EnvFile::DefaultOfMember,
        };
        let file = EnvFile::of(self.env_file.as_deref().map(Path::new), default);
        let variables = Variables::read(std::env::vars_os(), file, Path::new(""))?;
        Configuration::load(Sources {
            file: self.config.as_deref(),
            variables: &variables,
            flags: &self.flags,
            store_flags: &self.store_flags,
            started_as: self.started_as.as_deref(),
        })
    }
}

/// Asks for a missing password and reads the certificates, so that a mistake ends the command as a usage error.
fn prepare_standby(standby: &mut StandbyOptions) -> Result<(), Failure> {
    if let Some(user) = &mut standby.user
        && user.password.is_none()
    {
        user.password = Some(parse_user(&user.name).map_err(Failure::usage)?.password()?);
    }
    check_standby(standby).map_err(|why| Failure::usage(format!("--standby-of: {why}")))
}

/// Runs `serve` until the member is stopped.
pub fn run(args: ServeArgs) -> Result<(), Failure> {
    if !args.source.is_started_as_replaced() {
        args.source.store_flags.refuse_lone_port()?;
    }
    let Configuration {
        mut settings,
        warnings,
        mut notes,
        ..
    } = args.source.load()?;
    if settings.serve.standby.is_on() {
        prepare_standby(&mut settings.serve.standby)?;
    }
    if let Some(former) = &args.former_data_dir
        && !settings.in_memory
    {
        let chosen = find_data_dir(&settings.serve, former).map_err(Failure::error)?;
        if chosen != settings.serve.data_dir {
            notes.push(format!("using the former data directory {}", chosen.display()));
            settings.serve.data_dir = chosen;
        }
    }
    let run = Run {
        settings,
        warnings,
        notes,
        until_stdin_closes: args.until_stdin_closes,
    };
    run_member(run, |_, _| ())
}

/// The parameters of [`run_member`].
pub struct Run {
    pub settings: ServeSettings,
    /// Warnings about the configuration, one line each.
    pub warnings: Vec<String>,
    /// Messages for the log at start, one line each.
    pub notes: Vec<String>,
    /// Stop the member when its standard input is closed.
    pub until_stdin_closes: bool,
}

/// Runs a member until it is stopped by a signal or by the end of standard input. If it ends by itself, `on_error` gets the error
/// and its message.
pub fn run_member(run: Run, on_error: impl FnOnce(&ServeError, &str)) -> Result<(), Failure> {
    process::refuse_huge_pages();
    log::start(&run.settings.log)?;
    for warning in &run.warnings {
        tracing::warn!("{warning}");
    }
    for note in &run.notes {
        tracing::info!("{note}");
    }
    let mut options = run.settings.serve;
    tracing::info!("{}", memory::summary(&options));
    // The directory is deleted when this function returns.
    let temporary = run.settings.in_memory.then(tempfile::tempdir).transpose();
    let temporary = temporary.map_err(|error| {
        Failure::error(format!(
            "cannot create a temporary directory: {}",
            kvorum_cli::failure::os(&error)
        ))
    })?;
    if let Some(directory) = &temporary {
        options.data_dir = directory.path().join("data");
    }
    process::raise_open_files();
    allocator::keep_within(options.memory_budget);
    let spelling = options.spelling.clone();
    let failed = |error: ServeError| {
        let message = error.spelled(&spelling);
        on_error(&error, &message);
        Failure::error(message)
    };
    let stop = process::Stop::new();
    stop.on_signals()?;
    if run.until_stdin_closes {
        stop.on_stdin_closed(options.serving.stop_delay + options.serving.drain_timeout);
    }
    let mut must_restart = false;
    let mut observer = Observer::default().on_restart(|| must_restart = true);
    if let Some(mut supervisor) = notify::Supervisor::find() {
        observer = observer.on_availability(move |now| supervisor.report(now));
    }
    if options
        .network
        .listen_client
        .iter()
        .any(|address| address.port == 0)
    {
        // The caller has no other way to learn the port.
        observer = observer.on_ready(|urls| println!("{}", urls.join(",")));
    }
    serve(options, stop.requested(), observer).map_err(failed)?;
    if must_restart && !stop.is_requested() {
        drop(temporary);
        return Err(process::start_anew());
    }
    Ok(())
}
