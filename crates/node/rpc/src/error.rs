//! API errors: a gRPC status with the English sentence, and the error's code and arguments in its metadata.

use gemel_message::Message;
use prost::Message as _;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use super::management::Text;
use super::text;

/// Metadata key of an error's code.
pub const CODE_KEY: &str = "gemel-error-code";

/// The status for an error. The message's identifier becomes its code.
pub fn status(category: Code, message: impl Into<Message>) -> Status {
    let (sentence, text) = text::encode(&message.into());
    let mut status = Status::new(category, sentence);
    // A list has no identifier of its own.
    let id = text.as_ref().map(|text| text.id.as_str()).filter(|id| id.contains('-'));
    if let Ok(code) = id.unwrap_or(category_name(category)).parse() {
        status.metadata_mut().insert(CODE_KEY, code);
    }
    if let Some(text) = text.filter(|text| text.encoded_len() <= MAX_TEXT_BYTES) {
        status.metadata_mut().insert_bin(TEXT_KEY, MetadataValue::from_bytes(&text.encode_to_vec()));
    }
    status
}

/// The message of a status.
pub fn message(status: &Status) -> Message {
    let bytes = status.metadata().get_bin(TEXT_KEY).and_then(|value| value.to_bytes().ok());
    text::decode(status.message(), &bytes.and_then(|bytes| Text::decode(bytes).ok()))
}

/// Marks the error of a call whose plan has been committed, so that it is not repeated in parts.
pub fn after_commit(mut status: Status) -> Status {
    status.metadata_mut().insert(COMMITTED_KEY, tonic::metadata::MetadataValue::from_static("true"));
    status
}

pub fn is_after_commit(status: &Status) -> bool {
    status.metadata().contains_key(COMMITTED_KEY)
}

const COMMITTED_KEY: &str = "gemel-committed";

/// The stable code of a status. One from the transport has only its category, such as `not-found`.
pub fn code(status: &Status) -> &str {
    let code = status.metadata().get(CODE_KEY).and_then(|code| code.to_str().ok());
    code.unwrap_or(category_name(status.code()))
}

fn category_name(category: Code) -> &'static str {
    match category {
        Code::InvalidArgument | Code::OutOfRange => "invalid-argument",
        Code::NotFound => "not-found",
        Code::AlreadyExists => "already-exists",
        Code::FailedPrecondition => "failed-precondition",
        Code::Aborted => "aborted",
        Code::PermissionDenied => "permission-denied",
        Code::Unauthenticated => "unauthenticated",
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => "unavailable",
        Code::Unimplemented => "unimplemented",
        _ => "internal",
    }
}

const TEXT_KEY: &str = "gemel-error-text-bin";
/// Clients limit the size of headers, commonly to 8 KiB.
const MAX_TEXT_BYTES: usize = 2048;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_carries_the_code_and_the_arguments() {
        let arguments = vec![("volume".to_owned(), Message::plain("data"))];
        let exists = Message::from_parts("data exists".to_owned(), "volume-exists".to_owned(), arguments);
        let status = status(Code::AlreadyExists, exists.clone());
        assert_eq!((code(&status), status.message()), ("volume-exists", "data exists"));
        assert_eq!(message(&status), exists);
    }

    #[test]
    fn a_status_of_an_older_release_has_its_category() {
        let status = Status::not_found("there is no volume x");
        assert_eq!((code(&status), message(&status).as_str()), ("not-found", "there is no volume x"));
    }
}
