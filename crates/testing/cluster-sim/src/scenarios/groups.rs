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
                .hand_over(second, "an administrator requested it".into())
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
            let member = |volume: VolumeId| (cluster.served(volume).unwrap().volume, record(turn));
            let members = VOLUMES.map(member);
            taken.push(match is_apart {
                true => take_apart(&cluster, &members).await.unwrap(),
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

fn record(turn: u64) -> SnapshotRecord {
    SnapshotRecord {
        id: turn + 1,
        name: format!("g{turn}"),
        taken_unix_ms: 1,
        protected_until_unix_ms: None,
        kind: SnapshotKind::Manual,
        group: Some(turn + 1),
    }
}

/// The second volume moves at a random time during a series of groups. Each group is kept on both volumes or on neither, and
/// one that was refused can be repeated under its name once the move is over.
async fn groups_race_a_move(cluster: Rc<Cluster>) {
    let second = VOLUMES[1];
    until(&cluster, "both are served and in sync", || {
        cluster.serves(P, VOLUME) && cluster.serves(S, second) && cluster.in_sync(second) == 2
    })
    .await;
    pass(&cluster, 20).await;
    let moving = async {
        cluster.clock.sleep(micros(cluster.clock.random() % 60_000)).await;
        let data = cluster.incarnation(S).unwrap().data().unwrap();
        assert!(data.node.hand_over(second, "an administrator requested it".into()));
        until(&cluster, "it has moved", || cluster.serves(P, second)).await;
    };
    let taking = async {
        for turn in 0..6 {
            let mut tries = 0;
            loop {
                let members = VOLUMES.map(|volume| Some((cluster.served(volume)?.volume, record(turn))));
                if let [Some(first), Some(second)] = members
                    && take_apart(&cluster, &[first, second]).await.is_some()
                {
                    break;
                }
                tries += 1;
                assert!(tries < 10, "group {turn} is still refused");
                cluster.clock.sleep(micros(300_000)).await;
            }
        }
    };
    futures::join!(moving, taking);
    heals(&cluster).await;
    for volume in VOLUMES {
        let listed = cluster.served(volume).unwrap().volume.snapshots().await.unwrap();
        let names: Vec<String> = listed.into_iter().map(|(_, record)| record.name).collect();
        assert_eq!(names, ["g0", "g1", "g2", "g3", "g4", "g5"], "{volume:?}");
        cluster.compare_snapshots(volume).await.unwrap();
    }
}

/// Takes each volume's snapshot separately, coordinated by a barrier. The second volume's barrier messages are delayed
/// as on a network. Returns `None` if neither is kept.
async fn take_apart(
    cluster: &Rc<Cluster>,
    members: &[(Volume<ServedStore<Store>>, SnapshotRecord); 2],
) -> Option<Vec<Version>> {
    let ((here, near), (there, mut far)) = (group_barrier(), group_barrier());
    let ((arrived, arrivals), (go_on, mut goings)) = (unbounded(), unbounded());
    // Longer than one write to each volume takes.
    let delay = || cluster.clock.sleep(micros(3000 + cluster.clock.random() % 3000));
    let arriving = async {
        while far.arrived.next().await.is_some() {
            delay().await;
            let _ = arrived.unbounded_send(()); // the leader may have given up
        }
        arrived.close_channel();
    };
    let going = async {
        while goings.next().await.is_some() {
            delay().await;
            let _ = far.go_on.unbounded_send(());
        }
        far.go_on.close_channel();
    };
    let leading = async move {
        let mut parts = [near, GroupCoordinator { arrived: arrivals, go_on }];
        if coordinate_group(&mut parts).await.is_ok() {
            parts.iter().for_each(|part| part.go_on.unbounded_send(()).unwrap());
        }
    };
    let runtime = cluster.clock.clone() as _;
    let take =
        |member, in_step| take_group_snapshot(std::slice::from_ref(member), Some(in_step), &runtime, LONG);
    let (first, second) = (take(&members[0], here), take(&members[1], there));
    let (first, second, ..) = futures::join!(first, second, arriving, going, leading);
    assert_eq!(first.is_ok(), second.is_ok(), "{first:?}, {second:?}");
    Some([first.ok()?, second.ok()?].concat())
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

#[test]
fn a_group_that_races_a_move_is_kept_on_all_volumes_or_repeated() {
    scenario(groups_race_a_move);
}
