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

/// The end of the command that starts a new member: a placeholder if the cluster uses TLS, and a line that explains it. A
/// client cannot know the members' files and checks, and a member without `--client-cert-auth` would let everybody in.
pub(crate) fn tls_placeholder(members: &[v1::Member]) -> &'static str {
    match is_secure(members) {
        true => {
            " TLS_OPTIONS\nTLS_OPTIONS are those of the other members, for clients and peers, with this member's certificate \
             and key; include --client-cert-auth if they have it"
        }
        false => "",
    }
}
