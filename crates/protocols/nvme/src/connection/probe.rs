//! Gives the host something to acknowledge while a write waits for that ([`gemel_scsi::probe`]).
//!
//! NVMe has no ping from the controller. But the write will get a completion, whose first bytes are known already. They are
//! sent ahead, and the next completion without data supplies the rest. All other output waits until then.

use super::{Connection, Stage};
use crate::fields::Put;
use crate::{io, pdu};

impl Connection {
    /// Queues bytes that mean nothing to the host yet. Does nothing unless a command is executing that returns no data.
    pub fn probe(&mut self) {
        let is_due = self.tasks.values().any(|task| {
            matches!(task.stage, Stage::Executing)
                && (task.entry.sends_data() || io::writes(task.entry.opcode()))
        });
        let (sent, head) = self.transmitter.sent_ahead.unwrap_or((0, self.queue.2));
        if is_due && self.closing.is_none() && self.transmitter.is_empty() && sent + STEP_BYTES <= KNOWN_BYTES
        {
            self.transmitter.ahead = self.completion(head, 0, 0)[sent..][..STEP_BYTES].to_vec();
            self.transmitter.sent_ahead = Some((sent + STEP_BYTES, head));
        }
    }

    /// Queues the rest of the completion that was begun. Returns false if there is none.
    pub(super) fn finish_probe(&mut self, id: u16, status: u16) -> bool {
        let Some((sent, head)) = self.transmitter.sent_ahead.take() else { return false };
        let completion = self.completion(head, id, status);
        self.transmitter.ahead.extend(&completion[sent..]);
        true
    }

    /// It overtakes those that were queued since, so it has the older `head` of the submission queue.
    fn completion(&self, head: u16, id: u16, status: u16) -> Vec<u8> {
        let (mut entry, mut bytes) = ([0; 16], Vec::new());
        entry.put(8, [head, self.queue.0, id, status].map(u16::to_le_bytes).concat());
        self.format.unwrap_or_default().put_lead(&mut bytes, (pdu::RESPONSE, 0), &entry, 0);
        bytes
    }
}

/// Each byte is a segment. A host acknowledges the second at once, and would delay the acknowledgement of a single one.
const STEP_BYTES: usize = 2;
/// The common header, a result of zero, the head and the queue's identifier.
const KNOWN_BYTES: usize = pdu::COMMON_BYTES + 12;
