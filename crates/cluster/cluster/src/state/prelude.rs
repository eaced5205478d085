//! The traits with queries of [`ControlState`](super::ControlState) and of its records, to be imported together.
//!
//! The frozen library exports these types with all their inherent methods. A new public query therefore goes into a trait.

pub use super::authority::AuthorityQueries;
pub use super::catalog::CatalogQueries;
pub use super::deferred::DeferralQueries;
pub use super::deletion::RetirementQueries;
pub use super::former_chap::FormerChapQueries;
pub use super::former_policy::FormerPolicyQueries;
pub use super::group::GroupQueries;
pub use super::migration::MigrationQueries;
pub use super::nvme::NamespaceQueries;
pub use super::policy::ScratchQueries;
pub use super::redundancy::RedundancyQueries;
pub use super::replication::ReplicationGroupQueries;
pub use super::scope::ScopeQueries;
