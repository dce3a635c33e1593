//! IDs and TLS flags of members, as the commands print them.

use kvorum_client::proto::v1;

/// Formats an ID in hexadecimal. JSON output also uses this form, because many parsers cannot represent 64-bit
/// integers.
pub fn id(id: u64) -> String {
    format!("{id:016x}")
}

/// True if any member has an `https://` client URL.
pub fn is_secure(members: &[v1::Member]) -> bool {
    let is_url = |url: &String| url.starts_with("https://");
    members.iter().any(|member| member.client_urls.iter().any(is_url))
}

/// The certificate flags for starting a new member, with a leading space; empty if the cluster does not use TLS.
/// Without these flags, the member would serve plaintext and TLS clients could not connect to it.
pub fn tls_flags(name: &str, members: &[v1::Member]) -> String {
    match is_secure(members) {
        true => format!(
            " --cert-file {name}.crt --key-file {name}.key --trusted-ca-file ca.crt \
             --peer-cert-file {name}.crt --peer-key-file {name}.key --peer-trusted-ca-file ca.crt"
        ),
        false => String::new(),
    }
}
