//! What an open pool knows: its map and volumes, its space, and its damage.

pub(crate) mod codec;
pub(crate) mod contents;
pub(crate) mod copies;
pub mod damage;
pub(crate) mod holes;
pub(crate) mod map;
pub(crate) mod space;
pub(crate) mod tables;
pub(crate) mod tiers;
