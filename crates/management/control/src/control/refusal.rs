//! Refusals as gRPC statuses.

use tonic::{Code, Status};

use gemel_message::message;
use gemel_plan::Refusal;
use gemel_rpc::error;

/// Converts a refusal to a gRPC status.
pub fn status(refusal: Refusal) -> Status {
    let (category, message) = match refusal {
        Refusal::Invalid(message) => (Code::InvalidArgument, message),
        Refusal::NotFound(message) => (Code::NotFound, message),
        Refusal::Exists(message) => (Code::AlreadyExists, message),
        Refusal::Denied(message) => (Code::PermissionDenied, message),
        Refusal::Impossible(message) | Refusal::Unknown(message) => (Code::FailedPrecondition, message),
        Refusal::Stale(message) | Refusal::Elsewhere(message) => (Code::Aborted, message),
        Refusal::Silent(message) => (Code::Unavailable, message),
        Refusal::Broken(message) | Refusal::Unanswered(message) => (Code::Internal, message),
    };
    error::status(category, message)
}

/// The refusal for a failure of the operating system's random number generator.
pub fn random_failed(error: impl std::fmt::Display) -> Refusal {
    Refusal::Broken(message!("random-source-failed", error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_node::engine::EngineError;

    #[test]
    fn an_error_of_the_data_plane_keeps_its_code_however_long_its_text_is() {
        let failed = message!("random-source-failed", error = "x".repeat(4096));
        let status = status(EngineError::Failed(failed.clone()).into());
        assert_eq!((error::code(&status), status.message()), ("random-source-failed", failed.as_str()));
    }
}
