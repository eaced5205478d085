//! Giving a key up, and the notifications of a host that has lost one.

use super::*;
use gemel_nvme::io::{ACQUIRE, REGISTER, RELEASE, REPORT};

#[test]
fn a_new_key_of_zero_unregisters() {
    let bench = Bench::new();
    let (_admin, mut io) = bench.connect();
    // Replace, the same ignoring the key, and register ignoring the key.
    for (word, key) in [(2, 17), (10, 99), (8, 0)] {
        io.good(with_keys(REGISTER, 0, [0, 17]));
        io.good(with_keys(ACQUIRE, 0x100, [17, 0]));
        for wrong in [with_keys(REGISTER, 2, [99, 0]), with_keys(REGISTER, 0, [0, 0])] {
            assert_eq!(io.status(wrong), Status::RESERVATION_CONFLICT);
        }
        io.good(with_keys(REGISTER, word, [key, 0]));
        assert_eq!(io.data(Request::new(REPORT, 1, &[15, 1]).receiving(64))[4..7], [0; 3]);
    }
}

#[test]
fn each_idle_controller_of_a_host_is_told_once_what_it_has_lost() {
    // Preempt, release and clear.
    for (opcode, word, kind) in [(ACQUIRE, 0x301, 1), (RELEASE, 0x300, 2), (RELEASE, 1, 3)] {
        let bench = Bench::new();
        let ((used, mut io), (unused, _io)) = (bench.connect(), bench.connect());
        let (_admin, mut other) = bench.connect_as(OTHER_HOST, 0);
        io.good(with_keys(REGISTER, 0, [0, 11]));
        other.good(with_keys(REGISTER, 0, [0, 22]));
        other.good(with_keys(ACQUIRE, 0x300, [22, 0]));
        bench.pass(300);
        other.good(with_keys(opcode, word, [22, 11]));
        bench.pass(300);
        for mut admin in [used, unused] {
            assert_eq!(admin.good(Request::new(0x0c, 0, &[])).result, 0x80_0006);
            assert_eq!([(); 2].map(|()| admin.log(0x80, 64)[8]), [kind, 0]);
        }
    }
}

#[test]
fn a_notification_that_a_plain_read_has_met_is_kept() {
    let bench = Bench::new();
    let ((mut admin, mut io), (_admin, mut other)) = (bench.connect(), bench.connect_as(OTHER_HOST, 0));
    io.good(with_keys(REGISTER, 0, [0, 11]));
    other.good(with_keys(REGISTER, 0, [0, 22]));
    // No time passes, so the read meets the unit attention before the controller looks for it.
    let (admitted, command) = io.link.queue.admit_plain(&Request::read(1, (0, 1), 512)).unwrap();
    other.link.queue.clone().execute(with_keys(ACQUIRE, 0x101, [22, 11])).now_or_never().unwrap();
    let response = admitted.execute(command).now_or_never().unwrap();
    assert_eq!(io.link.queue.reply(1, response).unwrap().status, Status::INTERNAL_PATH_ERROR);
    assert_eq!(admin.log(0x80, 64)[8], 1);
}
