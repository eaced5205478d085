//! Messages for administrators, rendered from catalogues.

#[doc(hidden)]
pub use gemel_message::argument;
pub use gemel_message::{Catalog, Message, ToMessage, catalog, message};

#[doc(hidden)]
pub mod macros {
    pub use gemel_message::macros::{Argument, ByDisplay, ByMessage};
}
