//! The LUN field of a command, and the answers for nonexistent LUNs.

use super::command::{Command, Failure, Outcome, Response};
use super::inquiry;
use super::sense::{AdditionalSense, Sense, SenseKey};

/// The number in a single-level LUN field, in peripheral or flat space addressing (SAM-5 section 4.7). Initiators that do
/// not take the field from REPORT LUNS put the high bits of a number above 255 into the bus identifier.
pub fn lun_of(field: [u8; 8]) -> Option<u16> {
    let is_single_level = field[0] >> 6 <= 1 && field[2..] == [0; 6];
    is_single_level.then(|| u16::from_be_bytes([field[0] & 0x3f, field[1]]))
}

/// The LUN field of a number below 16,384: peripheral addressing up to 255, and flat space addressing above.
pub fn lun_field(lun: u16) -> [u8; 8] {
    let [high, low] = lun.to_be_bytes();
    [if high == 0 { 0 } else { 0x40 | high }, low, 0, 0, 0, 0, 0, 0]
}

/// The response to a command for a nonexistent LUN (SPC-4 section 6.6.1, SAM-5 section 5.12).
pub fn answer_missing(command: &Command) -> Response {
    let unsupported = Sense::illegal(AdditionalSense::LOGICAL_UNIT_NOT_SUPPORTED);
    let outcome: Outcome = match command.cdb.opcode() {
        0x12 => inquiry::missing(&command.cdb),
        0xa0 => inquiry::list_luns(&command.cdb, &[0]),
        0x03 => Ok(super::command::Reply::parameters(
            Sense::new(SenseKey::IllegalRequest, AdditionalSense::LOGICAL_UNIT_NOT_SUPPORTED)
                .encode(command.cdb.bit(1, 0)),
            usize::from(command.cdb.byte(4)),
        )),
        _ => Err(Failure::Check(unsupported)),
    };
    Response::from_outcome(outcome, 0, false).unwrap_or_else(|| Response::check(&unsupported, false))
}
