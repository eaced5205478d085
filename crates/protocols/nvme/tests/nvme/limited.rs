//! A volume with a rate limit, and a host that sends far more.

use super::*;
use gemel_base::units::VolumeId;
use gemel_nvme::io::{ACQUIRE, COMPARE, REGISTER};
use gemel_scsi::rate_limit::RateLimits;

fn limit(bench: &Bench, operations_per_second: u64, bytes_per_second: u64) {
    bench.node.luns.0.borrow()[&0].rate_limiter().set(RateLimits { operations_per_second, bytes_per_second });
    bench.node.throttles.set(VolumeId(0), operations_per_second, bytes_per_second);
}

/// Sends a hundred writes, without the data that has to be asked for.
fn flood(io: &mut Wire, blocks: u32) {
    let data = filled(1, blocks as usize);
    (0..100).for_each(|_| _ = io.host.submit(Request::write(1, (0, blocks), data.clone())));
    io.link.receive_from(&mut io.host);
}

#[test]
fn the_backlog_holds_up_no_other_namespace() {
    let bench = Bench::new();
    bench.node.luns.0.borrow_mut().insert(1, unit_on(Disk::default(), bench.node.runtime.clone()));
    let (_admin, mut io) = bench.connect();
    limit(&bench, 0, 1 << 20);
    flood(&mut io, 2048);
    io.good(Request::read(2, (0, 2048), 512));
    assert_eq!(bench.node.budget.used_bytes(), 0);
}

#[test]
fn every_command_is_answered_before_linux_would_reset_the_controller() {
    for (blocks, operations, bytes, is_set_later) in
        [(1, 1, 0, false), (128, 0, 64 << 10, false), (128, 0, 64 << 10, true)]
    {
        let bench = Bench::new();
        let (_admin, mut io) = bench.connect();
        if is_set_later {
            flood(&mut io, blocks);
        }
        limit(&bench, operations, bytes);
        if !is_set_later {
            flood(&mut io, blocks);
        }
        for _ in 0..290 {
            io.exchange();
            bench.pass(92);
        }
        let count = |status| io.replies.values().filter(|reply| reply.status == status).count();
        let (done, repeatable) = (count(Status::SUCCESS), count(Status::INTERNAL_PATH_ERROR));
        assert!((18..30).contains(&done) && done + repeatable == 100, "{blocks}: {done} and {repeatable}");
    }
}

#[test]
fn a_full_queue_makes_room_for_a_heartbeat_which_does_not_wait() {
    let bench = Bench::new();
    let (_admin, mut io) = bench.connect();
    io.good(write(0, 0));
    limit(&bench, 0, 64 << 10);
    (0..127).for_each(|_| _ = io.host.submit(Request::read(1, (0, 2048), 512)));
    io.exchange();
    let first = Vec::from_iter(std::mem::take(&mut io.replies).into_values().map(|reply| reply.status));
    assert_eq!(first, [Status::SUCCESS]);
    io.begin(Request::read(1, (0, 2048), 512));
    bench.pass(1000);
    io.exchange();
    let returned = Vec::from_iter(io.replies.values().map(|reply| reply.status));
    assert_eq!(returned, [Status::INTERNAL_PATH_ERROR; 2]);
    let compare = Request::on_blocks(COMPARE, 1, (9, 1)).sending(filled(0, 1));
    let heartbeat = io.begin(compare.fused_with(write(9, 1)));
    assert_eq!(io.reply(heartbeat).map(|reply| reply.status), Some(Status::SUCCESS));
    io.good(with_keys(REGISTER, 0, [0, 11]));
    assert_eq!(bench.disk.block(9), filled(1, 1));
}

#[test]
fn preempt_and_abort_ends_the_backlog_too() {
    let bench = Bench::new();
    let ((_admin, mut io), (_other, mut other)) = (bench.connect(), bench.connect_as(OTHER_HOST, 0));
    io.good(with_keys(REGISTER, 0, [0, 11]));
    other.good(with_keys(REGISTER, 0, [0, 22]));
    limit(&bench, 2, 0);
    flood(&mut io, 1);
    io.exchange();
    let preempt = other.begin(with_keys(ACQUIRE, 0x102, [22, 11]));
    io.exchange();
    assert_eq!(other.reply(preempt).unwrap().status, Status::SUCCESS);
    assert_eq!(io.replies.len(), 100);
}

#[test]
fn the_admin_queue_needs_none_of_the_shared_memory() {
    let bench = Bench::new();
    let (mut admin, _io) = bench.connect();
    let log = || Request::new(0x02, 0, &[0x0c | 0xffff << 16, 3]).receiving(1 << 20);
    let ids = [(); 3].map(|()| admin.host.submit(log()));
    admin.link.receive_from(&mut admin.host);
    assert_eq!(bench.node.budget.used_bytes(), 0);
    for id in ids {
        assert_eq!(admin.reply(id).unwrap().data.concat().len(), 1 << 20);
    }
}
