//! Tests of attaching and detaching the device: commands in flight, reservations of another node, attentions.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use super::super::asymmetric_access::AccessState;
use super::super::command::{Command, Response, Status};
use super::super::identity::NexusId;
use super::super::reservation::{ReservationStore, SaveFailed, Volatile};
use super::super::task_set::TaskAttribute;
use super::super::testing::{Bench, MemoryDevice, good, run, sense_of};
use super::*;

type Execution<'a> = Pin<Box<dyn Future<Output = Option<Response>> + 'a>>;

fn poll<F: Future + Unpin>(mut future: F) -> Poll<F::Output> {
    Pin::new(&mut future).poll(&mut Context::from_waker(Waker::noop()))
}

fn begin<'a>(bench: &'a Bench, tag: u64, cdb: &[u8], data: &[u8]) -> Execution<'a> {
    let task = bench.unit.admit(bench.nexus, tag, TaskAttribute::Simple).unwrap();
    let command =
        Command { expected_in: 1 << 20, ..Command::with_data(cdb, vec![Bytes::copy_from_slice(data)]) };
    Box::pin(bench.unit.execute(task, command))
}

fn reattach(bench: &Bench, saved: &PersistedReservations) {
    bench.unit.attach_device(bench.device.clone(), saved).unwrap();
    bench.set_states(AccessState::ActiveOptimized, AccessState::Standby);
}

fn leave(bench: &Bench) {
    bench.set_states(AccessState::Standby, AccessState::ActiveOptimized);
    run(bench.unit.detach_device());
}

const NOTHING: [u16; 0] = [];

fn attentions(bench: &Bench, nexus: NexusId) -> Vec<u16> {
    std::iter::from_fn(|| bench.unit.take_attention(nexus)).map(|sense| sense.code.0).collect()
}

#[test]
fn a_detach_waits_for_started_requests() {
    let bench = Bench::pair();
    bench.device.state().held.set(true);
    let mut write = begin(&bench, 1, &[0x0a, 0, 0, 1, 1, 0], &[7; 512]);
    assert!(poll(&mut write).is_pending());
    let mut detached = bench.unit.detach_device();
    assert!(poll(&mut detached).is_pending());
    assert!(bench.unit.device().is_none());
    bench.device.state().held.set(false);
    // Durable before the change: the host need not do it again.
    assert_eq!(run(&mut write).unwrap().status, Status::Good);
    assert!(poll(&mut detached).is_ready());
    assert!(bench.device.state().blocks.borrow().contains_key(&1));
}

#[test]
fn a_request_that_the_device_abandons_is_retried() {
    use gemel_volume::device::DeviceError;
    for error in [DeviceError::Gone, DeviceError::Offline, DeviceError::NotServing, DeviceError::OutOfRange] {
        let bench = Bench::pair();
        bench.device.state().held.set(true);
        let commands: [(&[u8], usize); 4] = [
            (&[0x08, 0, 0, 1, 1, 0], 0),
            (&[0x0a, 0, 0, 1, 1, 0], 512),
            (&[0x89, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0], 1024),
            (&[0x35, 0, 0, 0, 0, 0, 0, 0, 0, 0], 0),
        ];
        let mut executions: Vec<_> =
            commands.iter().map(|(cdb, length)| begin(&bench, 1, cdb, &vec![7; *length])).collect();
        assert!(executions.iter_mut().all(|execution| poll(execution).is_pending()));
        let mut detached = bench.unit.detach_device();
        *bench.device.state().failure.borrow_mut() = Some(error);
        bench.device.state().held.set(false);
        for execution in &mut executions {
            assert_eq!(run(execution).unwrap().status, Status::Busy);
        }
        assert!(poll(&mut detached).is_ready());
    }
}

#[test]
fn a_device_that_may_not_serve_any_more_says_so_before_it_is_detached() {
    use gemel_volume::device::DeviceError;
    let bench = Bench::pair();
    *bench.device.state().failure.borrow_mut() = Some(DeviceError::NotServing);
    assert_eq!(bench.send(&[0x08, 0, 0, 0, 1, 0]).status, Status::Busy);
}

#[test]
pub(crate) fn a_command_of_many_requests_begins_no_more_of_them_even_on_the_next_device() {
    let bench = Bench::pair();
    let descriptors =
        [[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0], [0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 1, 0, 0, 0, 0]];
    let list = [&[0, 38, 0, 32, 0, 0, 0, 0][..], &descriptors.concat()].concat();
    bench.send_data(&[0x0a, 0, 0, 9, 1, 0], &[7; 512]);
    bench.device.state().held.set(true);
    let mut unmap = begin(&bench, 1, &[0x42, 0, 0, 0, 0, 0, 0, 0, 40, 0], &list);
    assert!(poll(&mut unmap).is_pending());
    drop(bench.unit.detach_device());
    let next = MemoryDevice::new(512, 16384);
    bench.unit.attach_device(next.clone(), &PersistedReservations::default()).unwrap();
    bench.device.state().held.set(false);
    assert_eq!(run(unmap).unwrap().status, Status::Busy);
    assert!(bench.device.state().blocks.borrow().contains_key(&9), "the second request was never made");
}

#[test]
fn task_management_acts_while_the_device_is_gone() {
    let bench = Bench::pair();
    bench.device.state().held.set(true);
    let mut write = begin(&bench, 5, &[0x0a, 0, 0, 1, 1, 0], &[7; 512]);
    assert!(poll(&mut write).is_pending());
    let detached = bench.unit.detach_device();
    let drain = bench.unit.tasks.abort_task(bench.nexus, 5).unwrap();
    let mut drained = Box::pin(drain.wait());
    assert!(poll(&mut drained).is_pending(), "its effect may still come");
    bench.device.state().held.set(false);
    assert_eq!(run(write), None);
    assert!(poll(&mut drained).is_ready());
    run(detached);
    run(bench.unit.reset(Some(bench.nexus)).wait());
    bench.runtime.outlast_failover();
    assert_eq!(sense_of(&bench.send(&[0; 6])), (6, 0x2903));
    run(bench.unit.clear_task_set(bench.nexus).wait());
    run(bench.unit.detach(bench.nexus).wait());
}

#[test]
fn sessions_outlive_the_change_and_find_their_data_again() {
    let bench = Bench::pair();
    bench.send_data(&[0x0a, 0, 0, 1, 1, 0], &[7; 512]);
    leave(&bench);
    assert_eq!(attentions(&bench, bench.nexus), [0x2a06]);
    assert_eq!(sense_of(&bench.send(&[0x08, 0, 0, 1, 1, 0])), (2, 0x040b));
    run(bench.unit.detach_device()); // again, to no effect
    reattach(&bench, &PersistedReservations::default());
    assert_eq!(attentions(&bench, bench.nexus), [0x2a06]);
    assert_eq!(good(&bench.send(&[0x08, 0, 0, 1, 1, 0])), [7; 512]);
}

#[test]
fn a_new_size_is_reported_on_every_node() {
    let bench = Bench::pair();
    leave(&bench);
    attentions(&bench, bench.nexus);
    let geometry = |block_count| DeviceGeometry { logical_block_bytes: 512, block_count };
    bench.unit.set_geometry(geometry(16384));
    assert_eq!(attentions(&bench, bench.nexus), NOTHING);
    bench.unit.set_geometry(geometry(20000));
    assert_eq!(attentions(&bench, bench.nexus), [0x2a09]);
    assert_eq!(good(&bench.send(&[0x25, 0, 0, 0, 0, 0, 0, 0, 0, 0]))[..4], 19999u32.to_be_bytes());
    bench.device.state().geometry.set(geometry(30000));
    reattach(&bench, &PersistedReservations::default());
    assert_eq!(attentions(&bench, bench.nexus), [0x2a09, 0x2a06]);
}

#[test]
fn node_local_state_ends_with_a_unit_attention() {
    let bench = Bench::pair();
    let other = bench.attach(2);
    assert_eq!(bench.send(&[0x16, 0, 0, 0, 0, 0]).status, Status::Good);
    let mut list = good(&bench.send(&[0x1a, 0x08, 0x0a, 0, 255, 0]));
    (list[0], list[2]) = (0, 0);
    list[4 + 4] |= 0x08; // SWP
    assert_eq!(bench.send_data(&[0x15, 0x10, 0, 0, list.len() as u8, 0], &list).status, Status::Good);
    attentions(&bench, other);
    leave(&bench);
    assert_eq!(attentions(&bench, bench.nexus), [0x2900, 0x2a01], "the reservation, the mode parameters");
    assert_eq!(attentions(&bench, other), [0x2a06, 0x2a01]);
    reattach(&bench, &PersistedReservations::default());
    attentions(&bench, other);
    assert_eq!(bench.send_from(other, &[0x0a, 0, 0, 1, 1, 0], &[7; 512]).status, Status::Good);
}

#[test]
fn a_sanitize_operation_ends_with_the_device_and_its_host_is_notified() {
    let bench = Bench::pair();
    bench.device.state().held.set(true);
    let mut sanitize = begin(&bench, 1, &[0x48, 0x02, 0, 0, 0, 0, 0, 0, 0, 0], &[]);
    assert!(poll(&mut sanitize).is_pending());
    bench.runtime.poll();
    assert!(bench.unit.is_sanitizing());
    let mut detached = bench.unit.detach_device();
    assert!(poll(&mut detached).is_pending());
    bench.device.state().held.set(false);
    bench.runtime.poll();
    assert!(poll(&mut detached).is_ready());
    assert!(!bench.unit.is_sanitizing());
    assert_eq!(run(sanitize).unwrap().status, Status::Busy);
    assert_eq!(bench.runtime.poll(), 0);
}

#[test]
fn an_interrupted_sanitize_with_immed_has_failed_at_the_next_node() {
    const ERASE: [u8; 10] = [0x48, 0x82, 0, 0, 0, 0, 0, 0, 0, 0];
    let store = Rc::new(Kept::default());
    let (first, second) = (Bench::pair_with(store.clone(), &PersistedReservations::default()), Bench::pair());
    let mark = Rc::new(Cell::new(false));
    first.unit.share_sanitize_mark(mark.clone());
    store.held.set(true);
    let mut sanitize = begin(&first, 1, &ERASE, &[]);
    assert!(poll(&mut sanitize).is_pending(), "the mark is not saved yet");
    store.held.set(false);
    assert_eq!(run(sanitize).unwrap().status, Status::Good);
    assert!(mark.get());

    second.unit.share_sanitize_mark(mark.clone());
    second.unit.restore_sanitize_mark(mark.get());
    assert_eq!(sense_of(&second.send(&[0; 6])), (3, 0x3103));
    assert_eq!(sense_of(&second.send(&[0x08, 0, 0, 0, 1, 0])), (3, 0x3103));
    assert_eq!(second.send(&ERASE).status, Status::Good);
    assert_eq!(second.runtime.poll(), 0);
    assert_eq!((second.send(&[0; 6]).status, mark.get()), (Status::Good, false));
}

#[test]
fn a_copy_to_a_unit_that_is_served_elsewhere_goes_nowhere() {
    let bench = Bench::pair();
    leave(&bench);
    attentions(&bench, bench.nexus);
    assert_eq!(sense_of(&bench.send(&[0x83, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0])), (2, 0x040b));
}

/// Registers `nexus` under `key`; then reserves, if a type is given.
fn register(bench: &Bench, nexus: NexusId, key: u8, reserve: Option<u8>) {
    let mut list = [0; 24];
    list[15] = key;
    assert_eq!(bench.send_from(nexus, &[0x5f, 0, 0, 0, 0, 0, 0, 0, 24, 0], &list).status, Status::Good);
    if let Some(kind) = reserve {
        list[7] = key;
        let cdb = [0x5f, 1, kind, 0, 0, 0, 0, 0, 24, 0];
        assert_eq!(bench.send_from(nexus, &cdb, &list).status, Status::Good);
    }
}

/// Records the saved states. It can be set to block or fail.
#[derive(Default)]
struct Kept {
    saved: RefCell<PersistedReservations>,
    held: Cell<bool>,
    fails: Cell<bool>,
}

impl ReservationStore for Kept {
    fn save(&self, state: PersistedReservations) -> LocalBoxFuture<'_, Result<(), SaveFailed>> {
        Box::pin(async move {
            std::future::poll_fn(|_| if self.held.get() { Poll::Pending } else { Poll::Ready(()) }).await;
            if self.fails.get() {
                return Err(SaveFailed("another node decides".into()));
            }
            *self.saved.borrow_mut() = state;
            Ok(())
        })
    }
}

#[test]
fn a_change_of_reservations_that_is_cut_off_does_not_stay_committed() {
    let store = Rc::new(Kept::default());
    let bench = Bench::pair_with(store.clone(), &PersistedReservations::default());
    let (register, list) = ([0x5f, 6, 0, 0, 0, 0, 0, 0, 24, 0], |key| [[0; 8], [key; 8], [0; 8]].concat());
    bench.send_data(&register, &list(1));
    store.held.set(true);
    let mut change = bench.begin(bench.nexus, 1, &register, &list(2));
    assert!(poll(&mut change).is_pending());
    bench.cluster.may_serve.set(false);
    crate::deadline::tests::tenths_until_busy(&bench, &mut change).unwrap();
    drop(change);
    // The quorum returns, and commits something else than is in force.
    let in_force = store.saved.take();
    store.held.set(false);
    bench.runtime.poll();
    assert!(*store.saved.borrow() == in_force && in_force.registrations.len() == 1);
}

#[test]
pub(crate) fn registrations_survive_without_aptpl_and_bind_at_the_next_node() {
    let store = Rc::new(Kept::default());
    let (first, second) = (Bench::pair_with(store.clone(), &PersistedReservations::default()), Bench::pair());
    register(&first, first.nexus, 1, Some(1)); // write exclusive
    let saved = store.saved.borrow().clone();
    assert!(!saved.aptpl);
    leave(&second);
    leave(&first);
    reattach(&second, &saved);
    // The same initiator port through the same target port, and another one.
    let other = second.attach(2);
    second.clear_pending(second.nexus);
    let write = [0x0a, 0, 0, 1, 1, 0];
    assert_eq!(second.send_data(&write, &[7; 512]).status, Status::Good);
    assert_eq!(second.send_from(other, &write, &[7; 512]).status, Status::ReservationConflict);
    let keys = good(&second.send(&[0x5e, 0, 0, 0, 0, 0, 0, 0, 255, 0]));
    assert_eq!(keys, [0, 0, 0, 1, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 1], "PRGENERATION goes on too");
}

#[test]
pub(crate) fn lost_registrations_are_reported_to_their_initiators() {
    let store = Rc::new(Kept::default());
    let bench = Bench::pair_with(store.clone(), &PersistedReservations::default());
    let (two, three) = (bench.attach(2), bench.attach(3));
    register(&bench, two, 2, None);
    register(&bench, three, 3, None);
    register(&bench, bench.nexus, 1, Some(5)); // write exclusive, registrants only
    let before = store.saved.borrow().clone();
    leave(&bench);
    [bench.nexus, two, three].iter().for_each(|nexus| bench.clear_pending(*nexus));
    // One was preempted and the reservation is gone.
    let mut after = before.clone();
    after.generation += 1;
    after.registrations.retain(|registration| registration.key != 2);
    after.registrations.iter_mut().for_each(|registration| registration.holder = false);
    after.reservation_type = None;
    bench.unit.learn_reservations(&after).unwrap();
    assert_eq!(attentions(&bench, two), [0x2a05]);
    assert_eq!(attentions(&bench, three), [0x2a04]);
    // Changes already learned are not reported again. Then everything is cleared.
    reattach(&bench, &after);
    assert_eq!(attentions(&bench, two), [0x2a06]);
    leave(&bench);
    [bench.nexus, two, three].iter().for_each(|nexus| bench.clear_pending(*nexus));
    reattach(&bench, &PersistedReservations { generation: 9, ..PersistedReservations::default() });
    assert_eq!(attentions(&bench, two), [0x2a06]);
    assert_eq!(attentions(&bench, three), [0x2a03, 0x2a06]);
    // A unit with a device relies on its own state.
    bench.unit.learn_reservations(&before).unwrap();
    assert_eq!(attentions(&bench, three), NOTHING);
    bench.clear_pending(bench.nexus);
    assert_eq!(good(&bench.send(&[0x5e, 0, 0, 0, 0, 0, 0, 0, 255, 0]))[..8], [0, 0, 0, 9, 0, 0, 0, 0]);
}

#[test]
fn reservations_that_cannot_be_read_leave_the_unit_without_a_device() {
    let bench = Bench::pair();
    leave(&bench);
    let unknown = PersistedReservations { version: 99, ..PersistedReservations::default() };
    assert_eq!(
        bench.unit.attach_device(bench.device.clone(), &unknown),
        Err(RestoreError::UnknownVersion(99))
    );
    assert!(!bench.unit.has_device());
    assert_eq!(bench.unit.learn_reservations(&unknown), Err(RestoreError::UnknownVersion(99)));
}

#[test]
fn a_reservation_command_that_is_caught_is_not_good_and_changes_nothing_here() {
    for is_refused in [false, true] {
        let store = Rc::new(Kept::default());
        let bench = Bench::pair_with(store.clone(), &PersistedReservations::default());
        store.held.set(true);
        store.fails.set(is_refused);
        let mut list = [0; 24];
        list[15] = 1;
        let mut caught = begin(&bench, 1, &[0x5f, 0, 0, 0, 0, 0, 0, 0, 24, 0], &list);
        assert!(poll(&mut caught).is_pending());
        run(bench.unit.detach_device()); // does not wait for what may never be saved
        reattach(&bench, &PersistedReservations::default());
        bench.clear_pending(bench.nexus);
        store.held.set(false);
        assert_eq!(run(caught).unwrap().status, Status::Busy);
        assert_eq!(good(&bench.send(&[0x5e, 0, 0, 0, 0, 0, 0, 0, 255, 0])), [0; 8]);
    }
}

#[test]
fn a_reserve_that_waits_for_others_is_not_good_without_its_reservation() {
    let bench = Bench::pair_with(Rc::new(Volatile), &PersistedReservations::default());
    bench.device.state().held.set(true);
    let mut read = begin(&bench, 1, &[0x08, 0, 0, 0, 1, 0], &[]);
    assert!(poll(&mut read).is_pending());
    let mut reserve = begin(&bench, 2, &[0x16, 0, 0, 0, 0, 0], &[]);
    assert!(poll(&mut reserve).is_pending());
    let detached = bench.unit.detach_device();
    bench.device.state().held.set(false);
    assert_eq!(run(read).unwrap().status, Status::Good);
    assert_eq!(run(reserve).unwrap().status, Status::Busy);
    run(detached);
}
