//! Implicit conversions to and from text, for users of the `gemel` library. Only this crate can implement them.
//!
//! They drop the identifier and the arguments, and with them an error's code and its translation. Clippy compiles the
//! workspace without this module, which proves that nothing else uses them.

use super::{Message, ToMessage};

impl From<Message> for String {
    fn from(message: Message) -> Self {
        message.text
    }
}

impl From<&str> for Message {
    fn from(text: &str) -> Self {
        Self::plain(text)
    }
}

impl From<String> for Message {
    fn from(text: String) -> Self {
        Self::plain(text)
    }
}

impl ToMessage for str {
    fn to_message(&self) -> Message {
        Message::plain(self)
    }
}

impl ToMessage for String {
    fn to_message(&self) -> Message {
        Message::plain(self)
    }
}
