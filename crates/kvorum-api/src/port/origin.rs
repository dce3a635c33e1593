//! Checks that a peer connects from one of the hosts in its certificate, as etcd does. The check prevents the use of a
//! copied certificate on another machine.

use std::io;
use std::net::IpAddr;

use kvorum_tls::{Hosts, dns};
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use tonic::Status;

/// Checks a peer's source address (`from`) against the hosts in its certificate. A certificate without hosts, or with a
/// wildcard name (`*`), is accepted from every address.
///
/// # Errors
/// None of the certificate's hosts has the address `from`.
pub(crate) async fn check(certificate: &CertificateDer<'_>, from: IpAddr) -> io::Result<()> {
    let Hosts { addresses, names } = Hosts::of(certificate);
    let from = from.to_canonical();
    let is_free = addresses.is_empty() && names.is_empty();
    if is_free || addresses.contains(&from) || names.iter().any(|name| name.starts_with('*')) {
        return Ok(());
    }
    // The names are looked up side by side, so that a slow lookup does not delay the one that matches.
    let mut lookups = JoinSet::new();
    for name in names.clone() {
        lookups.spawn(async move { dns::resolve(&name).await });
    }
    let mut failed_lookup = String::new();
    while let Some(found) = lookups.join_next().await {
        match found? {
            Ok(found) if found.addresses.iter().any(|at| at.ip().to_canonical() == from) => return Ok(()),
            Ok(_) => {}
            Err(error) => failed_lookup = format!(" ({error})"),
        }
    }
    let addresses = addresses.iter().map(ToString::to_string);
    let hosts: Vec<String> = addresses.chain(names).collect();
    Err(io::Error::other(format!(
        "the certificate of the connecting member is for {}, which does not include {from}, its source \
         address{failed_lookup}; add that address to the certificate, or set --peer-skip-client-san-verification on the \
         other members",
        hosts.join(", ")
    )))
}

/// Fails the gRPC calls of a rejected peer with `reason`, and closes the connection. The TLS handshake has succeeded,
/// so without this the peer could only report a broken connection.
pub(crate) async fn refuse(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    reason: String,
) -> Result<(), h2::Error> {
    let mut connection = h2::server::handshake(stream).await?;
    while let Some(call) = connection.accept().await {
        let (_request, mut response) = call?;
        // The peer may retry: its name may appear in DNS, or its certificate may be renewed.
        response.send_response(Status::unavailable(reason.as_str()).into_http::<()>(), true)?;
        connection.graceful_shutdown();
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_certificate_is_good_from_its_own_hosts_only() {
        let check = async |hosts: &[&str], from: &str| {
            let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
            let made = rcgen::generate_simple_self_signed(hosts).unwrap();
            check(made.cert.der(), from.parse().unwrap()).await
        };
        for (hosts, from) in [
            (&["10.0.0.1"][..], "10.0.0.1"),
            (&["10.0.0.1"], "::ffff:10.0.0.1"),
            (&["fd00::1", "10.0.0.1"], "fd00::1"),
            (&["localhost"], "127.0.0.1"),
            (&["*.example"], "10.0.0.9"),
            (&[], "10.0.0.9"),
        ] {
            check(hosts, from).await.unwrap();
        }
        let refused = check(&["10.0.0.1", "localhost"], "10.0.0.9").await.unwrap_err();
        let words = "for 10.0.0.1, localhost, which does not include 10.0.0.9";
        assert!(refused.to_string().contains(words), "{refused}");
    }
}
