//! One host with two paths to a logical unit.

use std::rc::Rc;

use futures::future::LocalBoxFuture;

use crate::command::{Response, Status};
use crate::identity::NexusId;
use crate::limits;
use crate::probe::HostProbe;
use crate::reservation::PersistedReservations;
use crate::testing::{Bench, good, nexus, poll, run};

type Execution = LocalBoxFuture<'static, Option<Response>>;

struct Path {
    bench: Rc<Bench>,
    id: NexusId,
    probe: HostProbe,
}

/// Sessions of the initiators with these numbers.
fn paths(initiators: [u8; 2]) -> [Path; 2] {
    let bench = Rc::new(Bench::new());
    bench.runtime.time_stands.set(true);
    initiators.map(|number| {
        let probe = HostProbe::at_login();
        let id = bench.unit.attach_through(nexus(number), None, Some(probe.clone()));
        bench.clear_attentions(id);
        Path { bench: bench.clone(), id, probe }
    })
}

impl Path {
    fn begin(&self, cdb: &[u8], data: &[u8]) -> Execution {
        self.bench.begin(self.id, 0, cdb, data)
    }

    fn begin_write(&self, block: u16, value: u8) -> Execution {
        let [high, low] = block.to_be_bytes();
        self.begin(&[0x0a, 0, high, low, 1, 0], &[value; 512])
    }

    /// Writes as a live host does. Returns whether the write waited for a probe.
    fn write(&self, block: u16, value: u8) -> bool {
        let mut write = self.begin_write(block, value);
        let at_once = poll(&mut write, 1);
        let has_waited = at_once.is_none();
        self.answer();
        good(&at_once.unwrap_or_else(|| run(write)).unwrap());
        has_waited
    }

    fn answer(&self) {
        self.probe.pending().into_iter().for_each(|request| self.probe.confirm(request.generation));
    }

    fn value(&self, block: u8) -> u8 {
        good(&self.bench.send(&[0x08, 0, 0, block, 1, 0]))[0]
    }
}

#[test]
pub(crate) fn an_abandoned_write_never_lands_on_newer_data() {
    let unmap_list = [[0, 22, 0, 16].as_slice(), &[0; 11], &[5, 0, 0, 0, 1], &[0; 4]].concat();
    let mut zero_token = vec![0; 552];
    zero_token[16..24].copy_from_slice(&[0xff, 0xff, 0, 1, 0, 0, 1, 0xf8]);
    (zero_token[535], zero_token[543], zero_token[547]) = (16, 5, 1);
    let target =
        [[0xe4, 0, 0, 0, 1, 3, 0, 16].as_slice(), &crate::testing::identity().naa(), &[0; 8]].concat();
    let segment = [[2, 0, 0, 0x18, 0, 0, 0, 0, 0, 0, 0, 1].as_slice(), &[0; 15], &[5]].concat();
    let copy_list =
        [[0, 0, 0, 32, 0, 0, 0, 0, 0, 0, 0, 28, 0, 0, 0, 0].as_slice(), &target, &segment].concat();
    let commands: [(&[u8], &[u8]); 9] = [
        (&[0x0a, 0, 0, 4, 2, 0], &[1; 1024]),
        (&[0x2e, 0, 0, 0, 0, 5, 0, 0, 1, 0], &[1; 512]),
        (&[0x41, 0, 0, 0, 0, 0, 0, 0, 8, 0], &[1; 512]),
        (&[0x8b, 0, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 1, 0, 0], &[1; 512]),
        (&[0x89, 0, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 1, 0, 0], &[[2; 512], [1; 512]].concat()),
        (&[0x42, 0, 0, 0, 0, 0, 0, 0, 24, 0], &unmap_list),
        (&[0x83, 0x11, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 2, 40, 0, 0], &zero_token),
        (&[0x83, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 76, 0, 0], &copy_list),
        (&[0x48, 0x82, 0, 0, 0, 0, 0, 0, 0, 0], &[]),
    ];
    for ((cdb, data), is_live) in commands.into_iter().flat_map(|command| [(command, false), (command, true)])
    {
        let [old, new] = paths([2, 2]);
        new.write(5, 2);
        let mut late = old.begin(cdb, data);
        assert!(poll(&mut late, 100).is_none() && old.value(5) == 2, "{cdb:x?}");
        if is_live {
            old.answer();
            good(&run(late).unwrap());
        } else {
            drop(old.bench.unit.detach(old.id));
            assert!(run(late).is_none());
        }
        old.bench.runtime.poll();
        assert_eq!(new.value(5) == 2, !is_live, "{cdb:x?}");
    }
}

#[test]
fn a_late_change_of_reservations_waits_too() {
    let [old, new] = paths([2, 2]);
    let register =
        |path: &Path| path.begin(&[0x5f, 6, 0, 0, 0, 0, 0, 0, 24, 0], &[[0; 8], [7; 8], [0; 8]].concat());
    good(&run(register(&new)).unwrap());
    assert!(poll(&mut register(&old), 100).is_none());
}

#[test]
fn a_silent_path_gets_busy_and_is_probed_again() {
    let [old, new] = paths([2, 2]);
    new.write(5, 2);
    old.bench.runtime.time_stands.set(false);
    assert_eq!(run(old.begin_write(5, 1)).unwrap().status, Status::Busy);
    old.bench.runtime.time_stands.set(true);
    assert!(old.value(5) == 2 && old.write(5, 3));
}

#[test]
fn an_answer_counts_only_for_the_writes_before_its_probe() {
    let [old, new] = paths([2, 2]);
    new.write(5, 2);
    let mut late = old.begin_write(5, 1);
    assert!(poll(&mut late, 1).is_none());
    let request = old.probe.pending().unwrap();
    assert!(!new.write(5, 3), "a path that may be dead delays no other");
    old.probe.confirm(request.generation);
    assert!(poll(&mut late, 100).is_none() && old.value(5) == 3);
    // It has answered once, so it cannot be overtaken again.
    let mut next = new.begin_write(5, 4);
    assert!(poll(&mut next, 100).is_none());
    old.answer();
    good(&run(late).unwrap());
    assert!(poll(&mut next, 100).is_none() && old.value(5) == 1);
    new.answer();
    good(&run(next).unwrap());
}

#[test]
pub(crate) fn a_write_waits_for_the_one_that_another_path_has_begun() {
    let [old, new] = paths([2, 2]);
    let held = &old.bench.device.state().held;
    held.set(true);
    let mut slow = old.begin_write(5, 1);
    assert!(poll(&mut slow, 1).is_none());
    held.set(false);
    let mut newer = new.begin_write(5, 2);
    assert!(poll(&mut newer, 1).is_none());
    new.answer();
    assert!(poll(&mut newer, 100).is_none());
    assert!(!new.write(6, 2));
    good(&run(slow).unwrap());
    good(&run(newer).unwrap());
    assert_eq!(new.value(5), 2);
}

#[test]
pub(crate) fn the_next_serving_node_probes_each_path() {
    let [path, _] = paths([2, 3]);
    let bench = &path.bench;
    run(bench.unit.detach_device());
    bench.unit.attach_device(bench.device.clone(), &PersistedReservations::default()).unwrap();
    assert_eq!([path.write(5, 1), path.write(5, 2)], [true, false]);
}

#[test]
fn only_the_paths_of_one_host_are_fenced() {
    let [one, other] = paths([2, 3]);
    assert!(!one.write(5, 1) && !other.write(5, 2) && !one.write(5, 3));
    one.bench.cluster.host.set(Some("esx1"));
    one.bench.unit.hosts_changed();
    assert!(one.write(5, 1) && other.write(5, 2) && one.write(5, 3) && !one.write(5, 4));
}

#[test]
fn a_host_that_uses_both_paths_waits_only_for_blocks_that_the_other_has_just_written() {
    let paths = paths([2, 2]);
    let count = 8 * limits::RECENT_WRITES as u16;
    let waits = (0..count).filter(|block| paths[usize::from(block % 2)].write(*block, 1)).count();
    assert_eq!(waits, 1, "before the first switch, no blocks are remembered");
    assert!(paths[0].write(count - 1, 2));
    // Once it keeps to one path, nothing is remembered, and nothing is probed.
    assert!((0..count).all(|block| !paths[0].write(block, 3)));
    assert!(paths[0].bench.unit.fence.hosts.borrow().values().all(|writes| writes.recent.capacity() == 0));
    assert!(poll(&mut paths[0].begin_write(0, 4), 1).is_some() && paths[0].probe.pending().is_none());
    assert!(paths[1].write(count + 1, 1));
}

#[test]
fn a_write_that_is_no_longer_remembered_still_fences() {
    let [old, new] = paths([2, 2]);
    old.write(0, 1);
    for block in 5..5 + 2 * limits::RECENT_WRITES as u16 {
        new.write(block, 2);
        drop(poll(&mut old.begin_write(5, 1), 1));
    }
    assert_eq!(new.value(5), 2);
    // So does a host that has made room for others.
    for number in 0..=limits::FENCED_HOSTS {
        let mut stranger = nexus(9);
        stranger.initiator.name += &number.to_string();
        let id = old.bench.unit.attach(stranger);
        old.bench.clear_attentions(id);
        good(&old.bench.send_from(id, &[0x0a, 0, 0, 0, 1, 0], &[1; 512]));
    }
    assert!(old.bench.unit.fence.hosts.borrow().len() <= limits::FENCED_HOSTS);
    assert!(poll(&mut old.begin_write(5, 1), 100).is_none());
}
