//! Messages for administrators: an identifier and arguments, rendered from a Fluent catalogue in `locales/`.
//!
//! A crate names its English catalogues with [`catalog!`] and creates messages with [`message!`]. A [`Message`] also carries
//! its English text. That text goes into logs and API responses, and is shown when the reader's catalogue lacks the identifier.
//! `crates/testing/project-checks/tests/project/messages.rs` checks identifiers and arguments against the catalogues.

mod catalog;
pub mod macros;
#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

pub use catalog::Catalog;
#[cfg(test)]
use tests::CATALOG;

/// A message, or plain text if it has no identifier. It displays and dereferences as its English text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    text: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    id: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    arguments: Vec<(String, Message)>,
}

/// A value that has a message, usually an error. As an argument of [`message!`] it is translated with the outer message.
pub trait ToMessage {
    fn to_message(&self) -> Message;
}

impl Message {
    /// Restores a message that was stored or received.
    pub fn from_parts(text: String, id: String, arguments: Vec<(String, Self)>) -> Self {
        Self { text, id, arguments }
    }

    /// Text that is not translated. An "(os error N)" in it moves to [`Self::os_error`].
    pub fn plain(text: impl fmt::Display) -> Self {
        let full = text.to_string();
        let mut parts = full.split(OS_ERROR_PREFIX);
        let mut message = Self { text: parts.next().unwrap_or_default().to_owned(), ..Self::default() };
        for part in parts {
            match part.split_once(')').filter(|(number, _)| number.parse::<u32>().is_ok()) {
                Some((number, rest)) => {
                    message.text += rest;
                    if message.arguments.is_empty() {
                        message.arguments.push((OS_ERROR.to_owned(), Self::plain(number)));
                    }
                }
                None => message.text.extend([OS_ERROR_PREFIX, part]),
            }
        }
        message
    }

    /// Items separated by commas.
    pub fn list<T: Into<Self>>(items: impl IntoIterator<Item = T>) -> Self {
        Self::joined(LIST, ", ", items)
    }

    /// Clauses separated by semicolons.
    pub fn clauses<T: Into<Self>>(items: impl IntoIterator<Item = T>) -> Self {
        Self::joined(CLAUSES, "; ", items)
    }

    /// The identifier; empty for plain text.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Whether this message, or one of its arguments at any depth, has this identifier.
    pub fn has_id(&self, id: &str) -> bool {
        self.id == id || self.arguments.iter().any(|(_, argument)| argument.has_id(id))
    }

    /// The arguments, by name.
    pub fn arguments(&self) -> &[(String, Self)] {
        &self.arguments
    }

    /// The English text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The number of the first operating system error in the message or its arguments.
    pub fn os_error(&self) -> Option<&str> {
        self.arguments
            .iter()
            .find_map(|(name, value)| if name == OS_ERROR { Some(value.as_str()) } else { value.os_error() })
    }

    fn joined<T: Into<Self>>(id: &str, separator: &str, items: impl IntoIterator<Item = T>) -> Self {
        let mut items: Vec<Self> =
            items.into_iter().map(Into::into).filter(|item| !item.is_empty()).collect();
        if items.len() < 2 {
            return items.pop().unwrap_or_default();
        }
        let text = items.iter().map(Self::as_str).collect::<Vec<_>>().join(separator);
        let arguments =
            items.into_iter().enumerate().map(|(index, item)| (index.to_string(), item)).collect();
        Self { text, id: id.to_owned(), arguments }
    }
}

/// The English text followed by its "(os error N)", for errors that only a terminal shows. [`Message::plain`] separates them again.
pub fn with_os_error(message: &Message) -> String {
    match message.os_error() {
        Some(number) => format!("{message}{OS_ERROR_PREFIX}{number})"),
        None => message.text.clone(),
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl std::error::Error for Message {}

/// The only implicit conversion from text: a literal has no identifier to lose.
impl From<&'static str> for Message {
    fn from(text: &'static str) -> Self {
        Self::plain(text)
    }
}

impl Deref for Message {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl AsRef<str> for Message {
    fn as_ref(&self) -> &str {
        &self.text
    }
}

impl PartialEq<&str> for Message {
    fn eq(&self, other: &&str) -> bool {
        self.text == *other
    }
}

impl ToMessage for Message {
    fn to_message(&self) -> Self {
        self.clone()
    }
}

impl<T: ToMessage + ?Sized> ToMessage for &T {
    fn to_message(&self) -> Message {
        (**self).to_message()
    }
}

/// Identifiers of [`Message::list`] and [`Message::clauses`]. A catalogue gives the separator under them.
const LIST: &str = "list";
const CLAUSES: &str = "clauses";
const OS_ERROR: &str = "os-error";
const OS_ERROR_PREFIX: &str = " (os error ";
