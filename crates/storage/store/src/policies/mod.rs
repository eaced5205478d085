//! The tasks that choose which blocks move where. Relocation moves them.

pub(crate) mod cleaner;
pub(crate) mod compression;
pub(crate) mod defragment;
pub(crate) mod keying;
pub(crate) mod pace;
pub(crate) mod restripe;
pub(crate) mod tiering;
