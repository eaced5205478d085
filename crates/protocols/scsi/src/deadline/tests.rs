//! Commands on a device that completes nothing.

use std::time::Duration;

use futures::future::LocalBoxFuture;

use crate::command::{Response, Status};
use crate::forward::Management;
use crate::task_set::TaskAttribute;
use crate::testing::{Bench, good, poll, run};

type Execution = LocalBoxFuture<'static, Option<Response>>;

const WRITE: [u8; 6] = [0x0a, 0, 0, 5, 1, 0];

/// Begins a write that the device does not complete.
fn stalled_write(bench: &Bench) -> Execution {
    bench.device.state().held.set(true);
    bench.begin(bench.nexus, 1, &WRITE, &[1; 512])
}

/// Lets time pass until the command is answered with BUSY, for a minute at most. Returns the tenths of a second.
pub(crate) fn tenths_until_busy(bench: &Bench, execution: &mut Execution) -> Option<u32> {
    (0..600).find(|_| {
        let response = poll(execution, 1);
        bench.runtime.now.update(|now| now.after(Duration::from_millis(100)));
        bench.runtime.poll();
        response.inspect(|response| assert_eq!(response.as_ref().unwrap().status, Status::Busy)).is_some()
    })
}

#[test]
pub(crate) fn a_write_to_hung_disks_is_answered_and_so_is_its_abort() {
    let bench = Bench::new();
    bench.cluster.is_store_stuck.set(true);
    let mut write = stalled_write(&bench);
    assert!(tenths_until_busy(&bench, &mut write).is_some_and(|tenths| (25..30).contains(&tenths)));
    drop(write);
    assert_eq!(poll(&mut bench.unit.manage(bench.nexus, Management::Reset), 1), Some(true));
}

#[test]
fn a_node_without_the_right_to_serve_answers_too_but_a_slow_one_goes_on() {
    let bench = Bench::pair();
    let mut write = stalled_write(&bench);
    assert_eq!(tenths_until_busy(&bench, &mut write), None);
    bench.cluster.may_serve.set(false);
    assert_eq!(tenths_until_busy(&bench, &mut write), Some(1));
}

#[test]
pub(crate) fn no_command_sees_a_write_take_effect_after_its_answer() {
    let bench = Bench::new();
    bench.cluster.is_store_stuck.set(true);
    bench.device.state().has_unsettled_write.set(true);
    tenths_until_busy(&bench, &mut stalled_write(&bench)).unwrap();
    bench.cluster.is_store_stuck.set(false);
    bench.device.state().held.set(false);
    bench.runtime.poll();
    let read = |block| bench.send(&[0x08, 0, 0, block, 1, 0]).status;
    assert_eq!([read(4), read(5), bench.send(&[0; 6]).status], [Status::Good, Status::Busy, Status::Good]);
    assert_eq!(bench.send_data(&[0x0a, 0, 0, 9, 1, 0], &[2; 512]).status, Status::Busy);

    bench.runtime.time_stands.set(true);
    let mut retry = bench.begin(bench.nexus, 1, &WRITE, &[1; 512]);
    assert!(poll(&mut retry, 10).is_none());
    bench.device.state().has_unsettled_write.set(false);
    bench.runtime.poll();
    good(&run(retry).unwrap());
}

#[test]
fn a_write_behind_an_ordered_command_is_answered_only_if_the_disks_hang() {
    let bench = Bench::new();
    let _ordered = bench.unit.admit(bench.nexus, 2, TaskAttribute::Ordered).unwrap();
    let mut write = stalled_write(&bench);
    assert_eq!(tenths_until_busy(&bench, &mut write), None);
    bench.cluster.is_store_stuck.set(true);
    assert_eq!(tenths_until_busy(&bench, &mut write), Some(1));
}

#[test]
fn a_flush_that_is_cut_off_holds_nothing_up() {
    let bench = Bench::new();
    bench.cluster.is_store_stuck.set(true);
    bench.device.state().held.set(true);
    tenths_until_busy(&bench, &mut bench.begin(bench.nexus, 1, &[0x35, 0, 0, 0, 0, 0, 0, 0, 0, 0], &[]))
        .unwrap();
    bench.device.state().held.set(false);
    good(&bench.send(&[0x08, 0, 0, 0, 1, 0]));
}

#[test]
fn a_deposed_node_answers_a_sanitize_that_hangs() {
    let bench = Bench::pair();
    bench.device.state().held.set(true);
    let mut sanitize = bench.begin(bench.nexus, 1, &[0x48, 0x02, 0, 0, 0, 0, 0, 0, 0, 0], &[]);
    assert!(poll(&mut sanitize, 1).is_none());
    bench.cluster.may_serve.set(false);
    assert!(tenths_until_busy(&bench, &mut sanitize).is_some_and(|tenths| tenths < 30));
}

#[test]
fn a_retry_gets_more_time_on_disks_that_stall_again_and_again() {
    let bench = Bench::new();
    let stall = |pause_s| {
        bench.runtime.now.update(|now| now.after(Duration::from_secs(pause_s)));
        bench.cluster.is_store_stuck.set(true);
        let tenths = tenths_until_busy(&bench, &mut stalled_write(&bench)).unwrap();
        bench.cluster.is_store_stuck.set(false);
        bench.runtime.poll();
        tenths / 25
    };
    assert_eq!([0, 1, 1, 10].map(stall), [1, 2, 4, 1]);
}
