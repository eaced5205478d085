//! Carries messages through the released items that hold a `String`.
//!
//! An adapter that turns a [`Message`] into text records it here, and one that needs a message finds it again by that text.
//! The record is bounded and local to the process, so other text stays plain.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use gemel_message::Message;

use super::adapt;

adapt!(|message: Message| -> String {
    let text = message.to_string();
    if !message.id().is_empty() || !message.arguments().is_empty() {
        recent().insert(message);
    }
    text
});
// A field may be converted back, so its text stays whole, with any "(os error N)".
adapt!(|text: String| -> Message {
    recent().get(&text).unwrap_or_else(|| Message::from_parts(text, String::new(), Vec::new()))
});
adapt!(|text: &str| -> Message { message_of(text) });

/// The message that became `text`, or else plain text.
pub(crate) fn message_of(text: &str) -> Message {
    recent().get(text).unwrap_or_else(|| Message::plain(text))
}

/// Recently used messages by their text, in two generations. The older one is dropped when the newer one is full.
struct Recent {
    newer: BTreeMap<String, Message>,
    older: BTreeMap<String, Message>,
}

impl Recent {
    fn insert(&mut self, message: Message) {
        if message.len() > MAX_TEXT_BYTES {
            return;
        }
        if self.newer.len() == GENERATION_LENGTH {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(message.to_string(), message);
    }

    fn get(&mut self, text: &str) -> Option<Message> {
        if !self.newer.contains_key(text)
            && let Some(message) = self.older.remove(text)
        {
            self.insert(message);
        }
        self.newer.get(text).cloned()
    }
}

fn recent() -> MutexGuard<'static, Recent> {
    // A lock, because relays convert on a thread of their own.
    static RECENT: Mutex<Recent> = Mutex::new(Recent { newer: BTreeMap::new(), older: BTreeMap::new() });
    RECENT.lock().unwrap_or_else(PoisonError::into_inner)
}

const GENERATION_LENGTH: usize = 2048;
const MAX_TEXT_BYTES: usize = 2048;
