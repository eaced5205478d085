//! Turns errors into the status codes that the specification gives them.

use tonic::{Code, Status};

use gemel_client::ApiError;
use gemel_initiator::HostError;

pub(crate) fn api(error: ApiError) -> Status {
    let code = match (&error, error.code()) {
        (ApiError::Unavailable(_), _) => Code::Unavailable,
        (
            _,
            "token-quota-exceeded"
            | "scope-volume-limit-reached"
            | "cluster-limit-reached"
            | "volume-snapshot-limit-reached"
            | "luns-exhausted",
        ) => Code::ResourceExhausted,
        (_, "volume-size-invalid") => Code::OutOfRange,
        (_, "volume-exists" | "volume-exists-with-other-properties" | "group-snapshot-exists") => {
            Code::AlreadyExists
        }
        _ => match error.status() {
            Some(400) => Code::InvalidArgument,
            Some(401) => Code::Unauthenticated,
            Some(403) => Code::PermissionDenied,
            Some(404) => Code::NotFound,
            Some(409) | None => Code::FailedPrecondition,
            Some(_) => Code::Internal,
        },
    };
    Status::new(code, error.to_string())
}

pub(crate) fn host(error: HostError) -> Status {
    match error {
        HostError::Api(error) => api(error),
        HostError::NotMapped { .. } => Status::not_found(error.to_string()),
        HostError::InUse(_) | HostError::NotShared { .. } => Status::failed_precondition(error.to_string()),
        // The kubelet cleans up only after a status that leaves the outcome open.
        HostError::Local(reason) => Status::unavailable(reason),
    }
}

/// Refuses an empty field.
pub(crate) fn required<'a>(value: &'a str, field: &str) -> Result<&'a str, Status> {
    if value.is_empty() { Err(missing(field)) } else { Ok(value) }
}

pub(crate) fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("the request has no {field}"))
}

pub(crate) fn no_volume(id: &str) -> Status {
    Status::not_found(format!("there is no volume with the WWID {}", id.escape_debug()))
}
