//! Connects the space accounting, which is in `gemel-space`, to the store. It also has that of the fast tier.

mod fast_tier;
mod open_pool;

pub(crate) use fast_tier::FastTierSpace;
pub(crate) use open_pool::OpenPool;

/// The space accounting of an open pool.
pub(crate) type Space = gemel_space::Space<OpenPool>;
