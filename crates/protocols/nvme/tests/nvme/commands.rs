//! The NVM commands.

use super::*;
use gemel_nvme::io::{ACQUIRE, COMPARE, FLUSH, REGISTER, RELEASE, REPORT, WRITE_ZEROES};

#[test]
fn what_is_written_is_read_in_capsules_and_in_transfers() {
    let bench = Bench::new();
    let (_admin, mut io) = bench.connect();
    for blocks in [1, 16, 17, 33, 2048] {
        let data = Bytes::from_iter((0..512 * blocks).map(|index| (index % 251 + blocks) as u8));
        io.good(Request::write(1, (5, blocks), data.clone()));
        assert!(io.data(Request::read(1, (5, blocks), 512)) == data, "{blocks}");
        io.good(Request::on_blocks(COMPARE, 1, (5, blocks)).sending(data));
    }
    io.good(Request::new(FLUSH, 1, &[]));
    assert_eq!(bench.node.budget.used_bytes(), 0);
}

#[test]
fn invalid_commands_are_refused_and_change_nothing() {
    let bench = Bench::new();
    let (_admin, mut io) = bench.connect();
    io.good(write(BLOCKS - 1, 1));
    for (request, status) in [
        (write(BLOCKS, 2), Status::LBA_OUT_OF_RANGE),
        (Request::write(1, (u64::MAX, 2), filled(2, 2)), Status::LBA_OUT_OF_RANGE),
        (Request::deallocate(1, (BLOCKS - 1, 2)), Status::LBA_OUT_OF_RANGE),
        (Request::on_blocks(WRITE_ZEROES, 1, (BLOCKS - 1, 2)), Status::LBA_OUT_OF_RANGE),
        (Request::write(1, (BLOCKS - 2, 2), filled(2, 1)), Status::SGL_LENGTH_INVALID),
        (Request::write(1, (BLOCKS - 1, 1), filled(2, 2)), Status::SGL_LENGTH_INVALID),
        (Request::write(1, (0, 2049), filled(2, 2049)), Status::INVALID_FIELD),
        (Request::write(0, (0, 1), filled(2, 1)), Status::INVALID_NAMESPACE),
        (Request::write(2, (0, 1), filled(2, 1)), Status::INVALID_NAMESPACE),
        (Request::write(65537, (0, 1), filled(2, 1)), Status::INVALID_NAMESPACE),
        (Request::on_blocks(0x04, 1, (0, 1)), Status::INVALID_OPCODE),
        (Request::on_blocks(COMPARE, 1, (0, 1)).sending(filled(2, 1)), Status::COMPARE_FAILURE),
    ] {
        assert_eq!(io.status(request.clone()), status, "{:?}", request.entry);
    }
    assert_eq!(bench.disk.0.blocks.take(), [(BLOCKS - 1, filled(1, 1))].into());
}

#[test]
fn deallocated_and_zeroed_blocks_read_as_zeros() {
    let bench = Bench::new();
    let (_admin, mut io) = bench.connect();
    io.good(Request::write(1, (0, 4), filled(1, 4)));
    io.good(Request::on_blocks(WRITE_ZEROES, 1, (1, 2)));
    assert_eq!(io.data(Request::read(1, (0, 4), 512)), [filled(1, 1), filled(0, 2), filled(1, 1)].concat());
    io.good(write(BLOCKS - 1, 1));
    let id = io.begin(Request::deallocate(1, (1, BLOCKS as u32 - 1)));
    assert_eq!((0..100).find_map(|_| io.reply(id)).unwrap().status, Status::SUCCESS);
    assert_eq!(bench.disk.0.blocks.take(), [(0, filled(1, 1))].into());
}

#[test]
fn a_fused_write_happens_only_if_its_comparison_matches() {
    let bench = Bench::new();
    let (_admin, mut io) = bench.connect();
    let compare = |byte| Request::on_blocks(COMPARE, 1, (7, 1)).sending(filled(byte, 1));
    let mut both = |request| {
        let id = io.begin(request);
        [id, id + 1].map(|id| io.reply(id).unwrap().status)
    };
    assert_eq!(both(compare(0).fused_with(write(7, 1))), [Status::SUCCESS; 2]);
    assert_eq!(
        both(compare(0).fused_with(write(7, 2))),
        [Status::COMPARE_FAILURE, Status::FAILED_FUSED_COMMAND]
    );
    assert_eq!(both(compare(1).fused_with(write(8, 2))), [Status::INVALID_FIELD; 2]);
    let mut first = compare(1).fused_with(write(7, 2));
    let second = first.fused.take().unwrap();
    assert_eq!(io.status(*second), Status::MISSING_FUSED_COMMAND);
    let id = io.begin(first);
    io.good(Request::new(FLUSH, 1, &[]));
    assert_eq!(io.reply(id).unwrap().status, Status::MISSING_FUSED_COMMAND);
    assert_eq!(bench.disk.0.blocks.take(), [(7, filled(1, 1))].into());
}

#[test]
fn a_full_pool_is_reported_as_capacity_exceeded() {
    let bench = Bench::new();
    let (_admin, mut io) = bench.connect();
    bench.disk.0.failure.replace(Some(DeviceError::OutOfSpace));
    assert_eq!(io.status(write(0, 1)), Status::CAPACITY_EXCEEDED);
}

#[test]
fn a_reservation_belongs_to_all_controllers_of_a_host_until_it_is_preempted() {
    let bench = Bench::new();
    let ((mut admin, mut first), (_admin, mut second)) = (bench.connect(), bench.connect());
    let (_other, mut other) =
        bench.connect_as(Association { host: "nqn.2026-11.io.gemel:other", ..ASSOCIATION }, 0);
    first.good(with_keys(REGISTER, 0, [0, 11]));
    assert_eq!(second.status(with_keys(REGISTER, 0, [0, 12])), Status::RESERVATION_CONFLICT);
    other.good(with_keys(REGISTER, 0, [0, 22]));
    // Write exclusive.
    second.good(with_keys(ACQUIRE, 0x100, [11, 0]));
    first.good(write(0, 1));
    assert_eq!(other.status(write(0, 2)), Status::RESERVATION_CONFLICT);
    assert_eq!(other.data(Request::read(1, (0, 1), 512)), filled(1, 1));
    let report = other.data(Request::new(REPORT, 1, &[63, 1]).receiving(256));
    assert_eq!((report[4], report.u16_at(5)), (1, 2));
    assert_eq!([64, 128].map(|at| (report[at + 2], report.u64_at(at + 8))), [(1, 11), (0, 22)]);

    let event = admin.begin(Request::new(0x0c, 0, &[]));
    other.good(with_keys(ACQUIRE, 0x102, [22, 11]));
    assert_eq!([&mut first, &mut second].map(|io| io.status(write(0, 3))), [Status::RESERVATION_CONFLICT; 2]);
    assert_eq!(admin.reply(event).unwrap().result, 0x80_0006);
    assert_eq!(admin.log(0x80, 64)[8..13], [1, 0, 0, 0, 1]);
    other.good(with_keys(RELEASE, 0x100, [22, 0]));
    first.good(write(0, 4));
}
