//! Carries messages through public items that hold a `String`.
//!
//! Released items such as `Refusal::NotFound(String)` cannot change their type. Converting a [`Message`] into a `String` gives
//! its English text and records the message; converting that same text back restores it. The record is bounded and local to
//! the process, so text from elsewhere stays English. New code passes a [`Message`] instead.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::{Message, ToMessage};

impl From<Message> for String {
    fn from(message: Message) -> Self {
        let text = message.text.clone();
        if !message.id.is_empty() || !message.arguments.is_empty() {
            recent().insert(message);
        }
        text
    }
}

impl From<&str> for Message {
    fn from(text: &str) -> Self {
        let found = recent().get(text);
        found.unwrap_or_else(|| Self::plain(text))
    }
}

impl From<String> for Message {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

impl ToMessage for str {
    fn to_message(&self) -> Message {
        self.into()
    }
}

impl ToMessage for String {
    fn to_message(&self) -> Message {
        self.as_str().into()
    }
}

/// Recently used messages by their text, in two generations. The older one is dropped when the newer one is full.
#[derive(Default)]
struct Recent {
    newer: BTreeMap<String, Message>,
    older: BTreeMap<String, Message>,
}

impl Recent {
    fn insert(&mut self, message: Message) {
        if message.text.len() > MAX_TEXT_BYTES {
            return;
        }
        if self.newer.len() == GENERATION_LENGTH {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(message.text.clone(), message);
    }

    fn get(&mut self, text: &str) -> Option<Message> {
        if let Some(message) = self.older.remove(text) {
            self.insert(message);
        }
        self.newer.get(text).cloned()
    }
}

fn recent() -> MutexGuard<'static, Recent> {
    // A lock because messages go from the data thread to the control thread.
    static RECENT: Mutex<Recent> = Mutex::new(Recent { newer: BTreeMap::new(), older: BTreeMap::new() });
    RECENT.lock().unwrap_or_else(PoisonError::into_inner)
}

const GENERATION_LENGTH: usize = 2048;
const MAX_TEXT_BYTES: usize = 2048;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_bounded_and_keeps_what_is_in_use() {
        let message = |text: String| Message::from_parts(text, "id".to_owned(), Vec::new());
        let mut recent = Recent::default();
        recent.insert(message("in use".to_owned()));
        for number in 0..3 * GENERATION_LENGTH {
            recent.insert(message(number.to_string()));
            assert!(recent.get("in use").is_some());
        }
        assert!(recent.get("0").is_none());
        assert!(recent.newer.len() + recent.older.len() <= 2 * GENERATION_LENGTH);
    }
}
