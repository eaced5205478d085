//! `gemeld rescue`: reads volumes from a pool's disks, without a service, a configuration or a state directory.
//!
//! Guarantees: no disk is written. Every block that is returned has passed its checksum, and every other block is
//! listed as lost. A result that may be inconsistent, or older than the pool's last write, counts as partial, and a
//! warning says why.
//!
//! Recovery, the map and parity belong to `store` and `array`, which are opened read-only.

mod catalog;
mod command;
mod disk;
mod error;
mod export;
mod findings;
mod inspect;
mod output;
mod pool;
mod runtime;
mod select;
mod show;
mod slots;
mod survey;
mod view;

pub use command::{Common, RescueTask, run};
pub use error::RescueError;
pub use export::{ExportReport, ExportRequest, export};
pub use findings::{ByteRange, Losses, Outcome, Warning};
pub use inspect::{Depth, Inspection, inspect};
pub use output::Format;
pub use select::Selector;
pub use survey::Survey;
pub use view::{Piece, View};
