//! The released control state, its commands and its records, and the types whose methods take them.

pub(crate) mod command;
pub(crate) mod control_state;
pub(crate) mod peer;
pub(crate) mod record;
