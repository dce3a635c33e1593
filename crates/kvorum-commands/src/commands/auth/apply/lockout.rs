//! The access that `auth apply` never takes away, because administrators or other sites depend on it.

use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::file::ROOT;

/// The roles with which another site copies this one.
const SITE_ROLES: [&str; 2] = ["kvorum:copy", "kvorum:fence"];

/// Whether the name of the role alone grants access.
pub(super) fn is_built_in(role: &str) -> bool {
    role == ROOT || SITE_ROLES.contains(&role)
}

/// Why a user with these roles must not be deleted. Root needs no rule, because every file has it.
pub(super) fn reason_to_keep_user(is_caller: bool, roles: &[String]) -> Option<&'static str> {
    if is_caller {
        return Some("it runs this command");
    }
    let is_of_site = roles.iter().any(|role| SITE_ROLES.contains(&role.as_str()));
    is_of_site.then_some("another site may log in with it")
}

/// Why a user must keep `role`, although the file gives it only the roles `wanted`.
pub(super) fn reason_to_keep_grant(is_caller: bool, role: &str, wanted: &[String]) -> Option<&'static str> {
    if is_caller && role == ROOT {
        return Some("this command needs it");
    }
    let ends_copying = SITE_ROLES.contains(&role) && !wanted.iter().any(|role| is_built_in(role));
    ends_copying.then_some("another site may need it")
}

/// The user that a client certificate names. The client reports a file that cannot be read.
pub(super) fn user_of_certificate(file: &Path) -> Option<String> {
    let pem = std::fs::read(file).ok()?;
    kvorum_tls::common_name(&CertificateDer::from_pem_slice(&pem).ok()?)
}
