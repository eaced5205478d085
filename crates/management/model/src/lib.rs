//! One model of the site, without I/O: what is wrong now ([`conditions`]), and what a change or a failure would do ([`impact`]).
//!
//! Both are pure functions of facts, which `control` collects. A feature adds its facts here, and needs to know no other feature.

pub mod attention;
mod causes;
pub mod conditions;
pub mod facts;
pub mod failure;
pub mod impact;
pub mod observations;
pub mod protection;
mod service;
pub mod space;
#[cfg(test)]
mod tests;

gemel_message::catalog!("model", "safe");
