//! `cert`: creates a certificate authority, and certificates for members and clients. It is for users without a public
//! key infrastructure. Members and clients also work with certificates of other authorities.

mod renewal;

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use kvorum_cli::failure::{self, Failure};
use kvorum_cli::help::example;
use kvorum_cli::text;
use kvorum_model::units::parse_duration;
use kvorum_tls::Hosts;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};

use crate::new_file::NewFile;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// PEM headers of the older key formats PKCS #1 and SEC 1, which rcgen cannot read.
const OLD_KEYS: [&str; 2] = ["BEGIN RSA PRIVATE KEY", "BEGIN EC PRIVATE KEY"];
/// Validity of a certificate authority, in days.
const AUTHORITY_DAYS: u32 = 3650;
/// Certificates are backdated by this much, to allow for clock skew between machines.
const DRIFT: Duration = Duration::from_secs(3600);
/// Every member certificate includes these hosts, so that it is valid for local connections.
const LOCAL: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Create and renew certificates for members and clients
#[derive(Args)]
#[command(before_help = example(&["kvorum cert member a --host 10.0.0.1", "kvorum cert client alice", "kvorum cert --replace"]))]
#[command(args_conflicts_with_subcommands = true, arg_required_else_help = true)]
#[command(
    after_help = "The first run also creates a certificate authority (CA): ca.crt, which all members and clients need, \
                        and ca.key, which signs certificates. Keep ca.key on one safe machine. Without a command, --replace renews \
                        the certificates of all members and clients in the directory."
)]
pub struct CertArgs {
    #[command(subcommand)]
    what: Option<CertCommand>,
    #[command(flatten)]
    all: Files,
}

#[derive(Subcommand)]
enum CertCommand {
    /// Create a certificate for a member
    Member {
        /// Name of the member
        name: String,
        /// Host names and IP addresses by which clients and other members reach the member, comma-separated
        /// [default with --replace: those of the replaced certificate]
        #[arg(long, value_name = "HOST,...", value_delimiter = ',')]
        host: Vec<String>,
        #[command(flatten)]
        files: Files,
    },
    /// Create a certificate for a client
    Client {
        /// Name of the user; becomes the common name of the certificate
        user: String,
        #[command(flatten)]
        files: Files,
    },
}

#[derive(Args)]
struct Files {
    /// Directory of the certificates and keys
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,
    /// Replace the certificate and key if they exist
    #[arg(long)]
    replace: bool,
    /// Time until the certificate expires
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = parse_validity)]
    valid: Duration,
}

/// A bare number means seconds, and is refused because its author means days.
fn parse_validity(text: &str) -> Result<Duration, String> {
    let valid = parse_duration(text)?;
    let has_unit = text.ends_with(|c: char| c.is_ascii_alphabetic());
    match has_unit && !valid.is_zero() && valid <= AUTHORITY_DAYS * DAY {
        true => Ok(valid),
        false => Err(format!(
            "write a time of up to {AUTHORITY_DAYS}d with its unit, for example 90d"
        )),
    }
}

/// Writes a certificate and its key, or renews all of them.
///
/// # Errors
/// The certificate or its key exists and `--replace` is not set, or a file cannot be written.
pub fn run(args: &CertArgs) -> Result<(), Failure> {
    let made = match &args.what {
        None if args.all.replace => return renewal::renew_all(&args.all),
        None => {
            return Err(Failure::usage(
                "name a `member` or a `client`, or renew all certificates with --replace",
            ));
        }
        Some(CertCommand::Member { name, host, files }) => {
            let hosts = match checked(host)? {
                none if none.is_empty() => (former_hosts(files, name)).map_err(|why| {
                    Failure::error(why).advise("name the member's hosts with --host HOST,...")
                })?,
                given => given,
            };
            let made = create_and_compare(files, name, of_member(&hosts)?, &hosts)?;
            if hosts.is_empty() {
                eprintln!(
                    "the certificate is valid on this machine only; add other host names with --host HOST,..."
                );
            }
            made
        }
        Some(CertCommand::Client { user, files }) => create_and_compare(files, user, of_client(), &[])?,
    };
    for path in made {
        println!("{}", path.display());
    }
    Ok(())
}

/// Creates `dir/name.crt`, a certificate for localhost that several members can share. Also creates a certificate
/// authority if `dir` has none.
///
/// # Errors
/// Fails if `name` is invalid, the authority in `dir` is unusable, or a file cannot be written.
pub fn for_this_machine(dir: &Path, name: &str) -> Result<(), Failure> {
    let files = Files {
        dir: dir.to_owned(),
        replace: true,
        valid: 365 * DAY,
    };
    create(&files, name, of_member(&[])?).map(drop)
}

/// The hosts of the certificate that `--replace` replaces, without those that every member certificate has.
fn former_hosts(files: &Files, name: &str) -> Result<Vec<String>, String> {
    let path = files.dir.join(format!("{name}.crt"));
    if !files.replace || !path.exists() {
        return Ok(Vec::new());
    }
    let mut hosts = Hosts::in_file("the replaced certificate", &path)?;
    hosts.retain(|host| !LOCAL.contains(&host.as_str()));
    Ok(hosts)
}

/// Like [`create`]. Warns about changes from a replaced certificate that would cut its owner off.
fn create_and_compare(
    files: &Files,
    name: &str,
    params: CertificateParams,
    hosts: &[String],
) -> Result<Vec<PathBuf>, Failure> {
    // A certificate that cannot be read has no hosts to lose.
    let mut lost = former_hosts(files, name).unwrap_or_default();
    lost.retain(|former| !hosts.iter().any(|host| host.eq_ignore_ascii_case(former)));
    let has_authority = files.dir.join("ca.crt").exists();
    let made = create(files, name, params)?;
    if !lost.is_empty() {
        eprintln!(
            "warning: the new certificate is no longer valid for {}",
            lost.join(", ")
        );
    }
    if files.replace && !has_authority {
        eprintln!(
            "warning: {} had no CA, so a new one signed this certificate; to renew a certificate of an existing \
             cluster, set --dir to the directory of its ca.crt and ca.key",
            files.dir.display()
        );
    }
    Ok(made)
}

/// The values of `--host`, without surrounding spaces.
fn checked(hosts: &[String]) -> Result<Vec<String>, Failure> {
    for host in hosts {
        // Check the host here, because rcgen accepts any ASCII text as a host name.
        let is_legal = match host.trim().strip_prefix("*.") {
            Some(domain) => matches!(ServerName::try_from(domain), Ok(ServerName::DnsName(_))),
            None => ServerName::try_from(host.trim()).is_ok(),
        };
        if !is_legal {
            return Err(Failure::usage(format!(
                "--host: `{host}` is not a host name or IP address; write it without scheme and port"
            )));
        }
    }
    Ok(hosts.iter().map(|host| host.trim().to_owned()).collect())
}

fn of_client() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params
}

fn of_member(hosts: &[String]) -> Result<CertificateParams, Failure> {
    let mut hosts = [hosts, &LOCAL.map(str::to_owned)].concat();
    hosts.sort_unstable();
    hosts.dedup();
    let mut params = CertificateParams::new(hosts)
        .map_err(|error| Failure::usage(format!("--host: {error}: write host names and IP addresses")))?;
    // The certificate also needs `ClientAuth`, because a member is a TLS client when it connects to a peer.
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    Ok(params)
}

/// Creates a certificate and its key. Creates a CA first if the directory has none. Returns the paths of the new files.
fn create(files: &Files, name: &str, params: CertificateParams) -> Result<Vec<PathBuf>, Failure> {
    if name.is_empty() || name.starts_with('.') || name.contains('/') || name == "ca" {
        return Err(Failure::usage(format!(
            "`{name}` cannot be the name of a certificate; a name must not be empty or `ca`, start with `.`, \
             or contain `/`"
        )));
    }
    let mut made = Vec::new();
    let authority = authority(&files.dir, &mut made)?;
    let mut params = valid_for(files.valid, params, name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate().map_err(failed)?;
    let certificate = params.signed_by(&key, &authority).map_err(failed)?;
    made.extend(write_pair(
        &files.dir,
        name,
        &certificate.pem(),
        &key,
        files.replace,
    )?);
    Ok(made)
}

/// Loads the certificate authority from `dir`. If there is none, creates one and adds the new paths to `made`.
fn authority(dir: &Path, made: &mut Vec<PathBuf>) -> Result<Issuer<'static, KeyPair>, Failure> {
    let (certificate, key) = (dir.join("ca.crt"), dir.join("ca.key"));
    if !certificate.exists() && !key.exists() {
        fs::create_dir_all(dir).map_err(|error| cannot("create", dir, &error))?;
        // The name must be unique, because TLS libraries look up a certificate's issuer by name.
        let name = format!("kvorum CA {:08x}", fastrand::u32(..));
        let mut params = valid_for(AUTHORITY_DAYS * DAY, CertificateParams::default(), &name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let pair = KeyPair::generate().map_err(failed)?;
        let signed = params.self_signed(&pair).map_err(failed)?;
        made.extend(write_pair(dir, "ca", &signed.pem(), &pair, false)?);
    }
    let read = |path: &Path| text::read(path, "--dir").map_err(Failure::error);
    let unusable = |path: &Path, error: rcgen::Error| {
        Failure::error(format!(
            "{} cannot be used to sign certificates: {error}",
            path.display()
        ))
    };
    let (text, signed) = (read(&key)?, read(&certificate)?);
    let pair = KeyPair::from_pem(&text).map_err(|error| {
        let failure = unusable(&key, error);
        match OLD_KEYS.iter().any(|head| text.contains(head)) {
            true => failure.advise("convert it: openssl pkcs8 -topk8 -nocrypt -in ca.key -out NEW.key"),
            false => failure,
        }
    })?;
    // Check that the key belongs to the CA certificate. rcgen would accept a wrong key and issue invalid certificates.
    let own = pair.public_key_raw().to_vec();
    let der = CertificateDer::from_pem_slice(signed.as_bytes());
    let is_pair = der.is_ok_and(|der| der.windows(own.len()).any(|part| part == own));
    let issuer = Issuer::from_ca_cert_pem(&signed, pair).map_err(|error| unusable(&certificate, error))?;
    match is_pair {
        true => Ok(issuer),
        false => Err(Failure::error(format!(
            "{} is not the key of {}; both files must be from the same CA",
            key.display(),
            certificate.display()
        ))),
    }
}

fn valid_for(valid: Duration, mut params: CertificateParams, name: &str) -> CertificateParams {
    let now = SystemTime::now();
    params.not_before = (now - DRIFT).into();
    params.not_after = (now + valid).into();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// Writes a key and its certificate. The key comes first, so that a crash cannot leave a certificate without its key.
fn write_pair(
    dir: &Path,
    name: &str,
    certificate: &str,
    key: &KeyPair,
    replace: bool,
) -> Result<[PathBuf; 2], Failure> {
    let files = [
        (dir.join(format!("{name}.key")), key.serialize_pem(), 0o600),
        (dir.join(format!("{name}.crt")), certificate.to_owned(), 0o644),
    ];
    if !replace && files.iter().any(|(path, ..)| path.exists()) {
        return Err(Failure::error(format!(
            "{name} already has a certificate or key in {}; choose another name, or replace the files with \
             --replace",
            dir.display()
        )));
    }
    for (path, text, mode) in &files {
        let mut file = NewFile::at(path)?;
        file.write_all(text.as_bytes())
            .map_err(|error| cannot("write", path, &error))?;
        set_access(file.as_file(), path, *mode).map_err(|error| cannot("write", path, &error))?;
        file.commit()?;
    }
    Ok(files.map(|(path, ..)| path))
}

/// Gives `file` its `mode`. If it replaces a file at `path`, that file's owner and group keep their access, so that a
/// member can read a key that root has renewed.
fn set_access(file: &fs::File, path: &Path, mut mode: u32) -> std::io::Result<()> {
    const GROUP_READS: u32 = 0o040;
    // A pipe or a device keeps its permissions.
    if !file.metadata()?.is_file() {
        return Ok(());
    }
    // An ordinary user cannot give a file away, and keeps it.
    if let Ok(former) = fs::metadata(path)
        && fchown(file, Some(former.uid()), Some(former.gid())).is_ok()
    {
        mode |= former.mode() & GROUP_READS;
    }
    file.set_permissions(Permissions::from_mode(mode))
}

fn cannot(what: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::error(format!(
        "cannot {what} {}: {}",
        path.display(),
        failure::os(error)
    ))
}

fn failed(error: rcgen::Error) -> Failure {
    Failure::error(format!("cannot create the certificate: {error}"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_the_first_label_of_a_name() {
        let is_taken = |host: &str| checked(&[host.to_owned()]).is_ok();
        assert!(is_taken("*.peers.shop"));
        assert!(
            !["*", "*.", "*.10.0.0.1", "a.*.shop", "*.*.shop"]
                .into_iter()
                .any(is_taken)
        );
    }

    #[test]
    fn an_authority_signs_only_with_its_own_key() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        for dir in &dirs {
            for_this_machine(dir.path(), "a").unwrap();
            for_this_machine(dir.path(), "a").unwrap();
        }
        let [own, other] = dirs.each_ref().map(|dir| dir.path().join("ca.crt"));
        fs::copy(other, own).unwrap();
        let refused = for_this_machine(dirs[0].path(), "a").unwrap_err().to_string();
        assert!(
            refused.contains("ca.key is not the key of") && refused.contains("ca.crt"),
            "{refused}"
        );
    }
}
