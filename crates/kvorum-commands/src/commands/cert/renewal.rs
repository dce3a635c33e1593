//! `cert --replace`: renews all certificates in a directory, and lists the files that each machine needs.

use std::fs;
use std::path::Path;

use kvorum_cli::failure::Failure;
use kvorum_cli::moment::format_time;
use kvorum_tls::common_name;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{Files, cannot, create, former_hosts, of_client, of_member};
use crate::table::aligned;

enum Holder {
    Member { hosts: Vec<String> },
    Client,
}

pub(super) fn renew_all(files: &Files) -> Result<(), Failure> {
    let path = files.dir.join("ca.crt");
    let unusable = |why: String| {
        Failure::error(format!("cannot use {}: {why}", path.display()))
            .advise("set --dir to the directory of ca.crt and ca.key")
    };
    let der = read(&path).map_err(unusable)?;
    let authority = parse(&der).map_err(unusable)?;

    let mut rows = Vec::new();
    for name in names(&files.dir)? {
        let (params, target) = match holder(files, &name, &authority) {
            Ok(Holder::Member { hosts }) if hosts.is_empty() => {
                (of_member(&hosts)?, format!("member {name}"))
            }
            Ok(Holder::Member { hosts }) => (
                of_member(&hosts)?,
                format!("member {name} at {}", hosts.join(", ")),
            ),
            Ok(Holder::Client) => (of_client(), format!("client {name}")),
            Err(why) => {
                eprintln!("warning: {name}.crt is not renewed: {why}");
                continue;
            }
        };
        let made = create(files, &name, params)?;
        let paths: Vec<String> = made.iter().map(|path| path.display().to_string()).collect();
        rows.push(vec![target, paths.join(" ")]);
    }
    if rows.is_empty() {
        return Err(Failure::error(format!(
            "{} has no certificate to renew; check --dir",
            files.dir.display()
        )));
    }
    rows.insert(0, vec!["COPY TO".to_owned(), "FILES".to_owned()]);
    println!("{}", aligned(&rows).trim_end());

    let end_ms = u64::try_from(authority.validity().not_after.timestamp()).unwrap_or(0) * 1000;
    if end_ms < kvorum_api::activity::now_ms() + files.valid.as_millis() as u64 {
        eprintln!(
            "warning: these certificates work only until their CA expires at {}; create a new CA before then",
            format_time(end_ms)
        );
    }
    Ok(())
}

/// The names of all certificates except the CA's, in order.
fn names(dir: &Path) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).map_err(|error| cannot("read", dir, &error))? {
        let file = entry.map_err(|error| cannot("read", dir, &error))?.file_name();
        let name = file.to_str().and_then(|file| file.strip_suffix(".crt"));
        names.extend(
            name.filter(|name| *name != "ca" && !name.starts_with('.'))
                .map(str::to_owned),
        );
    }
    names.sort();
    Ok(names)
}

/// Whom a certificate is for. Fails if a renewal would give it another issuer, user or purpose.
fn holder(files: &Files, name: &str, authority: &X509Certificate<'_>) -> Result<Holder, String> {
    let der = read(&files.dir.join(format!("{name}.crt")))?;
    let certificate = parse(&der)?;
    if certificate.is_ca() || certificate.issuer().as_raw() != authority.subject().as_raw() {
        return Err("it is a CA, or another CA has issued it".to_owned());
    }
    if common_name(&der).as_deref() != Some(name) {
        return Err(format!("its common name is not {name}"));
    }
    let usage = certificate.extended_key_usage().ok().flatten();
    match usage.filter(|usage| usage.value.client_auth) {
        Some(usage) if usage.value.server_auth => {
            former_hosts(files, name).map(|hosts| Holder::Member { hosts })
        }
        Some(_) => Ok(Holder::Client),
        None => Err("its extended key usage is not that of a member or a client".to_owned()),
    }
}

fn read(path: &Path) -> Result<CertificateDer<'static>, String> {
    let text = kvorum_cli::text::decode(&fs::read(path).map_err(|error| kvorum_cli::failure::os(&error))?)?;
    CertificateDer::from_pem_slice(text.as_bytes())
        .map_err(|_| "it has no certificate in PEM format".to_owned())
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, String> {
    let (_, certificate) = X509Certificate::from_der(der).map_err(|_| "it is damaged".to_owned())?;
    Ok(certificate)
}
