//! The gRPC statuses of connections between members. The other member receives the English text; the member that creates a
//! status can still get its message. A refused certificate is sent as a whole message, because the advice depends on it.

use std::error::Error;
use std::sync::Arc;

use gemel_message::{Message, message};
use tonic::{Code, Status};

/// The status for a message.
pub fn new(code: Code, message: Message) -> Status {
    let mut status = Status::new(code, message.as_str());
    status.set_source(Arc::new(message));
    status
}

/// The status for a client whose certificate is refused. Its details are the message, in JSON.
pub(crate) fn refusal(code: Code, error: Message) -> Status {
    let message = message!("link-certificate-refused", error);
    Status::with_details(code, message.as_str(), serde_json::to_vec(&message).unwrap_or_default().into())
}

/// The message of a status. That of a received status is plain text, unless it is a refusal.
pub fn message(status: &Status) -> Message {
    let own = status.source().and_then(|source| source.downcast_ref::<Message>());
    let sent = || serde_json::from_slice(status.details()).ok();
    own.cloned().or_else(sent).unwrap_or_else(|| Message::plain(status.message()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_keeps_its_message() {
        let timeout = message!("link-hello-timeout");
        assert_eq!(message(&new(Code::Aborted, timeout.clone())), timeout);
        assert_eq!(message(&Status::aborted("received")), Message::plain("received"));
    }
}
