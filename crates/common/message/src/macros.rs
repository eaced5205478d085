//! The macros, and the items that they expand to.

use std::fmt::Display;

use super::{Message, ToMessage};

/// Declares the crate's English catalogue, from files in `locales/en/`. Use it once, in the crate's root.
#[macro_export]
macro_rules! catalog {
    ($($name:literal),+ $(,)?) => {
        static CATALOG: $crate::Catalog = $crate::Catalog::new(
            "en",
            &[$(include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../locales/en/", $name, ".ftl"))),+],
        );
    };
}

/// Creates a [`Message`] from the crate's catalogue: `message!("volume-exists", volume, node = record.primary)`.
///
/// Arguments are borrowed. Each implements [`ToMessage`] or `Display`.
#[macro_export]
#[allow(clippy::crate_in_macro_def)] // the catalogue is the calling crate's
macro_rules! message {
    ($id:literal $(, $name:ident $(= $value:expr)?)* $(,)?) => {
        crate::CATALOG.message($id, vec![$((stringify!($name), $crate::argument!($name $(, $value)?))),*])
    };
}

/// The message of a value that implements [`ToMessage`] or `Display`.
#[macro_export]
macro_rules! argument {
    ($name:ident) => {
        $crate::argument!($name, $name)
    };
    ($name:ident, $value:expr) => {{
        #[allow(unused_imports)]
        use $crate::macros::{ByDisplay as _, ByMessage as _};
        (&&$crate::macros::Argument(&$value)).argument()
    }};
}

/// Method resolution on `&&Argument` tries [`ByMessage`] first, and falls back to [`ByDisplay`].
pub struct Argument<'a, T: ?Sized>(pub &'a T);

/// An argument that has a message.
pub trait ByMessage {
    fn argument(&self) -> Message;
}

impl<T: ToMessage + ?Sized> ByMessage for &Argument<'_, T> {
    fn argument(&self) -> Message {
        self.0.to_message()
    }
}

/// Any other argument.
pub trait ByDisplay {
    /// Its plain text.
    fn argument(&self) -> Message;
}

impl<T: Display + ?Sized> ByDisplay for Argument<'_, T> {
    fn argument(&self) -> Message {
        Message::plain(self.0)
    }
}
