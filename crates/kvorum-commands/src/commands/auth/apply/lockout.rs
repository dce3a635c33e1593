//! The access that `auth apply` never takes away, because administrators or other sites depend on it.

use std::path::Path;

use kvorum_cli::text;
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
    let bytes = std::fs::read(file).ok()?;
    let certificate = match text::decode(&bytes) {
        Ok(pem) => CertificateDer::from_pem_slice(pem.as_bytes()).ok()?,
        // The file is DER, or PEM with a comment in another encoding.
        Err(_) => CertificateDer::from_pem_slice(&bytes).unwrap_or(CertificateDer::from(bytes)),
    };
    kvorum_tls::common_name(&certificate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caller_is_recognized_however_its_certificate_was_saved() {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "alice");
        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let marked = format!("\u{feff}{}", certificate.pem());
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();

        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [marked.into_bytes(), utf16, certificate.der().to_vec()] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(user_of_certificate(file.path()).as_deref(), Some("alice"));
        }
    }
}
