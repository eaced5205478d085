//! Connections that move between threads, at any point of their work.

use std::io::IoSlice;
use std::rc::Rc;

use bytes::Bytes;

use super::initiator::*;
use crate::budget::DataBudget;
use crate::connection::{CloseReason, ScsiResult};
use crate::pdu::framing::append_pdu;
use crate::pdu::*;
use crate::policy::LoginPolicy;
use crate::settings::TargetSettings;
use gemel_base::buffer::is_block_aligned;
use gemel_base::stream_machine::StreamMachine;

fn with_digests() -> Wire {
    let keys = vec![("HeaderDigest", "CRC32C"), ("DataDigest", "CRC32C"), ("InitialR2T", "No")];
    Wire::logged_in(Setup { keys, ..Setup::default() })
}

/// Passes the connection through another thread, and resumes it with `policy`.
fn moved(wire: Wire, policy: Option<Rc<dyn LoginPolicy>>) -> Wire {
    let (portable, now) = (wire.connection.into_portable(), wire.now);
    let portable = std::thread::spawn(move || portable.resume(None, now).into_portable()).join().unwrap();
    Wire { connection: portable.resume(policy, now), ..wire }
}

/// Sends a PDU, with a move at each of the places where it could be misread.
fn send_in_pieces(mut wire: Wire, header: BasicHeader, data: &[u8]) -> Wire {
    let mut bytes = Vec::new();
    append_pdu(&mut bytes, header, &[], data, wire.digests);
    let mut start = 0;
    // In the header, in its digest, after it, in data that is copied, in data that is not, and in the data digest.
    for end in [20, 50, 52, 100, 20_000, bytes.len() - 2, bytes.len()] {
        wire.send_bytes(&bytes[start..end]);
        (wire, start) = (moved(wire, None), end);
    }
    wire
}

#[test]
fn a_write_continues_within_pdus_and_between_r2ts() {
    let (mut wire, data) = (with_digests(), pattern(512 << 10));
    let command = wire.command(1, Kind::Write(data.len() as u32));
    wire = send_in_pieces(wire, command.emit(), &data[..65536]);
    let mut solicited = 65536;
    while solicited < data.len() {
        let TargetPdu::ReadyToTransfer(r2t) = wire.answer().pdu else { panic!("not an R2T") };
        assert_eq!(r2t.buffer_offset as usize, solicited);
        let burst = &data[solicited..][..r2t.desired_data_transfer_length as usize];
        let pdu = wire.data_out(1, r2t.target_transfer_tag.0, 0, r2t.buffer_offset);
        wire = send_in_pieces(wire, pdu.emit(), burst);
        solicited += burst.len();
    }
    let delivered = wire.next_delivered();
    assert!(delivered.data_out == [data] && is_block_aligned(&delivered.data_out[0]));
    wire = moved(wire, None);
    wire.good(delivered.task, 512 << 10);
    assert_eq!(wire.response(), (0, Residual::None, (0, 0)));
    wire.assert_alive();
}

#[test]
fn unsent_output_continues_where_it_stopped() {
    let sent = [false, true].map(|moves| {
        let mut wire = with_digests();
        let command = wire.command(1, Kind::Read(20_000));
        wire.send_command(&command, &[]);
        let task = wire.next_delivered().task;
        let data_in = vec![Bytes::from(pattern(20_000))];
        let result = ScsiResult { data_in, transfer_length: 20_000, ..ScsiResult::default() };
        wire.connection.complete_command(task, result, wire.now);
        let mut sent = Vec::new();
        while !wire.connection.is_flushed() {
            let mut slices = [IoSlice::new(&[])];
            wire.connection.transmit_slices(&mut slices);
            let count = slices[0].len().div_ceil(2);
            sent.extend_from_slice(&slices[0][..count]);
            wire.connection.handle_transmitted(count, wire.now);
            if moves {
                wire = moved(wire, None);
            }
        }
        sent
    });
    assert!(sent[0].len() > 20_000 && sent[0] == sent[1]);
}

#[test]
fn an_abort_and_a_close_continue() {
    let mut wire = with_digests();
    let command = wire.command(1, Kind::NoData);
    wire.send_command(&command, &[]);
    let abort = wire.management(TaskManagementFunction::AbortTask, 1);
    wire.send(&abort.emit(), &[], &[]);
    wire = moved(wire, None);
    let task = wire.next_delivered().task;
    let Some(crate::Event::TaskManagement(management)) = wire.event() else { panic!("no abort") };
    assert_eq!(management.task, Some(task));
    wire = moved(wire, None);
    wire.connection.complete_task_management(management.id, TaskManagementResult::Complete, wire.now);
    assert_eq!(wire.managed(), TaskManagementResult::Complete);
    wire.connection.handle_disconnected(wire.now);
    wire = moved(wire, None);
    assert_eq!(wire.closed(), CloseReason::Disconnected);
    assert!(!wire.connection.is_drained());
    wire.good(task, 0);
    assert!(wire.connection.is_drained() && wire.answers().is_empty());
}

#[test]
fn a_text_request_waits_for_the_policy() {
    let mut wire = moved(with_digests(), None);
    let request = TextRequest {
        is_immediate: true,
        is_final: true,
        continues: false,
        lun: LUN,
        initiator_task_tag: InitiatorTaskTag(77),
        target_transfer_tag: TargetTransferTag::RESERVED,
        command_sn: SerialNumber(wire.command_sn),
        expected_status_sn: SerialNumber(0),
    };
    assert!(!wire.connection.needs_policy());
    wire.send(&request.emit(), &[], b"SendTargets=\0");
    assert!(wire.connection.needs_policy() && wire.connection.receive_buffer().is_empty());
    assert!(wire.answers().is_empty());
    wire = moved(wire, Some(Rc::new(TestPolicy::default())));
    assert!(wire.answer().data.starts_with(format!("TargetName={TARGET}").as_bytes()));
    assert!(!wire.connection.needs_policy());
}

#[test]
fn memory_released_on_another_thread_wakes_a_waiting_connection() {
    let budget = DataBudget::new(1 << 20, 8192);
    let settings = TargetSettings { transfer_length: 1 << 20, ..TargetSettings::default() };
    let [holder, mut waiter] = [(); 2].map(|()| {
        let mut wire =
            Wire::logged_in(Setup { budget: budget.clone(), settings: settings.clone(), ..Setup::default() });
        let command = wire.command(1, Kind::Read(512 << 10));
        wire.send_command(&command, &[]);
        wire
    });
    assert!(waiter.event().is_none());
    let woken = waiter.woken.get();
    waiter = moved(waiter, None);
    let holder = holder.connection.into_portable();
    std::thread::spawn(move || drop(holder)).join().unwrap();
    assert_eq!(waiter.woken.get(), woken + 1);
    waiter.connection.handle_wake(waiter.now);
    assert_eq!(waiter.next_delivered().expected_in, 512 << 10);
}
