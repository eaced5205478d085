//! Many sessions in bounded memory: the budget is never exceeded, and no session starves.

use bytes::Bytes;

use super::initiator::*;
use crate::budget::{ChargeKind, DataBudget};
use crate::connection::full_feature::FullFeature;
use crate::connection::{Connection, Event, ScsiResult};
use crate::pdu::*;
use crate::settings::TargetSettings;
use gemel_base::stream_machine::StreamMachine;
use gemel_base::units::VolumeId;
use gemel_throttle::Throttles;

const SESSIONS: usize = 50;
const COMMANDS: u32 = 24;
const LIMIT_BYTES: u64 = 4 << 20;
const LENGTH: u32 = 65536;

/// Answers everything pending on one wire. Returns the number of completed commands, and whether anything happened.
fn turn(wire: &mut Wire, budget: &DataBudget) -> (u32, bool) {
    let (mut ended, mut any) = (0, false);
    if wire.woken.take() > 0 {
        wire.connection.handle_wake(wire.now);
    }
    while let Some(event) = wire.event() {
        let Event::Command(command) = event else { panic!("{event:?}") };
        assert!(budget.used_bytes() <= LIMIT_BYTES);
        let data_in = vec![Bytes::from(vec![0; command.expected_in as usize])];
        let transfer_length = u64::from(command.expected_in + command.expected_out);
        let result = ScsiResult { data_in, transfer_length, ..ScsiResult::default() };
        wire.connection.complete_command(command.task, result, wire.now);
        any = true;
    }
    for answer in wire.answers() {
        any = true;
        match answer.pdu {
            TargetPdu::ReadyToTransfer(r2t) => {
                let tag = r2t.initiator_task_tag.0;
                let pdu = wire.data_out(tag, r2t.target_transfer_tag.0, 0, r2t.buffer_offset);
                let data = vec![0; r2t.desired_data_transfer_length as usize];
                wire.send(&pdu.emit(), &[], &data);
            }
            TargetPdu::ScsiResponse(response) => {
                assert!(matches!(response.status, 0 | 0x28), "good, or task set full");
                ended += 1;
            }
            TargetPdu::DataIn(data) => ended += u32::from(data.status.is_some()),
            TargetPdu::NopIn(_) => {}
            other => panic!("{other:?}"),
        }
    }
    (ended, any)
}

#[test]
fn many_sessions_share_bounded_memory_and_all_get_done() {
    let budget = DataBudget::new(LIMIT_BYTES, 16 << 10);
    let settings = TargetSettings { transfer_length: 1 << 20, ..TargetSettings::default() };
    let setup = || Setup { budget: budget.clone(), settings: settings.clone(), ..Setup::default() };
    let mut wires: Vec<_> = (0..SESSIONS).map(|_| Wire::logged_in(setup())).collect();
    for wire in &mut wires {
        for tag in 0..COMMANDS {
            let (kind, data) = match tag % 3 {
                0 => (Kind::Read(LENGTH), 0),
                1 => (Kind::Write(LENGTH), 0),
                _ => (Kind::Write(8192), 8192),
            };
            let command = wire.command(tag, kind);
            wire.send_command(&command, &vec![0; data]);
            assert!(budget.used_bytes() <= LIMIT_BYTES);
        }
    }
    let mut open = COMMANDS * SESSIONS as u32;
    while open > 0 {
        let mut any = false;
        for wire in &mut wires {
            let (ended, has_worked) = turn(wire, &budget);
            open -= ended;
            any |= has_worked;
        }
        assert!(any, "{open} commands starve");
    }
    assert_eq!(budget.used_bytes(), 0);
}

#[test]
fn luns_that_complete_nothing_leave_the_window_and_memory_to_the_others() {
    for (stuck, length) in [(1, 512), (1, 1 << 20), (8, 4096), (8, 256 << 10)] {
        let budget = DataBudget::new(32 << 20, 16 << 10);
        let mut wire = Wire::logged_in(Setup { budget: budget.clone(), has_luns: true, ..Setup::default() });
        let send = |wire: &mut Wire, tag, lun, length| {
            let command =
                ScsiCommand { lun: [0, lun, 0, 0, 0, 0, 0, 0], ..wire.command(tag, Kind::Read(length)) };
            wire.send_command(&command, &[]);
        };
        let mut refused = 0;
        for tag in 0..2000 {
            send(&mut wire, tag, 1 + (tag % stuck) as u8, length);
            while wire.event().is_some() {}
            let is_refusal =
                |answer: &Answer| matches!(&answer.pdu, TargetPdu::ScsiResponse(own) if own.status == 0x28);
            refused += wire.answers().into_iter().filter(is_refusal).count();
        }
        assert!(refused > 1000, "{stuck} x {length}: {refused}");
        for tag in 5000..5100 {
            send(&mut wire, tag, 0, 1 << 20);
            assert_eq!(turn(&mut wire, &DataBudget::new(0, 0)).0, 1, "{stuck} x {length}");
        }
        assert!(budget.used_bytes() <= 32 << 20);
    }
}

/// A session whose LUN 0 is limited to one command at a time.
fn limited(budget: &DataBudget) -> Wire {
    Wire::logged_in(limited_setup(budget))
}

fn limited_setup(budget: &DataBudget) -> Setup {
    let throttles = Throttles::default();
    let throttle = throttles.session();
    throttles.set(VolumeId(1), 2, 0);
    throttle.set_luns(&[(0, VolumeId(1))]);
    Setup { budget: budget.clone(), throttle, ..Setup::default() }
}

#[test]
fn the_backlog_of_a_limited_volume_leaves_the_memory_to_other_sessions() {
    for (writes, immediate) in [(false, 0), (true, 0), (true, 256 << 10)] {
        let budget = DataBudget::new(32 << 20, 16 << 10);
        let mut busy = limited(&budget);
        for tag in 0..100 {
            let command = busy.command(tag, if writes { Kind::Write(1 << 20) } else { Kind::Read(1 << 20) });
            busy.send_command(&command, &vec![0; immediate]);
        }
        assert!(budget.used_bytes() < 10 << 20, "{} bytes are used", budget.used_bytes());
        assert_eq!((0..2000).map(|_| turn(&mut busy, &DataBudget::new(0, 0)).0).sum::<u32>(), 100);
        assert_eq!(budget.used_bytes(), 0);
    }
}

#[test]
fn no_backlog_keeps_out_a_heartbeat_or_a_path_check() {
    let backlogs = [(Kind::Read(4096), 0), (Kind::Read(8 << 20), 0), (Kind::Write(256 << 10), 256 << 10)];
    for ((kind, immediate), has_luns) in
        backlogs.into_iter().flat_map(|backlog| [(backlog, false), (backlog, true)])
    {
        let budget = DataBudget::new(32 << 20, 16 << 10);
        let mut wire = Wire::logged_in(Setup { has_luns, ..limited_setup(&budget) });
        let (mut maximum, mut refused) =
            (SerialNumber(wire.command_sn).plus(if has_luns { 1023 } else { 127 }), 0);
        for tag in 0..1500 {
            let command = wire.command(tag, kind);
            wire.send_command(&command, &vec![0; immediate]);
            while wire.event().is_some() {}
            for answer in wire.answers() {
                refused += usize::from(matches!(answer.pdu, TargetPdu::ScsiResponse(_)));
                maximum = match answer.pdu {
                    TargetPdu::NopIn(NopIn { serials, .. })
                    | TargetPdu::ScsiResponse(ScsiResponse { serials, .. }) => serials.maximum_command_sn,
                    other => panic!("{other:?}"),
                };
            }
            assert!(command.command_sn.is_before(maximum), "the window closes at {tag}");
        }
        assert!(refused >= 1500 - 768, "the backlog is not bounded: {refused}");
        // The backlogs of other sessions have the rest of the memory.
        let others = budget.member(std::task::Waker::noop().clone());
        let _taken = Vec::from_iter(std::iter::from_fn(|| others.try_charge(4096, ChargeKind::New)));
        for (tag, start, kind, data) in
            [(2000, COMPARE_AND_WRITE, Kind::Write(1024), 1024), (2001, PATH_CHECK, Kind::Read(4096), 0)]
        {
            let cdb = Cdb::new(&[&start[..], &[0; 14]].concat());
            let command = ScsiCommand { cdb: cdb.clone(), ..wire.command(tag, kind) };
            wire.send_command(&command, &vec![0; data]);
            assert_eq!(wire.next_delivered().cdb, cdb);
        }
    }
}

#[test]
fn a_write_that_was_held_back_keeps_its_unsolicited_data() {
    let data = Vec::from_iter((0..300u32 << 10).map(|index| (index % 251) as u8));
    for (unsolicited, is_released_early) in [(512, false), (8192, false), (8192, true), (256 << 10, false)] {
        let mut wire = limited(&Setup::default().budget);
        let first = wire.command(1, Kind::NoData);
        wire.send_command(&first, &[]);
        let first = wire.next_delivered().task;
        let release = |wire: &mut Wire| {
            assert!(wire.answers().is_empty() && wire.event().is_none());
            wire.connection.abandon_command(first, wire.now);
            wire.connection.handle_wake(wire.now);
        };
        let write =
            ScsiCommand { is_final: unsolicited == 512, ..wire.command(2, Kind::Write(data.len() as u32)) };
        wire.send_command(&write, &data[..512]);
        if is_released_early {
            release(&mut wire);
        }
        if !write.is_final {
            let pdu = wire.data_out(2, TargetTransferTag::RESERVED.0, 0, 512);
            wire.send(&pdu.emit(), &[], &data[512..unsolicited]);
        }
        if !is_released_early {
            release(&mut wire);
        }
        while let Some(Answer { pdu: TargetPdu::ReadyToTransfer(r2t), .. }) = wire.answers().pop() {
            let pdu = wire.data_out(2, r2t.target_transfer_tag.0, 0, r2t.buffer_offset);
            wire.send(
                &pdu.emit(),
                &[],
                &data[r2t.buffer_offset as usize..][..r2t.desired_data_transfer_length as usize],
            );
        }
        assert!(wire.next_delivered().data_out.concat() == data, "{unsolicited}");
    }
}

#[test]
fn an_idle_session_is_small() {
    let bytes = size_of::<Connection>() + size_of::<FullFeature>();
    assert!(bytes < 2048, "{bytes} bytes");
}
