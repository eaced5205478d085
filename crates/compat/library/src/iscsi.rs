//! iSCSI: PDUs, login, sessions and an initiator.

pub use gemel_iscsi::{
    Connection, ConnectionContext, DataBudget, Event, IscsiName, LoginPolicy, Sessions, TargetSettings,
};

pub mod budget {
    pub use gemel_iscsi::budget::{DataBudget, Wake};
}

pub mod connection {
    pub use gemel_iscsi::connection::{
        CloseReason, Command, Connection, ConnectionContext, Event, ManagementId, PortableConnection,
        ProtocolFault, ScsiResult, TaskId, TaskManagement,
    };
}

pub mod fuzzing {
    pub use gemel_fuzzing::iscsi::{connection, login_text, pdu};
}

pub mod initiator {
    pub use gemel_iscsi::initiator::{
        ChapAlgorithm, ChapSecret, Command, Connection, Event, InitiatorError, Login, LoginProgress,
        LoginSettings, Outcome, Parameters, parse_keys,
    };
}

pub mod login {
    pub use gemel_iscsi::login::{
        LoginClaim, LoginFailure, LoginFault, LoginRandom, SessionKind, SessionRequest,
    };
}

pub mod names {
    pub use gemel_iscsi::names::{IscsiName, MAXIMUM_NAME_LENGTH, NameError};
}

pub mod pdu {
    pub use gemel_iscsi::pdu::{
        AdditionalHeaders, AsynchronousEvent, AsynchronousMessage, BasicHeader, Cdb, DataIn, DataInStatus,
        DataOut, Digests, InitiatorPdu, InitiatorTaskTag, Isid, LoginRequest, LoginResponse, LoginStatus,
        LogoutReason, LogoutRequest, LogoutResponse, LogoutResult, NopIn, NopOut, Opcode, PduError,
        PduLengths, RawPdu, ReadyToTransfer, Reject, RejectReason, Residual, ResponseSerials, ScsiCommand,
        ScsiResponse, SerialNumber, ServiceResponse, SnackRequest, SnackType, Stage, TargetPdu,
        TargetTransferTag, TaskAttribute, TaskManagementFunction, TaskManagementRequest,
        TaskManagementResponse, TaskManagementResult, TextRequest, TextResponse,
    };

    pub mod additional_header {
        pub use gemel_iscsi::pdu::additional_header::{AdditionalHeaders, Cdb, MAXIMUM_CDB_LENGTH};
    }

    pub mod asynchronous_message {
        pub use gemel_iscsi::pdu::asynchronous_message::{AsynchronousEvent, AsynchronousMessage};
    }

    pub mod command {
        pub use gemel_iscsi::pdu::command::{
            Residual, ScsiCommand, ScsiResponse, ServiceResponse, TaskAttribute,
        };
    }

    pub mod data {
        pub use gemel_iscsi::pdu::data::{DataIn, DataInStatus, DataOut};
    }

    pub mod framing {
        pub use gemel_iscsi::pdu::framing::{
            DIGEST_LENGTH, Digests, PduLengths, RawPdu, append_headers, append_pdu, append_trailer,
            check_data, check_headers,
        };
    }

    pub mod header {
        pub use gemel_iscsi::pdu::header::{
            BASIC_HEADER_LENGTH, BasicHeader, MAXIMUM_DATA_SEGMENT_LENGTH, Opcode,
        };
    }

    pub mod login {
        pub use gemel_iscsi::pdu::login::{Isid, LoginRequest, LoginResponse, LoginStatus, Stage};
    }

    pub mod logout {
        pub use gemel_iscsi::pdu::logout::{LogoutReason, LogoutRequest, LogoutResponse, LogoutResult};
    }

    pub mod nop {
        pub use gemel_iscsi::pdu::nop::{NopIn, NopOut};
    }

    pub mod ready_to_transfer {
        pub use gemel_iscsi::pdu::ready_to_transfer::ReadyToTransfer;
    }

    pub mod reject {
        pub use gemel_iscsi::pdu::reject::{Reject, RejectReason};
    }

    pub mod serial {
        pub use gemel_iscsi::pdu::serial::{
            InitiatorTaskTag, ResponseSerials, SerialNumber, TargetTransferTag,
        };
    }

    pub mod snack {
        pub use gemel_iscsi::pdu::snack::{SnackRequest, SnackType};
    }

    pub mod task_management {
        pub use gemel_iscsi::pdu::task_management::{
            TaskManagementFunction, TaskManagementRequest, TaskManagementResponse, TaskManagementResult,
        };
    }

    pub mod text {
        pub use gemel_iscsi::pdu::text::{TextRequest, TextResponse};
    }
}

pub mod policy {
    pub use gemel_iscsi::policy::{
        Authentication, Authorization, ChapCredential, ChapSecret, DiscoveredTarget, LoginPolicy, Portal,
    };
}

pub mod sessions {
    pub use gemel_iscsi::sessions::{Admission, ConnectionId, SessionIdentity, Sessions, Tsih};
}

pub mod settings {
    pub use gemel_iscsi::settings::{
        DEFAULT_DATA_SEGMENT_LENGTH, DigestOffer, Parameters, SettingsError, TargetSettings,
    };
}

pub mod text {
    pub use gemel_iscsi::text::{
        KeyValue, MAXIMUM_KEY_LENGTH, MAXIMUM_KEYS, MAXIMUM_TEXT_LENGTH, MAXIMUM_VALUE_LENGTH, TextAssembler,
        TextError, TextWriter, binary_text, boolean_text, parse_binary, parse_boolean, parse_keys,
        parse_number,
    };
}
