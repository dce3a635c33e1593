//! `ui`: serves the web console on its own port.

use clap::Args;
use kvorum_api::port::http;
use kvorum_cli::args::TlsArgs;
use kvorum_cli::failure::{self, Failure};
use kvorum_cli::help::example;
use kvorum_client::TlsOptions;
use kvorum_http::console::ui::{CertificatePolicy, PublicOrigin, Ui, UrlSecret};
use kvorum_options::Address;

use crate::in_background;
use crate::signals::Signals;

/// Serve the web console
#[derive(Args)]
#[command(before_help = example(&["kvorum ui --endpoints 127.0.0.1:2379"]))]
#[command(after_help = "Each member serves the same console at /console/ on its client port.")]
pub struct UiArgs {
    /// Address to listen on
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:3000")]
    listen: String,
    /// Client addresses of members, comma-separated
    #[arg(
        long,
        env = "KVORUM_ENDPOINTS",
        value_name = "HOST:PORT",
        value_delimiter = ',',
        default_value = "127.0.0.1:2379"
    )]
    endpoints: Vec<String>,
    /// Show the given endpoints only, not all members
    #[arg(long)]
    only: bool,
    /// Refuse every request that changes the cluster
    #[arg(long)]
    read_only: bool,
    /// Origins under which a proxy offers this console, comma-separated, such as https://kv.example
    #[arg(long, value_name = "ORIGIN", value_delimiter = ',')]
    cors: Vec<PublicOrigin>,
    /// Let everybody who reaches this console act as the user of --cert [default: only with the printed URL, on loopback and without --cors]
    #[arg(long)]
    lend_certificate: bool,
    #[command(flatten)]
    tls: TlsArgs,
    /// Allow unencrypted connections from other machines, which can then write to the cluster
    #[arg(long)]
    allow_plaintext: bool,
}

/// Serves the console until a signal stops it.
pub fn run(args: UiArgs) -> Result<(), Failure> {
    in_background(execute(args))
}

pub(crate) async fn execute(args: UiArgs) -> Result<(), Failure> {
    let listen: Address = address("--listen", &args.listen)?;
    if !args.allow_plaintext && !listen.is_loopback() {
        let access = if args.read_only { "read from" } else { "write to" };
        return Err(Failure::usage(format!(
            "--listen {listen} would let other machines {access} the cluster without encryption; \
             listen on 127.0.0.1, or add --allow-plaintext if the network is trusted"
        )));
    }
    let tls = TlsOptions::from(&args.tls);
    let (mut endpoints, mut secure) = (Vec::new(), 0);
    for text in args.endpoints.iter().map(|text| text.trim()) {
        if !text.is_empty() {
            let (is_secure, place) = tls.endpoint(text).unwrap_or((false, text));
            endpoints.push(address("--endpoints", place)?.to_string());
            secure += usize::from(is_secure);
        }
    }
    if secure != 0 && secure != endpoints.len() {
        return Err(Failure::usage(
            "--endpoints: write https:// for all endpoints or for none",
        ));
    }
    if endpoints.is_empty() {
        return Err(Failure::usage(
            "--endpoints is empty; give the client address of a member, HOST:PORT",
        ));
    }
    let has_certificate = secure > 0 && tls.cert_file.is_some();
    let certificate_policy = match (has_certificate, args.lend_certificate) {
        (false, true) => {
            return Err(Failure::usage(
                "--lend-certificate needs a client certificate; give --cert, --key and endpoints with TLS",
            ));
        }
        (true, true) => CertificatePolicy::ToAll,
        // A console that is offered to other people asks each of them for a password.
        (true, false) if listen.is_loopback() && args.cors.is_empty() => CertificatePolicy::ToLoopback,
        (_, false) => CertificatePolicy::Never,
    };
    let mut signals = Signals::new()?;
    let listener =
        http::listen(&listen).map_err(|error| Failure::error(error.explain("listen", "--listen")))?;
    let ui = match secure > 0 {
        true => Ui::over_tls(endpoints, !args.only, &tls).map_err(Failure::usage)?,
        false => Ui::new(endpoints, !args.only),
    };
    let mut ui = if args.read_only { ui.read_only() } else { ui };
    let cannot_start =
        |error: std::io::Error| Failure::error(format!("cannot start: {}", failure::os(&error)));
    let mut fragment = String::new();
    if has_certificate && certificate_policy != CertificatePolicy::ToAll {
        let secret = UrlSecret::generate().map_err(cannot_start)?;
        fragment = secret.fragment();
        ui = ui.with_secret(secret);
    }
    let server = ui
        .behind(args.cors)
        .certificate_policy(certificate_policy)
        .start(listener)
        .map_err(cannot_start)?;
    if certificate_policy == CertificatePolicy::ToAll {
        eprintln!(
            "warning: everybody who reaches this console acts as the user of --cert, without a password; put a proxy with a \
             login in front of it"
        );
    }
    for address in server.addresses() {
        println!("console: http://{address}/{fragment} (press Ctrl-C to stop)");
    }
    signals.next().await;
    Ok(())
}

fn address(option: &str, text: &str) -> Result<Address, Failure> {
    text.trim_end_matches('/')
        .parse()
        .map_err(|error| Failure::usage(format!("{option}: {error}")))
}
