//! Bytes that are damaged, missing or hostile.

use super::*;
use gemel_base::stream_machine::StreamMachine;
use gemel_fuzzing::nvme::{self as fuzzing, take_sent};
use gemel_nvme::connection::{CloseReason, Fault};
use gemel_nvme::discovery::DISCOVERY_NAME;
use gemel_testkit::random::Random;

#[test]
fn damaged_data_is_not_written_and_a_damaged_header_ends_the_connection() {
    let bench = Bench::new();
    let (_admin, mut io) = bench.connect();
    let damaged = |io: &mut Wire, offset: usize| {
        let id = io.host.submit(write(0, 1));
        let mut bytes = take_sent(&mut io.host);
        bytes[offset] ^= 1;
        io.link.receive(&bytes);
        id
    };
    let id = damaged(&mut io, 200);
    assert_eq!(io.reply(id).unwrap().status, Status::TRANSIENT_TRANSPORT_ERROR);
    damaged(&mut io, 48);
    io.link.run();
    assert_eq!(io.link.connection.closing(), Some(CloseReason::Fault(Fault::HeaderDigest)));
    assert!(io.link.take_output().is_empty(), "the host must not learn of it before its writes have ended");
    assert!(bench.disk.0.blocks.borrow().is_empty());
}

/// A host that hears of the fault repeats the write on another path, and goes on to newer data (I16).
#[test]
fn a_transport_fault_is_not_announced_while_a_write_is_running() {
    let bench = Bench::new();
    let (_admin, mut io) = bench.connect();
    bench.disk.hold(true);
    io.begin(write(0, 1));
    io.link.receive(&[0xff; 128]);
    assert!(matches!(io.link.connection.closing(), Some(CloseReason::Fault(_))));
    let mut closed = io.link.queue.close();
    io.link.run();
    assert_eq!((io.link.take_output(), closed.as_mut().now_or_never()), (Vec::new(), None));
    bench.disk.hold(false);
    io.link.run();
    assert_eq!((closed.now_or_never(), bench.disk.block(0)), (Some(()), filled(1, 1)));
}

/// Each probe sends two more bytes of the write's completion, which other completions must not interrupt.
#[test]
fn a_host_reads_whole_completions_however_often_it_is_probed() {
    for probes in 0..12 {
        let bench = Bench::new();
        let (_admin, mut io) = bench.connect();
        io.good(write(1, 1));
        bench.disk.hold(true);
        let held = io.begin(write(0, 2));
        for probe in 0..probes {
            io.link.connection.probe();
            assert_eq!(io.link.connection.is_flushed(), probe >= 10);
            io.exchange();
        }
        let read = io.begin(Request::read(1, (1, 1), 512));
        bench.disk.hold(false);
        assert_eq!(io.reply(held).unwrap().status, Status::SUCCESS);
        assert_eq!(io.reply(read).unwrap().data.concat(), filled(1, 1));
    }
}

#[test]
fn a_write_on_an_abandoned_controller_does_not_overwrite_the_hosts_newer_data() {
    let bench = Bench::new();
    let ((_first, mut old), (_second, mut new)) = (bench.connect(), bench.connect());
    old.answers_probes = false;
    new.good(write(0, 2));
    let late = old.begin(write(0, 1));
    bench.pass(3000);
    assert_ne!(old.reply(late).unwrap().status, Status::SUCCESS);
    assert_eq!(bench.disk.block(0), filled(2, 1));
    old.answers_probes = true;
    old.good(write(0, 3));
}

#[test]
fn before_admission_a_connection_has_a_deadline_and_two_small_commands() {
    let bench = Bench::new();
    let (mut idle, mut greedy) = (bench.wire(), bench.wire());
    assert_eq!(idle.status(Request::write(1, (0, 64), filled(1, 64))), Status::INVALID_FIELD);
    (0..3).for_each(|_| _ = greedy.host.submit(write(0, 1)));
    greedy.link.receive_from(&mut greedy.host);
    assert_eq!(greedy.link.connection.closing(), Some(CloseReason::Fault(Fault::Sequence)));
    let mut never_enabled = bench.wire();
    never_enabled.good(ASSOCIATION.connect_admin(0));
    bench.pass(10_000);
    for wire in [&mut idle, &mut never_enabled] {
        wire.exchange();
        assert_eq!(wire.link.connection.closing(), Some(CloseReason::Timeout));
    }
}

#[test]
fn transfers_wait_for_memory_and_a_host_that_withholds_data_loses_it() {
    let bench = Bench::new();
    let ((_admin, mut silent), (_other, mut io)) = (bench.connect(), bench.connect());
    let large = || Request::write(1, (0, 2048), filled(1, 2048));
    (0..32).for_each(|_| _ = silent.host.submit(large()));
    silent.link.receive_from(&mut silent.host);
    assert!((1 << 20..=4 << 20).contains(&bench.node.budget.used_bytes()));
    io.good(large());
    bench.pass(30_000);
    silent.link.run();
    assert_eq!(
        (silent.link.connection.closing(), bench.node.budget.used_bytes()),
        (Some(CloseReason::Timeout), 0)
    );
}

#[test]
fn a_discovery_controller_takes_none_of_the_shared_memory() {
    let bench = Bench::new();
    let connect = || {
        let mut wire = bench.wire();
        wire.good(Association { subsystem: DISCOVERY_NAME, ..ASSOCIATION }.connect_admin(0));
        wire.good(Request::enable(true));
        wire
    };
    let (mut silent, mut reading) = (connect(), connect());
    (0..24).for_each(|_| _ = silent.host.submit(Request::new(0x09, 0, &[]).sending(filled(1, 64))));
    silent.link.receive_from(&mut silent.host);
    assert_eq!((silent.link.connection.closing(), bench.node.budget.used_bytes()), (None, 0));
    // Its transfers wait for each other.
    let log = || Request::new(0x02, 0, &[0x70 | 8191 << 16]).receiving(32 << 10);
    for id in [(); 3].map(|()| reading.host.submit(log())) {
        assert_eq!(reading.reply(id).unwrap().status, Status::SUCCESS);
    }
}

/// Replays the corpus, as it is and with random changes.
#[test]
fn no_input_causes_a_panic_or_a_leak() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../fuzz/corpus/nvme_connection");
    let mut corpus = Vec::from_iter(
        std::fs::read_dir(folder).unwrap().map(|file| std::fs::read(file.unwrap().path()).unwrap()),
    );
    corpus.sort();
    corpus.iter().for_each(|input| fuzzing::connection(input));
    let (random, rounds) =
        (Random::new(1), std::env::var("FUZZ_ROUNDS").map_or(2000, |text| text.parse().unwrap()));
    for _ in 0..rounds {
        let mut input = corpus[random.index(corpus.len())].clone();
        for _ in 0..=random.below(8) {
            // Most bytes are data or reserved, so those near other values are preferred.
            let used = (0..9).map(|_| random.index(input.len())).find(|at| input[*at] != 0).unwrap_or(0);
            let at = (used + random.index(5)).saturating_sub(2).min(input.len() - 1);
            input[at] = [0, 1, 0xff, random.next() as u8, input[at] ^ 1 << random.below(8)][random.index(5)];
        }
        fuzzing::connection(&input);
    }
}
