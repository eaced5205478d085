//! Password hashing: argon2id with a unique salt (RFC 9106). Hashes are computed off the event loop and one at a time,
//! so that sign-in attempts cannot exhaust the node's memory.

use crate::control::Refusal;
use argon2::Argon2;
use argon2::password_hash::phc;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use tokio::sync::Semaphore;

use gemel_cluster::state::user::PasswordHash;
use gemel_message::message;

/// Hashes a password for storage.
pub async fn hash(password: &str) -> Result<PasswordHash, Refusal> {
    if !(MIN_LENGTH..=MAX_LENGTH).contains(&password.chars().count()) {
        return Err(Refusal::Invalid(message!(
            "password-length-invalid",
            min = MIN_LENGTH,
            max = MAX_LENGTH
        )));
    }
    let password = password.to_owned();
    let hashed = run_blocking(move || {
        let hashed: Result<phc::PasswordHash, _> = Argon2::default().hash_password(password.as_bytes());
        hashed.map(|hash| PasswordHash::new(hash.to_string())).map_err(|error| error.to_string())
    });
    hashed
        .await
        .and_then(|hashed| hashed)
        .map_err(|reason| Refusal::Broken(message!("password-hashing-failed", reason)))
}

/// Whether `password` matches `hash`.
pub async fn is_right(password: &str, hash: &PasswordHash) -> bool {
    if password.len() > 4 * MAX_LENGTH {
        return false;
    }
    let (password, hash) = (password.to_owned(), hash.clone());
    let compared = run_blocking(move || {
        let parsed = phc::PasswordHash::new(hash.expose());
        parsed.is_ok_and(|hash| Argon2::default().verify_password(password.as_bytes(), &hash).is_ok())
    });
    compared.await.unwrap_or(false)
}

/// Takes as long as a password check. Used for a user who does not exist.
pub(crate) async fn dummy_verify(password: &str) {
    let filled: String = password.chars().chain(".".repeat(MIN_LENGTH).chars()).take(MAX_LENGTH).collect();
    // Only the elapsed time matters.
    let _ = hash(&filled).await;
}

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    let _turn = HASHING_LOCK.acquire().await.map_err(|error| error.to_string())?;
    tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())
}

static HASHING_LOCK: Semaphore = Semaphore::const_new(1);
/// NIST SP 800-63B requires at least 8.
const MIN_LENGTH: usize = 10;
const MAX_LENGTH: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_itself_is_right() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let kept = hash("correct horse").await.unwrap();
            assert!(kept.expose().starts_with("$argon2id$v=19$m="), "{}", kept.expose());
            assert_ne!(hash("correct horse").await.unwrap(), kept, "each has a salt of its own");
            assert!(is_right("correct horse", &kept).await);
            for wrong in ["correct horse ", "", &"x".repeat(100_000)] {
                assert!(!is_right(wrong, &kept).await);
            }
            assert!(!is_right("x", &PasswordHash::new("$argon2id$nonsense".to_owned())).await);
            assert!(matches!(hash("too short").await, Err(Refusal::Invalid(_))));
            assert!(matches!(hash(&"x".repeat(257)).await, Err(Refusal::Invalid(_))));
        });
    }
}
