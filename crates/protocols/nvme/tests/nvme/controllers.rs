//! Connecting, authentication, events, and the end of a controller.

use super::*;
use gemel_base::dhchap_key::DhchapKey;
use gemel_nvme::authentication::{Failure, Keys};
use gemel_nvme::discovery::{DISCOVERY_NAME, Record};
use gemel_nvme::queue::Refusal;
use gemel_nvme::{Mutant, limits};

fn keep_alive() -> Request {
    Request::new(0x18, 0, &[])
}

#[test]
fn a_queue_joins_only_a_controller_of_its_own_host() {
    let bench = Bench::new();
    let (mut admin, _io) = bench.connect();
    let controller = admin.data(Request::identify(0, 1)).u16_at(78);
    for request in [
        Association { host: "nqn.2026-11.io.gemel:other", ..ASSOCIATION }.connect_io(controller, 1),
        Association { subsystem: "nqn.2026-11.io.gemel:other", ..ASSOCIATION }.connect_admin(0),
        Association { host: "", ..ASSOCIATION }.connect_admin(0),
        ASSOCIATION.connect_io(controller + 1, 1),
        ASSOCIATION.connect_io(controller, 1),
        ASSOCIATION.connect_io(controller, 2),
    ] {
        let mut wire = bench.wire();
        assert_eq!(wire.status(request), Status::CONNECT_INVALID_PARAMETERS);
        assert_eq!(wire.status(write(0, 1)), Status::COMMAND_SEQUENCE_ERROR);
    }
    assert!(!admin.has_ended.get());
}

#[test]
fn each_queue_of_a_host_with_a_key_must_prove_it() {
    let bench = Bench::new();
    let key = |byte| DhchapKey { hash: 1, bytes: vec![byte; 32] };
    bench.node.keys.replace(Some(Keys { host: key(1), controller: None }));
    let authenticate = |wire: &mut Wire, byte| {
        wire.good(Request::begin_authentication());
        let challenge = wire.data(Request::authentication_receive());
        wire.good(ASSOCIATION.answer(&challenge, &key(byte)).unwrap());
        wire.data(Request::authentication_receive())[..2] == [1, 3]
    };
    let [mut admin, mut io, mut intruder] = [(); 3].map(|()| bench.wire());
    let result = admin.good(ASSOCIATION.connect_admin(0)).result;
    assert_eq!(result >> 16, 2);
    assert_eq!(admin.status(Request::enable(true)), Status::AUTHENTICATION_REQUIRED);
    assert!(authenticate(&mut admin, 1));
    admin.good(Request::enable(true));

    // Its failure neither takes the queue's identifier nor ends the controller.
    intruder.good(ASSOCIATION.connect_io(result as u16, 1));
    assert_eq!(intruder.status(write(0, 1)), Status::AUTHENTICATION_REQUIRED);
    assert!(!authenticate(&mut intruder, 2) && intruder.has_ended.get());
    drop(intruder.link.queue.close());
    assert_eq!(bench.node.refusals.take(), [Refusal::Authentication(Failure::WrongKey)]);

    io.good(ASSOCIATION.connect_io(result as u16, 1));
    assert!(authenticate(&mut io, 1));
    io.good(write(0, 1));
}

#[test]
fn authentications_that_were_abandoned_delay_no_other() {
    let bench = Bench::new();
    bench.node.keys.replace(Some(Keys { host: DhchapKey { hash: 1, bytes: vec![1; 32] }, controller: None }));
    let mut wires = Vec::from_iter((0..100).map(|_| bench.wire()));
    wires.iter_mut().for_each(|wire| _ = wire.good(ASSOCIATION.connect_admin(0)));
    let mut host = wires.pop().unwrap();
    for wire in &wires {
        let mut sent = Box::pin(wire.link.queue.clone().execute(Request::begin_authentication()));
        if sent.as_mut().now_or_never().is_none() {
            let second = wire.link.queue.clone().execute(Request::begin_authentication());
            assert_eq!(second.now_or_never().flatten().unwrap().status, Status::COMMAND_SEQUENCE_ERROR);
            drop(wire.link.queue.close());
            assert_eq!(sent.now_or_never(), Some(None));
        }
    }
    host.good(Request::begin_authentication());
}

#[test]
fn namespaces_that_come_and_go_are_announced() {
    let bench = Bench::new();
    let (mut admin, _io) = bench.connect();
    admin.good(Request::new(0x09, 0, &[0x0b, 1 << 8]));
    let event = admin.begin(Request::new(0x0c, 0, &[]));
    bench.node.luns.0.borrow_mut().insert(4, unit_on(Disk::default(), bench.node.runtime.clone()));
    bench.pass(300);
    assert_eq!(admin.reply(event).unwrap().result, 0x04_0002);
    assert_eq!(admin.data(Request::identify(0, 2))[..12], [1, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(admin.data(Request::identify(5, 0)).u64_at(0), BLOCKS);
    let event = admin.begin(Request::new(0x0c, 0, &[]));
    assert_eq!(admin.log(0x04, 8), [5, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(admin.reply(event), None);
    // A second notice follows, for hosts that have only removed an older namespace.
    bench.pass(3000);
    assert_eq!(admin.reply(event).unwrap().result, 0x04_0002);
    assert_eq!(admin.log(0x04, 8), [1, 0, 0, 0, 5, 0, 0, 0]);
    let event = admin.begin(Request::new(0x0c, 0, &[]));
    bench.pass(5000);
    assert_eq!(admin.reply(event), None);
    bench.node.luns.0.borrow_mut().remove(&4);
    bench.pass(300);
    assert_eq!(admin.reply(event).unwrap().result, 0x04_0002);
    assert_eq!(admin.data(Request::identify(5, 0)), [0; 4096]);
}

#[test]
fn a_discovery_controller_announces_new_records_and_has_no_namespaces() {
    let bench = Bench::new();
    let (mut admin, discovery) = (bench.wire(), Association { subsystem: DISCOVERY_NAME, ..ASSOCIATION });
    let controller = admin.good(discovery.connect_admin(0)).result as u16;
    admin.good(Request::enable(true));
    admin.good(Request::new(0x09, 0, &[0x0b, 1 << 31]));
    assert_eq!(admin.log(0x70, 16).u64_at(8), 0);
    let event = admin.begin(Request::new(0x0c, 0, &[]));
    let record = Record {
        subsystem: ASSOCIATION.subsystem.into(),
        address: "2001:db8::1".into(),
        port: 4420,
        port_id: 1,
    };
    bench.node.records.replace(vec![record]);
    bench.pass(1100);
    assert_eq!(admin.reply(event).unwrap().result, 0x70_f002);
    let page = admin.log(0x70, 2048);
    assert_eq!((page.u64_at(8), page.name_at(1280), page[1025]), (1, Some(ASSOCIATION.subsystem), 2));
    assert_eq!(bench.wire().status(discovery.connect_io(controller, 1)), Status::CONNECT_INVALID_PARAMETERS);
    bench.pass(limits::DISCOVERY_TIMEOUT.as_millis() as u64);
    assert!(admin.has_ended.get());
}

#[test]
fn an_aborted_command_has_no_effect() {
    let bench = Bench::new();
    let (mut admin, mut io) = bench.connect();
    bench.disk.hold(true);
    let id = io.begin(write(0, 1));
    let abort = admin.begin(Request::abort(1, id));
    assert_eq!(admin.reply(abort), None, "the write is in the device");
    bench.disk.hold(false);
    assert_eq!(io.reply(id).unwrap().status, Status::ABORT_REQUESTED);
    assert_eq!(admin.reply(abort).unwrap().result, 0);
    assert_eq!(admin.good(Request::abort(1, id)).result, 1);
}

#[test]
fn a_reset_completes_after_the_writes_of_its_controller() {
    let bench = Bench::new();
    let (mut admin, mut io) = bench.connect();
    bench.disk.hold(true);
    let (id, reset) = (io.begin(write(0, 1)), admin.begin(Request::enable(false)));
    assert_eq!(admin.reply(reset), None);
    bench.disk.hold(false);
    assert_eq!(io.reply(id), None);
    assert_eq!(admin.reply(reset).unwrap().status, Status::SUCCESS);
    assert_eq!((io.send(write(1, 1)), io.has_ended.get()), (None, true));
    assert_eq!(bench.disk.block(1), filled(0, 1));
}

/// Whether a write that arrives after the keep-alive timeout is ignored.
fn ignores_a_late_write() -> bool {
    let bench = Bench::new();
    let (mut admin, mut io) = bench.connect_as(ASSOCIATION, 1000);
    for _ in 0..3 {
        bench.pass(800);
        admin.good(keep_alive());
        io.good(write(0, 1));
    }
    bench.pass(1000);
    assert!(admin.has_ended.get() && admin.send(keep_alive()).is_none());
    io.send(write(0, 2));
    bench.disk.block(0) == filled(1, 1)
}

/// Whether a host's next controller becomes ready only after a write of the one that has lost its I/O queue.
fn waits_for_a_lost_write() -> bool {
    let bench = Bench::new();
    let (_admin, mut io) = bench.connect();
    bench.disk.hold(true);
    io.begin(write(0, 1));
    bench.node.runtime.spawn(io.link.queue.close());
    let mut next = bench.wire();
    next.good(ASSOCIATION.connect_admin(0));
    let enable = next.begin(Request::enable(true));
    let has_waited = next.reply(enable).is_none();
    bench.disk.hold(false);
    io.exchange();
    has_waited && next.reply(enable).unwrap().status == Status::SUCCESS
}

#[test]
fn a_lost_controller_has_no_late_write() {
    assert!(ignores_a_late_write() && waits_for_a_lost_write());
    for mutant in Mutant::ALL {
        assert!(
            !gemel_nvme::with(mutant, || ignores_a_late_write() && waits_for_a_lost_write()),
            "{mutant:?}"
        );
    }
}

#[test]
fn a_host_has_a_limited_number_of_controllers() {
    let bench = Bench::new();
    let _all = [(); limits::CONTROLLERS_OF_HOST].map(|()| bench.connect());
    let mut admin = bench.wire();
    admin.good(ASSOCIATION.connect_admin(0));
    assert_eq!(admin.status(Request::enable(true)), Status::CONNECT_CONTROLLER_BUSY);
    assert_eq!(bench.node.refusals.take(), [Refusal::Limit]);
}

#[test]
fn the_keep_alive_timer_spares_a_host_that_is_still_connecting() {
    let bench = Bench::new();
    let mut admin = bench.wire();
    let controller = admin.good(ASSOCIATION.connect_admin(1000)).result as u16;
    bench.pass(3000);
    admin.good(Request::enable(true));
    admin.good(Request::new(0x09, 0, &[0x07, 0x1_0001]));
    let [mut io, _second] = [1, 2].map(|id| {
        bench.pass(3000);
        let mut io = bench.wire();
        io.good(ASSOCIATION.connect_io(controller, id));
        io
    });
    io.good(write(0, 1));
    bench.pass(1000);
    assert!(admin.has_ended.get());
}

#[test]
fn a_controller_is_enabled_again_without_its_old_queues_and_commands() {
    let bench = Bench::new();
    let (mut admin, mut old) = bench.connect_as(ASSOCIATION, 1000);
    let controller = admin.data(Request::identify(0, 1)).u16_at(78);
    let status = |admin: &mut Wire| admin.good(Request::new(0x7f, 4, &[0, 0x1c])).result;
    // More rounds than the admin queue has entries for abandoned event requests.
    for round in 1..40 {
        admin.begin(Request::new(0x0c, 0, &[]));
        admin.good(Request::enable(false));
        bench.pass(10_000);
        assert_eq!(status(&mut admin), 0);
        admin.good(Request::enable(true));
        assert_eq!((status(&mut admin), admin.has_ended.get()), (1, false));
        let mut io = bench.wire();
        io.good(ASSOCIATION.connect_io(controller, 1));
        assert_eq!(old.send(write(0, 0)), None);
        drop(old.link.queue.close());
        io.good(write(0, round));
        old = io;
    }
    admin.good(Request::enable(false));
    bench.pass(limits::DISABLED_TIMEOUT.as_millis() as u64);
    assert!(admin.has_ended.get());
}

#[test]
fn a_long_discovery_log_is_read_in_pieces_of_any_size() {
    let bench = Bench::new();
    let record =
        |port_id| Record { subsystem: format!("nqn.{port_id}"), address: "::1".into(), port: 1, port_id };
    bench.node.records.replace((0..1500).map(record).collect());
    let mut admin = bench.wire();
    admin.good(Association { subsystem: DISCOVERY_NAME, ..ASSOCIATION }.connect_admin(0));
    admin.good(Request::enable(true));
    for bytes in [1 << 20, 100_004, 4096] {
        let words = bytes / 4 - 1;
        let piece =
            |offset| Request::new(0x02, 0, &[0x70 | words << 16, words >> 16, offset]).receiving(bytes);
        let page = Vec::from_iter(
            (0..1501 << 10).step_by(bytes as usize).flat_map(|offset| admin.data(piece(offset))),
        );
        assert_eq!(page.u64_at(8), 1500);
        (0..1500)
            .for_each(|index| assert_eq!(page.name_at(1280 + 1024 * index).unwrap(), format!("nqn.{index}")));
    }
}

#[test]
fn a_namespace_whose_size_was_unknown_is_announced_when_it_is_known() {
    let bench = Bench::new();
    let ((mut admin, _io), unit) = (bench.connect(), bench.node.luns.0.borrow()[&0].clone());
    admin.good(Request::new(0x09, 0, &[0x0b, 1 << 8]));
    unit.detach_device().now_or_never().unwrap();
    assert_eq!(admin.status(Request::identify(1, 0)), Status::ANA_INACCESSIBLE);
    bench.pass(5000);
    admin.log(0x04, 8);
    let event = admin.begin(Request::new(0x0c, 0, &[]));
    bench.pass(1000);
    assert_eq!(admin.reply(event), None);
    unit.attach_device(bench.disk.clone(), &Default::default()).unwrap();
    bench.pass(300);
    assert_eq!(admin.reply(event).unwrap().result, 0x04_0002);
    assert_eq!(admin.data(Request::identify(1, 0)).u64_at(0), BLOCKS);
}
