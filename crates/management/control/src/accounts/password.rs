//! Password hashing: argon2id with a unique salt (RFC 9106). Hashes are computed off the event loop and one at a time,
//! so that sign-in attempts cannot exhaust the node's memory.

use std::collections::BTreeSet;

use crate::control::Refusal;
use argon2::Argon2;
use argon2::password_hash::phc;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use icu_normalizer::{ComposingNormalizerBorrowed, DecomposingNormalizerBorrowed};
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
    let password = ComposingNormalizerBorrowed::new_nfc().normalize(password).into_owned();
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
    let (forms, hash) = (forms(password), hash.clone());
    let compared = run_blocking(move || {
        let parsed = phc::PasswordHash::new(hash.expose());
        parsed.is_ok_and(|hash| {
            forms.iter().any(|form| Argon2::default().verify_password(form.as_bytes(), &hash).is_ok())
        })
    });
    compared.await.unwrap_or(false)
}

/// Takes as long as a password check. Used for a user who does not exist.
pub(crate) async fn dummy_verify(password: &str) {
    for _ in forms(password) {
        // Only the elapsed time matters.
        let _ = hash(&".".repeat(MIN_LENGTH)).await;
    }
}

/// The forms in which a password may be stored. Accents are composed (RFC 8265), but releases up to 1.1.0 hashed them as typed.
fn forms(password: &str) -> BTreeSet<String> {
    let composed = ComposingNormalizerBorrowed::new_nfc().normalize(password);
    let decomposed = DecomposingNormalizerBorrowed::new_nfd().normalize(password);
    [composed, decomposed, password.into()].map(String::from).into()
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
            let accented = ["h\u{f4}pital d'\u{e9}t\u{e9}", "ho\u{302}pital d'e\u{301}te\u{301}"];
            let as_typed: phc::PasswordHash =
                Argon2::default().hash_password(accented[1].as_bytes()).unwrap();
            for stored in [hash(accented[1]).await.unwrap(), PasswordHash::new(as_typed.to_string())] {
                assert!(is_right(accented[0], &stored).await && is_right(accented[1], &stored).await);
            }
            assert!(!is_right("x", &PasswordHash::new("$argon2id$nonsense".to_owned())).await);
            assert!(matches!(hash("too short").await, Err(Refusal::Invalid(_))));
            assert!(matches!(hash(&"x".repeat(257)).await, Err(Refusal::Invalid(_))));
        });
    }
}
