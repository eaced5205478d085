//! The errors of the last attempts of this node's features. None of them stops the node.
//!
//! Whoever runs a feature records each outcome here, from any thread. The model decides which errors are alerts.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use gemel_base::sync::Mutex;
use gemel_message::Message;

/// Clones share them.
#[derive(Clone, Debug, Default)]
pub struct LastErrors(Arc<Mutex<ErrorsBySubject>>);

/// By the attempt, and the setting that it concerns.
pub type ErrorsBySubject = BTreeMap<(Attempt, String), Message>;

/// What has been tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Attempt {
    /// To use the feature of a setting.
    Use,
    /// To verify that a certificate stays valid.
    CheckExpiry,
    /// To load the files of the next start.
    LoadFiles,
    /// To find the key file among them.
    FindKeyFile,
    /// To fit the configuration into the machine's memory.
    FitMemory,
    /// To find the confirmed writes on the disks of the node that the subject names. The monitor remembers this error.
    FindWrites,
    WriteState,
    /// To take the snapshots of the volumes' own schedules, in time.
    FollowSchedules,
}

impl LastErrors {
    /// Records the error of an attempt, or that it has succeeded. Returns the error before.
    pub fn set(&self, kind: Attempt, subject: &str, reason: Option<Message>) -> Option<Message> {
        let key = (kind, subject.to_owned());
        match reason {
            Some(reason) => self.0.lock().insert(key, reason),
            None => self.0.lock().remove(&key),
        }
    }

    pub fn all(&self) -> ErrorsBySubject {
        self.0.lock().clone()
    }

    /// The result of the `first` attempt if it has succeeded, or else of a later one.
    pub async fn retry<T: Send + 'static, E: Display + Send + 'static>(
        &self,
        subject: &str,
        first: Result<T, E>,
        attempt: impl FnOnce() -> Result<T, E> + Clone + Send + 'static,
    ) -> T {
        let mut outcome = first;
        loop {
            self.set(Attempt::Use, subject, outcome.as_ref().err().map(Message::plain));
            let error = match outcome {
                Ok(done) => return done,
                Err(error) => error,
            };
            tokio::time::sleep(RETRY_DELAY).await;
            outcome = tokio::task::spawn_blocking(attempt.clone()).await.unwrap_or(Err(error));
        }
    }
}

const RETRY_DELAY: Duration = Duration::from_secs(2);
