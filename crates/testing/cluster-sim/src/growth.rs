//! Each node expands its pool by itself, and moves volumes between tiers, whatever else is going on.

use std::rc::Rc;

use super::{Cluster, NAMES, VOLUMES};
use gemel_array::superblock::Uuid;
use gemel_array::{NewDisks, Tier};
use gemel_base::runtime::Runtime;
use gemel_store_api::pool::TierPolicy;

/// Sometimes begins an expansion or changes a tier policy. The fault that follows may interrupt that.
pub(super) fn maybe_grow(cluster: &Rc<Cluster>, node: usize) {
    let (random, room) = (&cluster.random, &cluster.rooms[node]);
    let Some((incarnation, data)) =
        cluster.incarnation(node).and_then(|incarnation| Some((incarnation.clone(), incarnation.data()?)))
    else {
        return;
    };
    let array = data.store.array();
    if array.slots(Tier::Fast).width() > 0 {
        cluster.count_event("tier policies set");
        let policy = [TierPolicy::Auto, TierPolicy::Fast, TierPolicy::Capacity][random.index(3)];
        data.store.set_tier_policy(VOLUMES[random.index(2)], policy);
    }
    let (tier, disks) = if random.coin() {
        (Tier::Capacity, room.disks..room.disks + 1)
    } else {
        (Tier::Fast, room.disks + 1..room.media.len())
    };
    let is_done = array.slots(tier).width() > if tier == Tier::Fast { 0 } else { room.disks };
    if is_done
        || random.below(7) > 0
        || room.expanded_by.replace(Some(incarnation.number)) == Some(incarnation.number)
    {
        return;
    }
    cluster.trace(|| format!("{} expands its {tier:?} tier", NAMES[node]));
    let adds_parity = tier == Tier::Capacity && incarnation.number % 2 == 0;
    incarnation.world.clone().spawn(Box::pin(async move {
        let identify = |disk| (disk, Uuid(u128::from(data.cluster.random.next()).to_le_bytes()));
        let disks = incarnation.open_disks(disks).await.into_iter().map(identify).collect();
        let new = NewDisks { tier, disks, overwrite_foreign: true, unused_bytes: 0 };
        if data.store.expand(new, adds_parity).await.is_ok() {
            data.cluster.count_event("pools expanded");
        }
    }));
}
