//! Hashes and compares passwords. The member that receives a request hashes the password, so the Raft log contains only
//! the hash. Hashes are computed on blocking threads, which connections share equally. Some cores stay free, so
//! that login attempts do not starve other requests.

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use kvorum_model::Secret;
use kvorum_proto::Outcome;
use tonic::Status;

use super::throttle::Throttle;
use crate::fair::FairQueue;
pub use kvorum_options::{BCRYPT_COST, BCRYPT_COST_MAX, BCRYPT_COST_MIN};

/// Maximum length of a new password in bytes. bcrypt ignores all further bytes. A login may have more, because older
/// versions of etcd let users set such passwords.
const PASSWORD_BYTES_MAX: usize = 72;

/// Maximum number of hashes that are computed at the same time. One hash takes about 50 ms of CPU time at the default
/// cost.
fn hashes_at_once(cores: usize) -> usize {
    (cores * 3 / 4).max(1)
}

/// Hashes and compares passwords. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Passwords {
    cost: u32,
    threads: FairQueue,
    /// A dummy hash to compare with if the user is unknown, so that timing does not reveal which users exist.
    nobodys: Arc<OnceLock<String>>,
    throttle: Arc<Throttle>,
}

impl Passwords {
    /// `cost` is the bcrypt cost for new passwords: the binary logarithm of the number of rounds.
    pub fn new(cost: u32) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Passwords {
            cost: cost.clamp(BCRYPT_COST_MIN, BCRYPT_COST_MAX),
            threads: FairQueue::new(hashes_at_once(cores)),
            nobodys: Arc::default(),
            throttle: Arc::default(),
        }
    }

    /// Hashes a password with a new salt.
    pub async fn hash(&self, password: String) -> Result<Secret, Status> {
        if password.len() > PASSWORD_BYTES_MAX {
            let text = format!("kvorum: the password is longer than {PASSWORD_BYTES_MAX} bytes");
            return Err(Outcome::NotApplied.mark(Status::invalid_argument(text)));
        }
        let cost = self.cost;
        let hashed = self.threads.run(move || bcrypt::hash(password, cost)).await?;
        let failed = |error| {
            let text = format!("kvorum: cannot hash the password: {error}");
            Outcome::NotApplied.mark(Status::internal(text))
        };
        Ok(Secret(hashed.map_err(failed)?.into()))
    }

    /// Whether `password` matches `hash`. For an unknown user, pass `None`: the check then fails, but takes as long as
    /// for a known user.
    pub async fn verify(&self, password: String, hash: Option<Secret>) -> Result<bool, Status> {
        let (cost, nobodys) = (self.cost, self.nobodys.clone());
        self.threads
            .run(move || match hash {
                Some(hash) => {
                    canonical(&hash.0).is_some_and(|hash| bcrypt::verify(password, &hash).unwrap_or(false))
                }
                None => {
                    let hash = nobodys.get_or_init(|| bcrypt::hash("", cost).unwrap_or_default());
                    let _ = bcrypt::verify(password, hash);
                    false
                }
            })
            .await
    }

    /// Like [`Self::verify`], but fails without a comparison if the logins of `user` have failed too often.
    pub(crate) async fn verify_throttled(
        &self,
        user: &str,
        password: String,
        hash: Option<Secret>,
    ) -> Result<bool, Status> {
        if !self.throttle.admit(user, Instant::now()) {
            let text = "kvorum: too many failed logins of this user; try again in a few seconds";
            return Err(Outcome::NotApplied.mark(Status::resource_exhausted(text)));
        }
        let is_right = self.verify(password, hash).await?;
        if is_right {
            self.throttle.refund(user);
        }
        Ok(is_right)
    }
}

/// A hash in the one form that the bcrypt crate reads. Clients can store hashes of their own in etcd, whose bcrypt
/// ignores the letter of the version, the unused bits of the salt, and what follows the hash, such as a line end.
pub(super) fn canonical(hash: &[u8]) -> Option<String> {
    const ALPHABET: &[u8] = b"./ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
    /// The cost, `$`, the salt and the checksum.
    const REST_BYTES: usize = 56;
    const LAST_OF_SALT: usize = 24;
    let ([b'$', b'2', b'$', rest @ ..] | [b'$', b'2', _, b'$', rest @ ..]) = hash else {
        return None;
    };
    let mut rest = rest.get(..REST_BYTES)?.to_vec();
    let digit = ALPHABET.iter().position(|letter| *letter == rest[LAST_OF_SALT])?;
    rest[LAST_OF_SALT] = ALPHABET[digit & 0b11_0000];
    Some(format!("$2a${}", str::from_utf8(&rest).ok()?))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn passwords_fit_their_hashes_and_no_others() {
        let passwords = Passwords::new(0);
        let verify = async |password: &str, hash: &Secret| {
            passwords
                .verify(password.to_owned(), Some(hash.clone()))
                .await
                .unwrap()
        };
        let longest = "x".repeat(PASSWORD_BYTES_MAX);
        for password in ["secret", "", "p\0q", &longest] {
            let hash = passwords.hash(password.to_owned()).await.unwrap();
            assert!(verify(password, &hash).await, "{password:?}");
            assert!(!verify("other", &hash).await);
            assert_eq!(verify(&format!("{password}x"), &hash).await, password == longest);
            let again = passwords.hash(password.to_owned()).await.unwrap();
            assert_ne!(hash, again, "the salts differ");
        }
        let too_long = passwords.hash("x".repeat(PASSWORD_BYTES_MAX + 1)).await;
        assert_eq!(too_long.unwrap_err().code(), tonic::Code::InvalidArgument);
        assert!(!passwords.verify(String::new(), None).await.unwrap());
        for bad in ["", "nonsense", "$2a$10$short"] {
            assert!(!verify("", &Secret(bad.into())).await);
        }
    }

    /// If a login with an unknown name took less time, the response time would reveal which users exist.
    #[tokio::test]
    async fn a_user_that_is_not_there_costs_as_much_as_the_others() {
        let passwords = Passwords::new(5);
        let users = passwords.hash("x".to_owned()).await.unwrap();
        assert!(!passwords.verify("x".to_owned(), None).await.unwrap());
        let nobodys = passwords.nobodys.get().unwrap();
        // The first seven bytes are bcrypt's version and the cost.
        assert_eq!(&nobodys.as_bytes()[..7], &users.0[..7]);
    }

    #[test]
    fn hashes_scale_with_the_cores_and_leave_some_free() {
        assert_eq!([1, 2, 4, 8, 64].map(hashes_at_once), [1, 1, 3, 6, 48]);
    }

    /// The hash in this test is from Go's `bcrypt.GenerateFromPassword`, which etcd uses.
    #[tokio::test]
    async fn etcds_hashes_are_understood() {
        let hash = Secret("$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga".into());
        let passwords = Passwords::new(0);
        let verify = async |password: &str| passwords.verify(password.to_owned(), Some(hash.clone())).await;
        assert!(verify("allmine").await.unwrap());
        assert!(!verify("allyours").await.unwrap());
    }
}
