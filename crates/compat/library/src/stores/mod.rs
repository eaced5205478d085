//! The released store traits, and the types that are generic over them.
//!
//! The product's traits have one write, one read, and no default that skips a check. Here, `implementors` gives the
//! product's stores the released traits, and `adapter` gives a caller's store the product's. Each generic type is the
//! product's on that adapter.

pub(crate) mod adapter;
pub(crate) mod data_plane;
mod implementors;
pub(crate) mod messages;
pub(crate) mod mirror;
pub(crate) mod pair;
pub(crate) mod pool;
mod pool_adapter;
pub(crate) mod traits;
pub(crate) mod writes;
