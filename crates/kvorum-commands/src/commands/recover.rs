//! `recover` restores the cluster of the member on this machine in place. `kvorum_lifecycle::recover` has the steps.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::{Args, ValueEnum};
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::moment::{self, Moment};
use kvorum_cli::password::{UserArg, parse_user};
use kvorum_cli::progress;
use kvorum_client::proto::etcd::AuthUserListRequest;
use kvorum_lifecycle::recover::{self, AccountChoice, Consent, Given, Operator, Request};
use kvorum_lifecycle::restore::Progress;

use crate::TIMEOUT;
use crate::commands::backup::moment_of;
use crate::commands::restore::backup_location;
use crate::inspect::guard;
use crate::local::LocalMember;

const AFTER_HELP: &str = "\
Run it on the machine of one member, while the other members run or wait. It shows what will be lost before it changes anything. \
Old data is set aside, and the settings and the location of the backup stay. The cluster continues at a higher revision, without the \
history, so that watchers start over. To create a copy of a cluster, use `kvorum restore`.";

#[derive(Clone, Copy, ValueEnum)]
enum AccountsArg {
    /// Keep those that the cluster had last. After a break-in, they include the intruder's
    Newest,
    /// Take those of the source. Deleted users and old passwords come back
    Source,
}

impl From<AccountsArg> for AccountChoice {
    fn from(choice: AccountsArg) -> AccountChoice {
        match choice {
            AccountsArg::Newest => AccountChoice::Newest,
            AccountsArg::Source => AccountChoice::Source,
        }
    }
}

/// Restore this cluster in place, after a quorum loss or to an earlier time
#[derive(Args)]
#[command(before_help = example(&["kvorum recover", "kvorum recover --at 14:05"]))]
#[command(after_help = format!("{AFTER_HELP}\n{}", moment::HELP))]
pub struct RecoverArgs {
    /// Configuration file of the member on this machine [default: /etc/kvorum/kvorum.toml]
    #[arg(long, env = "KVORUM_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Time or revision to recover from the backup (point-in-time recovery)
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    at: Option<Moment>,
    /// Backup, snapshot or data directory to recover from [default: the newest of the cluster's backup and its members]
    #[arg(long, value_name = "LOCATION")]
    from: Option<PathBuf>,
    /// Users, roles and state of authentication of the recovered cluster. Needed only if those of the source are not the newest
    #[arg(long, value_enum, value_name = "WHICH")]
    accounts: Option<AccountsArg>,
    /// Members whose machines are gone for good, comma-separated. If they still run, this can cause a split brain
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    lost: Vec<String>,
    /// Accept a source of another cluster, one that was recovered before, or a quorum at new addresses. With --yes, also go on if a
    /// check is not possible, or if the source lacks writes
    #[arg(long)]
    force: bool,
    /// Check the source and show the plan, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// User with the role root. Needed only if the cluster has a leader and authentication, but no mTLS between its members
    #[arg(long, env = "KVORUM_USER", hide_env_values = true, value_name = "NAME[:PASSWORD]", value_parser = parse_user)]
    user: Option<UserArg>,
    #[command(flatten)]
    token: kvorum_cli::token::TokenArgs,
}

/// Runs `recover`.
pub fn run(args: RecoverArgs) -> Result<(), Failure> {
    let from = args.from.as_deref().map(|from| match backup_location(from) {
        Some(location) => Given::Location(location.to_owned()),
        None => Given::Path(from.to_owned()),
    });
    if let (Some(Given::Path(path)), Some(_)) = (&from, args.at) {
        return Err(Failure::usage(format!(
            "{} is not the location of a backup, and only a backup allows point-in-time recovery; check it, or remove --at",
            path.display()
        )));
    }
    let member = LocalMember::load(args.config.as_deref()).inspect_err(|_| {
        eprintln!("note: a cluster with etcd's flags is recovered with --force-new-cluster or `etcdutl snapshot restore`");
    })?;
    let request = Request {
        at: args.at.map(|at| moment_of(Some(at))),
        from,
        lost: args.lost.clone(),
        force: args.force,
        accounts: args.accounts.map(AccountChoice::from),
    };
    let options = member.options.clone();
    let mut terminal = Terminal {
        args,
        member,
        shown_at: Instant::now(),
    };
    recover::run(options, &request, &mut terminal).map_err(Failure::error)
}

struct Terminal {
    args: RecoverArgs,
    member: LocalMember,
    /// The time of the last output.
    shown_at: Instant,
}

impl Operator for Terminal {
    fn tell(&mut self, line: &str) {
        // A closed pipe must not end the command halfway.
        let _ = writeln!(io::stdout(), "{line}");
        self.shown_at = Instant::now();
    }

    fn config(&self) -> Option<&Path> {
        self.args.config.as_deref()
    }

    fn show<T>(&mut self, work: impl FnOnce(Progress<'_>) -> T) -> T {
        progress::shown_since(&mut self.shown_at, work)
    }

    fn authorize(&mut self, client_urls: Vec<String>) -> Result<(), String> {
        let proved = block_on(async {
            let mut identity = self.member.identity();
            identity.token = self.args.token.token(self.args.user.as_ref())?;
            let user = self.args.user.as_ref().filter(|_| identity.token.is_none());
            identity.credentials = user.map(UserArg::credentials).transpose()?;
            // Only the role root may list the users.
            identity
                .client(client_urls, TIMEOUT)?
                .user_list(AuthUserListRequest {})
                .await?;
            Ok(())
        });
        proved.map_err(|why| {
            format!("without mTLS between the members, a recovery needs --user with the role root: {why}")
        })
    }

    fn choose_accounts(&mut self) -> Result<Option<AccountChoice>, String> {
        if self.args.yes || !guard::can_ask() {
            return Ok(None);
        }
        let mut out = io::stdout();
        let mut answer = String::new();
        write!(
            out,
            "Which accounts should the recovered cluster have? [newest/source] "
        )
        .and_then(|()| out.flush())
        .and_then(|()| io::stdin().read_line(&mut answer))
        .map_err(|error| format!("nothing was changed, because the terminal has failed: {error}"))?;
        Ok(AccountsArg::from_str(answer.trim(), true)
            .ok()
            .map(AccountChoice::from))
    }

    fn is_dry_run(&self) -> bool {
        self.args.dry_run
    }

    fn confirm(&mut self, question: &str, consent: Consent) -> Result<bool, String> {
        let RecoverArgs {
            dry_run, yes, force, ..
        } = self.args;
        if consent == Consent::Forced && !force && !dry_run {
            return Err("nothing was changed, because of the warnings above; make sure that those members cannot run, and add --force".to_owned());
        }
        if !dry_run && !yes && guard::can_ask() {
            let is_confirmed = block_on(guard::ask(question))?;
            return if is_confirmed {
                Ok(true)
            } else {
                Err("nothing was changed".to_owned())
            };
        }
        self.tell(question);
        if dry_run {
            self.tell("This was a dry run, so nothing was changed.");
            Ok(false)
        } else if !yes {
            Err("nothing was changed, because there is no terminal to ask on; confirm with --yes".to_owned())
        } else if consent == Consent::Informed && !force {
            Err("nothing was changed, because of the warnings above; confirm on a terminal without --yes, or add --force".to_owned())
        } else {
            Ok(true)
        }
    }
}

fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime
        .map_err(|error| error.to_string())?
        .block_on(work)
        .map_err(|failure| failure.to_string())
}
