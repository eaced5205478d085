//! What is configured on this node but does not work, or soon will not. None of it stops the node.
//!
//! Whoever runs a feature records its fault here, from any thread, and clears it when the feature works again. The status
//! shows each fault as an alert for exactly that long.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use gemel_base::sync::Mutex;
use gemel_message::Message;

/// The node's current faults. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Faults(Arc<Mutex<FaultsBySubject>>);

/// The reason of each fault, by its kind and the setting that it concerns.
pub type FaultsBySubject = BTreeMap<(FaultKind, String), Message>;

/// The consequence of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A feature does not work.
    Unavailable,
    /// A certificate expires soon, or has expired.
    Expiring,
    /// The node runs, but would not start again.
    StartBlocked,
    /// The same, because the key file is absent. It may be kept elsewhere on purpose.
    KeyFileAbsent,
    /// The configuration needs more memory than the machine has.
    LowMemory,
    /// The disks of the node that the subject names have lost confirmed writes. The monitor takes this over, and remembers it.
    LostWrites,
}

impl Faults {
    /// Records why `subject` has a fault of this kind, or that it has none.
    pub fn set(&self, kind: FaultKind, subject: &str, reason: Option<Message>) {
        let key = (kind, subject.to_owned());
        match reason {
            Some(reason) => self.0.lock().insert(key, reason),
            None => self.0.lock().remove(&key),
        };
    }

    pub fn all(&self) -> FaultsBySubject {
        self.0.lock().clone()
    }

    /// The result of the `first` attempt if it has succeeded, or else of a later one. `subject` is unavailable until then.
    pub async fn retry<T: Send + 'static, E: Display + Send + 'static>(
        &self,
        subject: &str,
        first: Result<T, E>,
        attempt: impl FnOnce() -> Result<T, E> + Clone + Send + 'static,
    ) -> T {
        let mut outcome = first;
        loop {
            self.set(FaultKind::Unavailable, subject, outcome.as_ref().err().map(Message::plain));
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
