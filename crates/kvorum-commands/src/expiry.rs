//! When the certificates of the members and of the caller expire, for `status` and `doctor`.

use kvorum_api::activity::now_ms;
use kvorum_cli::escape;
use kvorum_cli::moment::format_time;
use kvorum_client::TlsOptions;
use kvorum_client::proto::v1::finding::Severity;
use kvorum_client::proto::v1::{Finding, MemberReport};

/// As for the certificates of members.
const WARN_BEFORE_MS: u64 = 14 * 24 * 3_600_000;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Expiry {
    pub at_ms: u64,
    /// The setting, its file, and the member that has it.
    pub place: String,
}

impl Expiry {
    /// The line of `kvorum status`.
    pub fn describe(&self) -> String {
        let verb = if self.at_ms < now_ms() {
            "EXPIRED"
        } else {
            "expires"
        };
        format!(
            "the first certificate {verb} at {}: {}",
            format_time(self.at_ms),
            escape::line(self.place.as_bytes())
        )
    }
}

fn of_members(members: &[MemberReport]) -> impl Iterator<Item = Expiry> {
    members.iter().flat_map(|report| {
        let name = report.member.as_ref().map_or("", |member| &member.name);
        report.certificates.iter().map(move |certificate| Expiry {
            at_ms: certificate.expires_ms,
            place: format!("{} on {name}", certificate.name),
        })
    })
}

/// Leaves out the files that a member reports too, as it does if the caller uses its settings.
fn of_caller(tls: &TlsOptions, members: &[MemberReport]) -> Option<Expiry> {
    let own = tls
        .expiries("--cert", "--cacert")
        .into_iter()
        .filter_map(|(flag, file, end)| {
            let file = file.display().to_string();
            let at_ms = end.saturating_mul(1000);
            let is_reported =
                of_members(members).any(|other| other.at_ms == at_ms && other.place.contains(&file));
            (!is_reported).then(|| Expiry {
                at_ms,
                place: format!("{flag} {file}"),
            })
        });
    own.min()
}

pub(crate) fn earliest(tls: &TlsOptions, members: &[MemberReport]) -> Option<Expiry> {
    of_members(members).chain(of_caller(tls, members)).min()
}

/// A warning if a certificate of the caller expires soon. Members check only their own.
pub(crate) fn finding(tls: &TlsOptions, members: &[MemberReport]) -> Option<Finding> {
    let expiry = of_caller(tls, members).filter(|expiry| expiry.at_ms < now_ms() + WARN_BEFORE_MS)?;
    Some(Finding {
        code: "client-certificate".to_owned(),
        severity: Severity::Warning.into(),
        member: String::new(),
        problem: format!("Your certificate expires at {}: {}.", format_time(expiry.at_ms), expiry.place),
        cause: "You cannot connect once it has expired. Other clients may have certificates of the same age.".to_owned(),
        advice: "Renew it. If `kvorum cert` created it, this command renews all certificates on the machine with the CA.".to_owned(),
        command: "kvorum cert --replace".to_owned(),
    })
}
