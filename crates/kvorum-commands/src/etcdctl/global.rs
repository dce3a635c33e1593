//! The global flags of `etcdctl`, and the clients that they describe.

use std::path::PathBuf;
use std::time::Duration;

use clap::ArgMatches;
use kvorum_cli::password::{check_before_data, parse_user, without_line_end};
use kvorum_client::words::BAD_ENDPOINT;
use kvorum_client::{Client, Credentials, Error, Options, TlsOptions};

use crate::etcdctl::Failed;
use crate::etcdctl::line::text_of;
use crate::etcdctl::print::{Format, Printer};

/// The values of the global flags.
pub struct Global {
    pub endpoints: Vec<String>,
    pub format: Format,
    hex: bool,
    pub access: Access,
}

/// How to connect to the endpoints of one cluster.
#[derive(Clone)]
pub struct Access {
    pub timeout: Duration,
    credentials: Option<Credentials>,
    token: Option<String>,
    tls: TlsOptions,
    /// Endpoints without a scheme use TLS, even without certificate files.
    is_secure: bool,
}

impl Global {
    pub fn read(matches: &ArgMatches) -> Result<Global, Failed> {
        if !text_of(matches, "discovery-srv").is_empty() {
            return Err(Failed::feature("DNS discovery is not supported; set --endpoints"));
        }
        let endpoints = matches.get_many::<String>("endpoints").into_iter().flatten();
        let endpoints = endpoints.map(|endpoint| endpoint.trim().to_owned());
        let endpoints: Vec<String> = endpoints.filter(|endpoint| !endpoint.is_empty()).collect();
        if endpoints.is_empty() {
            let message = "--endpoints is empty; write host:port".to_owned();
            return Err(Failed::connection(Error::Config(message)));
        }
        let format = Format::of(text_of(matches, "write-out"));
        Ok(Global {
            endpoints,
            format: format.ok_or_else(|| Failed::feature("unsupported output format"))?,
            hex: matches.get_flag("hex"),
            access: Access::read(matches, "")?,
        })
    }

    /// A client for all endpoints, which has logged in.
    pub async fn client(&self) -> Result<Client, Failed> {
        self.access.connect(&self.endpoints).await
    }

    /// Like [`Global::client`], for a command that takes its data from standard input.
    pub async fn client_for_input(&self) -> Result<Client, Failed> {
        let client = self.access.client(&self.endpoints)?;
        check_before_data(&client).await?;
        client.log_in().await.map_err(Failed::connection)?;
        self.access.report_outages(&client);
        Ok(client)
    }

    pub fn printer(&self) -> Printer {
        Printer::new(self.format, self.hex)
    }
}

impl Access {
    /// Reads the flags whose names start with `prefix`: empty, or `dest-` for the destination of `make-mirror`.
    pub fn read(matches: &ArgMatches, prefix: &str) -> Result<Access, Failed> {
        let text = |name| Some(text_of(matches, &format!("{prefix}{name}"))).filter(|text| !text.is_empty());
        let is_source = prefix.is_empty();
        let token = is_source.then(|| text("auth-jwt-token")).flatten();
        // `--user="$NAME:$PASSWORD"` with empty variables names no user.
        let user = text("user").filter(|user| token.is_none() && !user.starts_with(':'));
        let credentials = match (user, text("password")) {
            (None, _) => None,
            (Some(user), None) => Some(parse_user(user).map_err(Failed::arguments)?.credentials()?),
            (Some(user), Some(password)) => Some(Credentials {
                user: user.to_owned(),
                password: password.to_owned(),
            }),
        };
        Ok(Access {
            timeout: *matches.get_one("command-timeout").expect("it has a default"),
            credentials,
            token: token.map(|token| without_line_end(token).to_owned()),
            tls: TlsOptions {
                ca_file: text("cacert").map(PathBuf::from),
                cert_file: text("cert").map(PathBuf::from),
                key_file: text("key").map(PathBuf::from),
                insecure_skip_verify: is_source && matches.get_flag("insecure-skip-tls-verify"),
            },
            is_secure: !matches.get_flag(&format!("{prefix}insecure-transport")),
        })
    }

    /// A client that logs in with its first request.
    pub fn client(&self, endpoints: &[String]) -> Result<Client, Failed> {
        let defaults = Options::default();
        // A large list or a hash over a large store may need all of the time. Each endpoint gets its share.
        let share = self.timeout / u32::try_from(endpoints.len().max(1)).unwrap_or(u32::MAX);
        let options = Options {
            endpoints: endpoints
                .iter()
                .map(|text| address(text, self.is_secure))
                .collect(),
            timeout: self.timeout,
            attempt_timeout: share.max(defaults.attempt_timeout),
            credentials: self.credentials.clone(),
            ..defaults
        };
        let client = match &self.token {
            Some(token) => Client::with_token(options, &self.tls, token),
            None => Client::over_tls(options, &self.tls),
        };
        client.map_err(|error| match error.to_string().starts_with(BAD_ENDPOINT) {
            true => error.into(),
            // A file of certificates, or the token.
            false => Failed::arguments(error.to_string()),
        })
    }

    /// A client that has logged in.
    pub async fn connect(&self, endpoints: &[String]) -> Result<Client, Failed> {
        let client = self.client(endpoints)?;
        client.log_in().await.map_err(Failed::connection)?;
        self.report_outages(&client);
        Ok(client)
    }

    /// A call that times out reports that itself, as in etcdctl. Watches and locks retry for longer, and get a notice.
    fn report_outages(&self, client: &Client) {
        let delay = self.timeout.saturating_add(Duration::from_secs(1));
        tokio::spawn(kvorum_cli::outage::report(client.clone(), delay));
    }

    /// A client for one of several endpoints. A refused login ends the command. If the endpoint does not answer, the
    /// inner result has the error, and the command continues with the next endpoint.
    pub async fn connect_to_one(&self, endpoint: &str) -> Result<Result<Client, Error>, Failed> {
        let client = self.client(&[endpoint.to_owned()])?;
        match client.log_in().await {
            Err(refused @ Error::Rejected { .. }) => Err(Failed::connection(refused)),
            login => Ok(login.map(|()| client)),
        }
    }
}

/// Translates an endpoint of etcdctl for the client. An empty host means this machine, and the path of a URL is ignored.
fn address(endpoint: &str, is_secure: bool) -> String {
    let (scheme, address) = match endpoint.split_once("://") {
        Some((scheme @ ("http" | "https"), rest)) => {
            (format!("{scheme}://"), rest.split('/').next().unwrap_or(rest))
        }
        None if !endpoint.starts_with("unix:") => {
            (if is_secure { "https://" } else { "" }.to_owned(), endpoint)
        }
        _ => return endpoint.to_owned(),
    };
    let host = if address.starts_with(':') { "127.0.0.1" } else { "" };
    format!("{scheme}{host}{address}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcdctl::line::Line;

    #[test]
    fn a_malformed_endpoint_and_a_missing_file_have_their_own_exit_codes() {
        for (flag, code) in [("--endpoints=ftp://a:1", 1), ("--cacert=/no/such/file", 128)] {
            let line = Line::parse(vec!["get".into(), flag.into()]).expect("the flag exists");
            let global = Global::read(&line.matches).expect("nothing is opened yet");
            let failed = global.access.client(&global.endpoints).expect_err(flag);
            assert_eq!(failed.code, code, "{failed:?}");
        }
    }

    #[test]
    fn endpoints_are_read_as_by_go() {
        for (endpoint, is_secure, expected) in [
            (":2379", false, "127.0.0.1:2379"),
            ("https://:2379/", false, "https://127.0.0.1:2379"),
            ("http://[::1]:2379/v3", true, "http://[::1]:2379"),
            ("host:2379", true, "https://host:2379"),
            ("unix:///run/k.sock", true, "unix:///run/k.sock"),
            ("unix:k.sock", true, "unix:k.sock"),
        ] {
            assert_eq!(address(endpoint, is_secure), expected);
        }
    }
}
