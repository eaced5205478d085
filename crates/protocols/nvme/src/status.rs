//! The status of a completion (NVMe 1.4 section 4.6.1), and the one that stands for a SCSI response.

use gemel_scsi::command::sense_code;
use gemel_scsi::command::{self, Response};
use gemel_scsi::sense::AdditionalSense as Code;

/// The Do Not Retry bit, the status code type and the status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status(pub u16);

impl Status {
    pub const SUCCESS: Self = Self(0);
    pub const INVALID_OPCODE: Self = Self::last(0x001);
    pub const INVALID_FIELD: Self = Self::last(0x002);
    pub(crate) const INTERNAL_ERROR: Self = Self(0x006);
    pub const ABORT_REQUESTED: Self = Self(0x007);
    pub const FAILED_FUSED_COMMAND: Self = Self::last(0x009);
    pub const MISSING_FUSED_COMMAND: Self = Self::last(0x00a);
    pub const INVALID_NAMESPACE: Self = Self::last(0x00b);
    pub const COMMAND_SEQUENCE_ERROR: Self = Self::last(0x00c);
    pub const SGL_LENGTH_INVALID: Self = Self::last(0x00f);
    pub(crate) const SGL_TYPE_INVALID: Self = Self::last(0x011);
    pub(crate) const ATOMIC_WRITE_UNIT_EXCEEDED: Self = Self::last(0x014);
    pub const PREEMPTED: Self = Self::last(0x01b);
    pub const WRITE_PROTECTED: Self = Self::last(0x020);
    pub const TRANSIENT_TRANSPORT_ERROR: Self = Self(0x022);
    pub const LBA_OUT_OF_RANGE: Self = Self::last(0x080);
    pub const CAPACITY_EXCEEDED: Self = Self::last(0x081);
    pub const RESERVATION_CONFLICT: Self = Self::last(0x083);
    pub(crate) const EVENT_REQUEST_LIMIT_EXCEEDED: Self = Self::last(0x105);
    pub(crate) const INVALID_LOG_PAGE: Self = Self::last(0x109);
    pub(crate) const FEATURE_NOT_SAVEABLE: Self = Self::last(0x10d);
    pub(crate) const FEATURE_NOT_CHANGEABLE: Self = Self::last(0x10e);
    pub(crate) const CONNECT_INCOMPATIBLE_FORMAT: Self = Self::last(0x180);
    pub const CONNECT_CONTROLLER_BUSY: Self = Self(0x181);
    /// Hosts try again, because a node that has just started may not know a subsystem yet.
    pub const CONNECT_INVALID_PARAMETERS: Self = Self(0x182);
    pub(crate) const CONNECT_INVALID_HOST: Self = Self(0x184);
    pub const AUTHENTICATION_REQUIRED: Self = Self::last(0x191);
    pub const UNRECOVERED_READ_ERROR: Self = Self::last(0x281);
    pub const COMPARE_FAILURE: Self = Self::last(0x285);
    /// Hosts repeat the command on any path, without counting it as an attempt.
    pub const INTERNAL_PATH_ERROR: Self = Self(0x300);
    pub const ANA_INACCESSIBLE: Self = Self(0x302);
    pub const ANA_TRANSITION: Self = Self(0x303);

    /// A status with Do Not Retry.
    const fn last(code: u16) -> Self {
        Self(0x4000 | code)
    }
}

impl Status {
    pub(crate) fn of(response: &Response) -> Self {
        match (response.status, sense_code(response)) {
            (command::Status::Good, _) => Self::SUCCESS,
            (command::Status::ReservationConflict, _) => Self::RESERVATION_CONFLICT,
            (command::Status::TaskAborted, _) => Self::PREEMPTED,
            (_, None) => Self::INTERNAL_PATH_ERROR,
            (_, Some((key, code))) => match code {
                Code::ASYMMETRIC_ACCESS_STATE_TRANSITION => Self::ANA_TRANSITION,
                Code::TARGET_PORT_IN_STANDBY_STATE | Code::TARGET_PORT_IN_UNAVAILABLE_STATE => {
                    Self::ANA_INACCESSIBLE
                }
                Code::SPACE_ALLOCATION_FAILED_WRITE_PROTECT => Self::CAPACITY_EXCEEDED,
                Code::WRITE_PROTECTED | Code::SOFTWARE_WRITE_PROTECTED => Self::WRITE_PROTECTED,
                Code::LBA_OUT_OF_RANGE => Self::LBA_OUT_OF_RANGE,
                Code::LOGICAL_UNIT_NOT_SUPPORTED => Self::INVALID_NAMESPACE,
                Code::UNRECOVERED_READ_ERROR => Self::UNRECOVERED_READ_ERROR,
                Code::MISCOMPARE_DURING_VERIFY => Self::COMPARE_FAILURE,
                _ if key == ILLEGAL_REQUEST => Self::INVALID_FIELD,
                _ if key == NOT_READY || key == UNIT_ATTENTION => Self::INTERNAL_PATH_ERROR,
                _ => Self::INTERNAL_ERROR,
            },
        }
    }
}

const NOT_READY: u8 = 2;
const ILLEGAL_REQUEST: u8 = 5;
pub(crate) const UNIT_ATTENTION: u8 = 6;
