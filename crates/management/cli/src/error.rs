//! Command errors and their exit codes.

/// Exit code: usage error.
pub(crate) const USAGE: u8 = gemel_service::program::USAGE;
/// Exit code: the node understood the command and refused it.
pub(crate) const REFUSED: u8 = 65;
/// Exit code: no node could be reached.
pub(crate) const UNREACHABLE: u8 = 69;
/// Exit code: a local error, with a file, a process or the network.
pub(crate) const LOCAL: u8 = 74;

/// Why a command failed. The message ends with what to do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub enum CliError {
    /// The arguments are invalid.
    Usage(String),
    /// A node refused.
    Refused(String),
    /// No node responded.
    Unreachable(String),
    /// A local operation failed.
    Local(String),
    /// Writing to standard output failed.
    #[error("cannot write to standard output: {0}")]
    Output(std::io::Error),
    /// No failure: a dry run has reached a change, and what follows would take it for granted. With the plan, until that is printed.
    #[error("nothing was changed")]
    Planned(Option<Box<gemel_rpc::management::Impact>>),
}

impl CliError {
    pub(crate) fn usage(text: &str) -> Self {
        Self::Usage(text.to_owned())
    }

    pub(crate) fn refused(text: &str) -> Self {
        Self::Refused(text.to_owned())
    }

    /// The code that the process exits with.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) => USAGE,
            Self::Refused(_) => REFUSED,
            Self::Unreachable(_) => UNREACHABLE,
            Self::Local(_) | Self::Output(_) => LOCAL,
            Self::Planned(_) => 0,
        }
    }

    /// Whether the reader closed standard output, as in `gemel event follow | head`.
    pub(crate) fn is_closed_output(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == std::io::ErrorKind::BrokenPipe)
    }
}

/// The cause, if the connection failed. A status that the node sent has no source.
pub(crate) fn connection_error(status: &tonic::Status) -> Option<String> {
    std::error::Error::source(status).map(gemel_peer::link::root_cause)
}

impl From<tonic::Status> for CliError {
    fn from(status: tonic::Status) -> Self {
        let status = match gemel_rpc::intent::plan_of(Err::<(), _>(status)) {
            Ok(plan) => return Self::Planned(Some(Box::new(plan))),
            Err(status) => status,
        };
        let message =
            gemel_service::terminal::line(&gemel_message::with_os_error(&gemel_rpc::error::message(&status)));
        let unreachable = |cause| {
            Self::Unreachable(format!("the node stopped responding: {cause}; is gemeld still running?"))
        };
        if let Some(cause) = connection_error(&status) {
            return unreachable(cause);
        }
        match status.code() {
            tonic::Code::Unavailable | tonic::Code::Cancelled | tonic::Code::DeadlineExceeded => {
                unreachable(message)
            }
            tonic::Code::Unimplemented => Self::Refused(
                "the node does not support this command because it runs an older release; upgrade it"
                    .to_owned(),
            ),
            _ => Self::Refused(message),
        }
    }
}

/// Turns a failure on this machine into a [`CliError::Local`] that says what could not be done.
pub(crate) trait Context<T>: Sized {
    fn or_cannot(self, action: &str) -> Result<T, CliError>;

    fn or_cannot_use(self, verb: &str, path: &std::path::Path) -> Result<T, CliError> {
        self.or_cannot(&format!("{verb} {}", path.display()))
    }
}

impl<T, E: std::fmt::Display> Context<T> for Result<T, E> {
    fn or_cannot(self, action: &str) -> Result<T, CliError> {
        self.map_err(|error| CliError::Local(format!("cannot {action}: {error}")))
    }
}
