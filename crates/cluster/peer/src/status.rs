//! The gRPC statuses of connections between members. The other member receives the English text; the member that creates a
//! status can still get its message.

use std::error::Error;
use std::sync::Arc;

use gemel_message::Message;
use tonic::{Code, Status};

/// The status for a message.
pub fn new(code: Code, message: Message) -> Status {
    let mut status = Status::new(code, message.as_str());
    status.set_source(Arc::new(message));
    status
}

/// The message of a status. That of a received status is plain text.
pub fn message(status: &Status) -> Message {
    let own = status.source().and_then(|source| source.downcast_ref::<Message>());
    own.cloned().unwrap_or_else(|| Message::plain(status.message()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_keeps_its_message() {
        let timeout = gemel_message::message!("link-hello-timeout");
        assert_eq!(message(&new(Code::Aborted, timeout.clone())), timeout);
        assert_eq!(message(&Status::aborted("received")), Message::plain("received"));
    }
}
