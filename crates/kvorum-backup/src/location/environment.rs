//! Whose environment variables lead to a bucket: those of this process, or those of the member on this machine.
//!
//! The two are never mixed, because the caller's session token, endpoint or proxy would not fit the member's key.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use object_store::aws::AmazonS3ConfigKey;

use super::variables::Variables;

const PROXY_VARIABLES: [&str; 4] = ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"];

type Environment = BTreeMap<String, String>;

/// The member's variables, and the file that has them.
static MEMBER: OnceLock<(MemberEnvironment, String)> = OnceLock::new();

struct MemberEnvironment {
    location: String,
    values: Environment,
}

/// Lets this process reach S3 as the member on its machine does: always for the member's `location`, and for others unless the
/// process has S3 variables of its own. Returns whether this call has an effect: it is the first, and `environment` concerns S3.
/// Errors about credentials name `file` as the source of `environment`.
pub fn use_member_environment(location: &str, environment: BTreeMap<String, String>, file: &str) -> bool {
    MemberEnvironment::new(location, environment)
        .is_some_and(|member| MEMBER.set((member, file.to_owned())).is_ok())
}

/// Whether this process has a variable that configures S3.
pub fn has_s3_variables() -> bool {
    configures_s3(&of_process())
}

pub(super) fn variables_for(location: &str) -> Variables {
    let of_caller = of_process();
    match MEMBER.get() {
        Some((member, file)) if member.applies(location, &of_caller) => {
            let mut variables = Variables::new(member.values.clone());
            variables.origin = match configures_s3(&of_caller) {
                true => format!(
                    "{file}, which this command reads instead of the AWS_* variables of its environment"
                ),
                false => file.clone(),
            };
            variables
        }
        _ => Variables::new(of_caller),
    }
}

impl MemberEnvironment {
    fn new(location: &str, mut values: Environment) -> Option<MemberEnvironment> {
        let authorities = values.remove("SSL_CERT_FILE");
        values.retain(|name, _| is_relevant(name));
        if values.is_empty() {
            return None;
        }
        // The TLS library reads this variable only from the process.
        if let Some(file) = authorities {
            values.entry("AWS_CA_BUNDLE".to_owned()).or_insert(file);
        }
        Some(MemberEnvironment {
            location: location.trim_end_matches('/').to_owned(),
            values,
        })
    }

    fn applies(&self, location: &str, of_caller: &Environment) -> bool {
        location.trim_end_matches('/') == self.location || !configures_s3(of_caller)
    }
}

fn of_process() -> Environment {
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    let all = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
    all.filter(|(name, _)| is_relevant(name)).collect()
}

fn is_relevant(name: &str) -> bool {
    name.starts_with("AWS_") || PROXY_VARIABLES.contains(&name.to_ascii_uppercase().as_str())
}

/// Variables that only Amazon's own tools read, such as `AWS_PAGER`, do not count.
fn configures_s3(environment: &Environment) -> bool {
    environment.iter().any(|(name, value)| {
        let is_own = ["AWS_CA_BUNDLE", "AWS_S3_ADDRESSING_STYLE"].contains(&name.as_str());
        !value.is_empty() && (is_own || name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>().is_ok())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(names: &[&str]) -> Environment {
        names
            .iter()
            .map(|name| ((*name).to_owned(), "x".to_owned()))
            .collect()
    }

    #[test]
    fn callers_variables_count_only_for_another_location() {
        assert!(MemberEnvironment::new("s3://own", with(&["KVORUM_NAME"])).is_none());
        let member = MemberEnvironment::new("s3://own/", with(&["AWS_REGION", "https_proxy", "TOKEN"]));
        let member = member.expect("it has variables for S3");
        assert_eq!(member.values, with(&["AWS_REGION", "https_proxy"]));

        for name in ["AWS_SESSION_TOKEN", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"] {
            assert!(member.applies("s3://own", &with(&[name])));
            assert!(!member.applies("s3://other", &with(&[name])), "{name}");
        }
        assert!(member.applies("s3://other", &with(&["AWS_PAGER", "HTTP_PROXY"])));
    }
}
