//! Group snapshots: one consistent cut across volumes served by one node or by both.

use futures::StreamExt;
use futures::channel::mpsc::unbounded;

use super::*;
use gemel_base::units::Version;
use gemel_pair::ServedStore;
use gemel_store::Store;
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};
use gemel_volume::{GroupCoordinator, Volume, coordinate_group, group_barrier, take_group_snapshot};

/// A host writes to the two volumes alternately, each time after the previous write was acknowledged. Either one node
/// serves both volumes, or each node serves one.
async fn take_groups(cluster: Rc<Cluster>, is_apart: bool) {
    let second = VOLUMES[1];
    until(&cluster, "the second volume is served and in sync", || {
        cluster.serves(S, second) && cluster.in_sync(second) == 2
    })
    .await;
    pass(&cluster, 20).await;
    let at = if is_apart { S } else { P };
    assert!(
        is_apart
            || cluster
                .incarnation(S)
                .unwrap()
                .data()
                .unwrap()
                .node
                .hand_over(second, "an administrator requested it")
    );
    until(&cluster, "they are served", || cluster.serves(P, VOLUME) && cluster.serves(at, second)).await;
    let hosts = [(P, host(&cluster, 0)), (at, Host::new(&cluster, 0, second))];
    let writing = async {
        for block in (0..12).cycle().take(120) {
            for (node, host) in &hosts {
                assert!(host.write(*node, sectors(block)).await);
            }
        }
    };
    let taking = async {
        let mut taken = Vec::new();
        for turn in 0..8u64 {
            cluster.clock.sleep(micros(3000)).await;
            let member = |volume: VolumeId| {
                let record = SnapshotRecord {
                    id: turn + 1,
                    name: format!("g{turn}"),
                    taken_unix_ms: 1,
                    protected_until_unix_ms: None,
                    kind: SnapshotKind::Manual,
                    group: Some(turn + 1),
                };
                (cluster.served(volume).unwrap().volume, record)
            };
            let members = VOLUMES.map(member);
            taken.push(match is_apart {
                true => take_apart(&cluster, &members).await,
                false => {
                    let runtime = cluster.clock.clone() as _;
                    take_group_snapshot(&members, None, &runtime, LONG).await.unwrap()
                }
            });
        }
        taken
    };
    let ((), taken) = futures::join!(writing, taking);
    let mut cuts = 0;
    for versions in taken {
        let mut shown = Vec::new();
        for (volume, at) in VOLUMES.into_iter().zip(versions) {
            let served = cluster.served(volume).unwrap();
            let view = served.volume.read_at(at, 0, 96).await.unwrap().concat();
            let numbers = crate::command::numbers_in(volume, 0, &view).unwrap();
            shown.push(numbers.into_iter().max().unwrap());
        }
        // These are command numbers. Each write to the second volume was sent after the preceding write to the first
        // was acknowledged.
        assert!(shown[0] + 1 == shown[1] || shown[0] > shown[1], "{shown:?} is not one cut");
        assert!(shown[0] <= shown[1] + 1, "{shown:?} is not one cut");
        cuts += u32::from(shown[0] > shown[1]);
    }
    println!("{cuts} of 8 cuts are between the two writes");
    heals(&cluster).await;
    cluster.compare_snapshots(second).await.unwrap();
}

/// Takes each volume's snapshot separately, coordinated by a barrier. The second volume's barrier messages are delayed
/// as on a network.
async fn take_apart(
    cluster: &Rc<Cluster>,
    members: &[(Volume<ServedStore<Store>>, SnapshotRecord); 2],
) -> Vec<Version> {
    let ((here, near), (there, mut far)) = (group_barrier(), group_barrier());
    let ((arrived, arrivals), (go_on, mut goings)) = (unbounded(), unbounded());
    // Longer than one write to each volume takes.
    let delay = || cluster.clock.sleep(micros(3000 + cluster.clock.random() % 3000));
    let arriving = async {
        while far.arrived.next().await.is_some() {
            delay().await;
            arrived.unbounded_send(()).unwrap();
        }
    };
    let going = async {
        while goings.next().await.is_some() {
            delay().await;
            far.go_on.unbounded_send(()).unwrap();
        }
    };
    let leading = async move {
        let mut parts = [near, GroupCoordinator { arrived: arrivals, go_on }];
        coordinate_group(&mut parts).await.unwrap();
        parts.iter().for_each(|part| part.go_on.unbounded_send(()).unwrap());
    };
    let runtime = cluster.clock.clone() as _;
    let take =
        |member, in_step| take_group_snapshot(std::slice::from_ref(member), Some(in_step), &runtime, LONG);
    let (first, second) = (take(&members[0], here), take(&members[1], there));
    let (first, second, ..) = futures::join!(first, second, arriving, going, leading);
    [first.unwrap(), second.unwrap()].concat()
}

/// Each node serves one of the volumes.
pub(crate) async fn a_group_of_both_nodes(cluster: Rc<Cluster>) {
    take_groups(cluster, true).await;
}

const LONG: Duration = Duration::from_secs(1);

#[test]
fn a_group_of_snapshots_is_one_cut_through_both_volumes() {
    scenario(|cluster| take_groups(cluster, false));
}

#[test]
fn a_group_of_volumes_that_both_nodes_serve_is_one_cut_too() {
    scenario(a_group_of_both_nodes);
}
