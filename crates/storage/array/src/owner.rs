//! Checks that a pool is the one that a node should open.
//!
//! A pool's superblocks name its cluster and node, and the node remembers its pool and that pool's generation.
//! [`Array::verify`] compares the two before anything is written. The caller stores [`Expected`] and acts on the
//! [`Verdict`].

use super::disks::{Array, ArrayError};
use super::superblock::{PoolRecord, Uuid};
use crate::mutant::{self, Mutant};

use gemel_message::{Message, message};

/// The node that uses a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// Identity of its cluster.
    pub cluster_uuid: Uuid,
    /// Name of its cluster.
    pub cluster: String,
    pub node: String,
    /// An upper bound on the ids of the volumes that were deleted from the pool.
    pub last_volume_id: u32,
}

/// A node's own record of its pool, kept outside the disks.
#[derive(Clone, Debug)]
pub struct Expected {
    /// The node itself.
    pub owner: Owner,
    /// The pool that it used last, and a generation that this pool had reached.
    pub last_used: Option<(Uuid, u64)>,
    /// The disks of that pool. They identify a pool that has no owner yet.
    pub disks: Vec<Uuid>,
    /// Whether the cluster has no volumes of its own, as after the loss of its records. It may then take over the pool of an
    /// earlier cluster with the same names.
    pub is_new_cluster: bool,
}

/// How a pool relates to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It is the node's pool, or a new one.
    Own,
    /// It was the node's pool, but lacks later writes. The message gives the evidence.
    Stale(Message),
    /// It is another node's pool. The message names the owner.
    Foreign(String),
}

impl Array {
    /// Compares the pool with what the node expects.
    pub fn verify(&self, expected: &Expected) -> Verdict {
        match (verify(&self.membership().record(), expected), self.membership().reinstated.get()) {
            (Verdict::Own, Some(slot)) => {
                Verdict::Stale(message!("array-disk-reinstated", path = self.membership().path(slot)))
            }
            (verdict, _) => verdict,
        }
    }

    /// The node that uses the pool.
    pub fn owner(&self) -> Option<Owner> {
        self.membership().with_record(|record| record.owner.clone())
    }

    /// Records the owner durably. Its [`Owner::last_volume_id`] never decreases.
    pub async fn set_owner(&self, owner: &Owner) -> Result<(), ArrayError> {
        let merged = |known: &Option<Owner>| {
            let before = known.as_ref().map_or(0, |known| known.last_volume_id);
            Some(Owner { last_volume_id: before.max(owner.last_volume_id), ..owner.clone() })
        };
        let known = self.owner();
        if known == merged(&known) {
            return Ok(());
        }
        self.membership().commit_confirmed(|record| record.owner = merged(&record.owner)).await
    }

    /// Whether the pool belongs to a node of a pair.
    pub fn is_paired(&self) -> bool {
        self.membership().with_record(|record| record.is_paired)
    }

    /// Records that durably.
    pub async fn set_paired(&self, is_paired: bool) -> Result<(), ArrayError> {
        if self.is_paired() == is_paired {
            return Ok(());
        }
        self.membership().commit_confirmed(|record| record.is_paired = is_paired).await
    }

    /// A generation that is durable on every member. The pool never opens at an older one afterwards.
    pub fn confirmed_generation(&self) -> u64 {
        self.membership().record().confirmed_generation
    }
}

fn verify(record: &PoolRecord, expected: &Expected) -> Verdict {
    // A pool that was never opened holds nothing.
    if record.root.is_empty() {
        return Verdict::Own;
    }
    let is_last_used = expected.last_used.is_some_and(|(pool, _)| pool == record.pool);
    let foreign = match &record.owner {
        _ if mutant::is(Mutant::OwnerIgnored) => return Verdict::Own,
        Some(owner) if (&owner.cluster, &owner.node) != (&expected.owner.cluster, &expected.owner.node) => {
            Some(format!("the disks belong to node {} of cluster {}", owner.node, owner.cluster))
        }
        _ if is_last_used => None,
        Some(owner) if owner.cluster_uuid == expected.owner.cluster_uuid => None,
        Some(_) if expected.is_new_cluster && expected.last_used.is_none() => None,
        Some(owner) => Some(format!(
            "the disks belong to another cluster named {} ({})",
            owner.cluster, owner.cluster_uuid
        )),
        None if record.disks.iter().any(|disk| expected.disks.contains(&disk.uuid)) => None,
        None if expected.disks.is_empty() && expected.last_used.is_none() => None,
        None => Some(format!("the disks hold pool {}, which this node has never used", record.pool)),
    };
    match (foreign, expected.last_used) {
        (Some(whose), _) => Verdict::Foreign(whose),
        (None, Some((pool, _))) if pool != record.pool => {
            Verdict::Stale(message!("array-not-last-used-pool", found = record.pool, pool))
        }
        (None, Some((_, reached))) if record.generation < reached && !mutant::is(Mutant::RollbackIgnored) => {
            Verdict::Stale(message!("array-pool-older-copy"))
        }
        (None, _) => Verdict::Own,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::geometry::Geometry;
    use crate::superblock::{DiskRecord, LogKey, MIN_FORMAT};

    const POOL: Uuid = Uuid([1; 16]);
    const OTHER: Uuid = Uuid([2; 16]);
    const DISK: Uuid = Uuid([3; 16]);

    fn owner(cluster_uuid: u8, cluster: &str, node: &str) -> Owner {
        let (cluster, node) = (cluster.to_owned(), node.to_owned());
        Owner { cluster_uuid: Uuid([cluster_uuid; 16]), cluster, node, last_volume_id: 0 }
    }

    fn pool(owner: Option<Owner>) -> PoolRecord {
        PoolRecord {
            removal: Default::default(),
            is_paired: false,
            successor: None,
            pool: POOL,
            log_key: LogKey([0; 16]),
            format: MIN_FORMAT,
            generation: 10,
            geometry: Geometry { disk_count: 1, rows: 256, segment_count: 63 },
            layout: Default::default(),
            disks: vec![DiskRecord { uuid: DISK, member: true }],
            parity: crate::Parity::default(),
            rebuilds: [None; 2],
            root: vec![1],
            confirmed_generation: 9,
            exclusions: [None, None],
            owner,
        }
    }

    fn node(last_used: Option<(Uuid, u64)>, disks: &[Uuid], is_new_cluster: bool) -> Expected {
        Expected { owner: owner(7, "main", "a"), last_used, disks: disks.to_vec(), is_new_cluster }
    }

    fn kind(record: &PoolRecord, expected: &Expected) -> &'static str {
        match verify(record, expected) {
            Verdict::Own => "own",
            Verdict::Stale(_) => "stale",
            Verdict::Foreign(_) => "foreign",
        }
    }

    #[test]
    fn the_pool_of_another_node_or_cluster_is_foreign() {
        for other in [owner(7, "main", "b"), owner(8, "test", "a")] {
            for expected in [node(Some((OTHER, 3)), &[], false), node(None, &[], true)] {
                assert_eq!(kind(&pool(Some(other.clone())), &expected), "foreign");
            }
        }
        let namesake = pool(Some(owner(8, "main", "a")));
        assert_eq!(kind(&namesake, &node(None, &[], false)), "foreign");
        assert_eq!(kind(&namesake, &node(Some((OTHER, 3)), &[], true)), "foreign");
        assert_eq!(kind(&namesake, &node(None, &[], true)), "own", "the state directory was lost");
    }

    #[test]
    fn an_older_copy_and_an_earlier_pool_are_stale() {
        let own = pool(Some(owner(7, "main", "a")));
        assert_eq!(kind(&own, &node(Some((POOL, 11)), &[], false)), "stale");
        assert_eq!(kind(&own, &node(Some((OTHER, 1)), &[], false)), "stale");
        assert_eq!(kind(&own, &node(Some((POOL, 10)), &[], false)), "own");
        assert_eq!(kind(&own, &node(None, &[], false)), "own");
    }

    #[test]
    fn a_pool_without_an_owner_is_known_by_its_disks() {
        assert_eq!(kind(&pool(None), &node(None, &[OTHER, DISK], false)), "own");
        assert_eq!(kind(&pool(None), &node(None, &[OTHER], false)), "foreign");
        assert_eq!(kind(&pool(None), &node(None, &[], false)), "own");
        let unused = PoolRecord { root: Vec::new(), ..pool(None) };
        assert_eq!(kind(&unused, &node(Some((OTHER, 3)), &[OTHER], false)), "own");
    }
}
