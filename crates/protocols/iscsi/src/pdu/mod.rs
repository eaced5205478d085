//! Every PDU of RFC 7143 section 11, in both directions: from bytes to values that are valid by construction, and back.
//!
//! A PDU consists of a [`BasicHeader`], [`AdditionalHeaders`] for a SCSI Command, and a data segment. The values here
//! hold only the header fields, and the data stays where the receiver put it. [`framing`] handles lengths, padding and
//! digests. Reserved fields are sent as zeros and ignored on receipt, as section 11 requires. Reserved values in a used
//! field are errors. No input causes a panic or an allocation larger than an extended CDB. `login` and `connection`
//! interpret PDUs within a session.

pub mod additional_header;
pub mod asynchronous_message;
pub mod command;
pub mod data;
pub mod framing;
pub mod header;
pub mod login;
pub mod logout;
pub mod nop;
pub mod ready_to_transfer;
pub mod reject;
pub mod serial;
pub mod task_management;
#[cfg(test)]
mod tests;
pub mod text;

pub use additional_header::{AdditionalHeaders, Cdb};
pub use asynchronous_message::{AsynchronousEvent, AsynchronousMessage};
pub use command::{Residual, ScsiCommand, ScsiResponse, ServiceResponse, TaskAttribute};
pub use data::{DataIn, DataInStatus, DataOut};
pub use framing::{Digests, PduLengths, RawPdu};
pub use header::{BasicHeader, Opcode};
pub use login::{Isid, LoginRequest, LoginResponse, LoginStatus, Stage};
pub use logout::{LogoutReason, LogoutRequest, LogoutResponse, LogoutResult};
pub use nop::{NopIn, NopOut};
pub use ready_to_transfer::ReadyToTransfer;
pub use reject::{Reject, RejectReason};
pub use serial::{InitiatorTaskTag, ResponseSerials, SerialNumber, TargetTransferTag};
pub use task_management::{
    TaskManagementFunction, TaskManagementRequest, TaskManagementResponse, TaskManagementResult,
};
pub use text::{TextRequest, TextResponse};

/// A PDU that an initiator sends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InitiatorPdu {
    NopOut(NopOut),
    ScsiCommand(ScsiCommand),
    /// Task Management Function Request.
    TaskManagement(TaskManagementRequest),
    Login(LoginRequest),
    Text(TextRequest),
    /// SCSI Data-Out.
    DataOut(DataOut),
    Logout(LogoutRequest),
    /// A SNACK Request. Its fields are not read: at error recovery level 0 it is always rejected.
    Snack,
}

impl InitiatorPdu {
    /// Reads the headers of a PDU from an initiator; `additional` is the AHS part as it was
    /// received, `BasicHeader::additional_length` bytes.
    ///
    /// # Errors
    /// An opcode that initiators don't send, a reserved value, or a malformed additional header.
    pub fn parse(header: &BasicHeader, additional: &[u8]) -> Result<Self, PduError> {
        let opcode = Opcode::of_byte(header.opcode_byte()).ok_or(PduError::Opcode(header.opcode_byte()))?;
        if opcode != Opcode::ScsiCommand && !additional.is_empty() {
            return Err(PduError::Additional("not allowed on this PDU"));
        }
        Ok(match opcode {
            Opcode::NopOut => Self::NopOut(NopOut::parse(header)),
            Opcode::ScsiCommand => Self::ScsiCommand(ScsiCommand::parse(header, additional)?),
            Opcode::TaskManagementRequest => Self::TaskManagement(TaskManagementRequest::parse(header)),
            Opcode::LoginRequest => Self::Login(LoginRequest::parse(header)?),
            Opcode::TextRequest => Self::Text(TextRequest::parse(header)?),
            Opcode::DataOut => Self::DataOut(DataOut::parse(header)),
            Opcode::LogoutRequest => Self::Logout(LogoutRequest::parse(header)?),
            Opcode::SnackRequest => match header.byte(1) & 0x0f {
                0..=3 => Self::Snack,
                kind => return Err(PduError::Reserved { field: "Type", value: kind.into() }),
            },
            _ => return Err(PduError::Opcode(header.opcode_byte())),
        })
    }
}

/// A PDU that a target sends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetPdu {
    NopIn(NopIn),
    ScsiResponse(ScsiResponse),
    /// Task Management Function Response.
    TaskManagement(TaskManagementResponse),
    Login(LoginResponse),
    Text(TextResponse),
    /// SCSI Data-In.
    DataIn(DataIn),
    Logout(LogoutResponse),
    ReadyToTransfer(ReadyToTransfer),
    Asynchronous(AsynchronousMessage),
    Reject(Reject),
}

impl TargetPdu {
    /// Reads the header of a PDU from a target.
    ///
    /// # Errors
    /// An opcode that targets don't send, or a reserved value.
    pub fn parse(header: &BasicHeader) -> Result<Self, PduError> {
        let opcode = Opcode::of_byte(header.opcode_byte()).ok_or(PduError::Opcode(header.opcode_byte()))?;
        Ok(match opcode {
            Opcode::NopIn => Self::NopIn(NopIn::parse(header)),
            Opcode::ScsiResponse => Self::ScsiResponse(ScsiResponse::parse(header)?),
            Opcode::TaskManagementResponse => Self::TaskManagement(TaskManagementResponse::parse(header)?),
            Opcode::LoginResponse => Self::Login(LoginResponse::parse(header)?),
            Opcode::TextResponse => Self::Text(TextResponse::parse(header)?),
            Opcode::DataIn => Self::DataIn(DataIn::parse(header)?),
            Opcode::LogoutResponse => Self::Logout(LogoutResponse::parse(header)?),
            Opcode::ReadyToTransfer => Self::ReadyToTransfer(ReadyToTransfer::parse(header)),
            Opcode::AsynchronousMessage => Self::Asynchronous(AsynchronousMessage::parse(header)?),
            Opcode::Reject => Self::Reject(Reject::parse(header)?),
            _ => return Err(PduError::Opcode(header.opcode_byte())),
        })
    }
}

/// The reason why bytes are not a valid PDU.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PduError {
    /// Not an opcode of the sender's direction.
    #[error("opcode {0:#04x} is not valid in this direction")]
    Opcode(u8),
    /// A value that the standard reserves, in a field that is in use.
    #[error("{field} has the reserved value {value}")]
    Reserved {
        /// Name of the field in RFC 7143.
        field: &'static str,
        value: u32,
    },
    /// Fields that exclude each other.
    #[error("{0}")]
    Contradiction(&'static str),
    /// The additional header segments are malformed.
    #[error("additional header: {0}")]
    Additional(&'static str),
    /// The data segment is longer than its receiver allows.
    #[error("data segment of {length} bytes, at most {limit} allowed")]
    DataLength {
        /// DataSegmentLength of the PDU.
        length: usize,
        /// MaxRecvDataSegmentLength of its receiver.
        limit: usize,
    },
    /// The CRC-32C of the headers does not match.
    #[error("header digest mismatch")]
    HeaderDigest,
    /// The CRC-32C of the data segment does not match.
    #[error("data digest mismatch")]
    DataDigest,
}
