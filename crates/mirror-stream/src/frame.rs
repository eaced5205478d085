//! The send queue of a connection, and the batching of its messages into frames.

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::Stream;
use tokio::sync::{Notify, mpsc};
use tonic::Status;

use gemel_peer::messages::{Hello, MirrorFrame};
use gemel_peer::mirror_message::MirrorMessage;

/// The sending half of a connection's queue, on the data thread. Sending never blocks.
pub(super) struct Outbox {
    queue: RefCell<Option<mpsc::UnboundedSender<Queued>>>,
    backlog: Arc<Backlog>,
}

/// The half that the transport reads: first the hello, then the queued messages in frames of about [`BATCH_BYTES`].
pub(super) struct Frames {
    hello: Option<Hello>,
    queue: mpsc::UnboundedReceiver<Queued>,
    backlog: Arc<Backlog>,
    end: Option<Status>,
}

enum Queued {
    Message(MirrorMessage),
    Heartbeat,
    End(Status),
}

/// The number of queued bytes.
#[derive(Default)]
struct Backlog {
    bytes: AtomicUsize,
    shrunk: Notify,
}

/// Creates the queue of a connection whose first frame is `hello`.
pub(super) fn queue(hello: Hello) -> (Outbox, Frames) {
    let (sender, queue) = mpsc::unbounded_channel();
    let backlog = Arc::new(Backlog::default());
    let outbox = Outbox { queue: RefCell::new(Some(sender)), backlog: backlog.clone() };
    (outbox, Frames { hello: Some(hello), queue, backlog, end: None })
}

impl Outbox {
    /// Queues a message, or drops it if the connection has ended.
    pub(super) fn send(&self, pieces: Vec<Bytes>) {
        let message = MirrorMessage::new(pieces);
        if let Some(queue) = &*self.queue.borrow() {
            self.backlog.bytes.fetch_add(message.byte_count(), Ordering::Relaxed);
            let _ = queue.send(Queued::Message(message));
        }
    }

    /// Queues a frame without messages ([`super::liveness`]).
    pub(super) fn heartbeat(&self) {
        // Queued data serves as a heartbeat too.
        let is_idle = self.backlog.bytes.load(Ordering::Relaxed) == 0;
        if let Some(queue) = self.queue.borrow().as_ref().filter(|_| is_idle) {
            let _ = queue.send(Queued::Heartbeat);
        }
    }

    /// Closes this direction after the queued messages. Only the server side transmits the status.
    pub(super) fn end(&self, status: Option<Status>) {
        if let (Some(queue), Some(status)) = (self.queue.take(), status) {
            let _ = queue.send(Queued::End(status));
        }
    }

    /// Waits until the backlog is small enough to accept another request.
    pub(super) async fn room(&self) {
        while self.backlog.bytes.load(Ordering::Relaxed) > MAX_BACKLOG_BYTES {
            self.backlog.shrunk.notified().await;
        }
    }
}

impl Frames {
    fn taken(&self, bytes: usize) {
        self.backlog.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.backlog.shrunk.notify_one();
    }
}

impl Drop for Frames {
    fn drop(&mut self) {
        // Nothing more will be sent, so wake any task that waits for the backlog.
        self.queue.close();
        self.backlog.bytes.store(0, Ordering::Relaxed);
        self.backlog.shrunk.notify_one();
    }
}

impl Stream for Frames {
    type Item = Result<MirrorFrame, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let frames = self.get_mut();
        if let Some(hello) = frames.hello.take() {
            return Poll::Ready(Some(Ok(MirrorFrame { hello: Some(hello), messages: Vec::new() })));
        }
        if let Some(status) = frames.end.take() {
            frames.queue.close();
            return Poll::Ready(Some(Err(status)));
        }
        let Some(first) = ready!(frames.queue.poll_recv(context)) else { return Poll::Ready(None) };
        let (mut messages, mut bytes, mut next) = (Vec::new(), 0, Some(first));
        while let Some(queued) = next.take() {
            match queued {
                Queued::Message(message) => {
                    bytes += message.byte_count();
                    messages.push(message);
                    if bytes < BATCH_BYTES {
                        next = frames.queue.try_recv().ok();
                    }
                }
                Queued::Heartbeat => {}
                Queued::End(status) => frames.end = Some(status),
            }
        }
        if messages.is_empty() && frames.end.is_some() {
            return Poll::Ready(frames.end.take().map(Err));
        }
        frames.taken(bytes);
        Poll::Ready(Some(Ok(MirrorFrame { hello: None, messages })))
    }
}

/// A frame is sent when it reaches this size or the queue is empty, so that the peer can process one frame while the
/// next is filled.
const BATCH_BYTES: usize = 64 << 10;
/// No further message is read while more than this many bytes of responses are queued.
const MAX_BACKLOG_BYTES: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt};
    use prost::Message;

    use super::*;

    fn hello() -> Hello {
        Hello { name: "a".into(), ..Hello::default() }
    }

    #[test]
    fn pieces_travel_as_one_and_are_not_copied_when_they_arrive() {
        let message = MirrorMessage::new(vec![Bytes::from_static(b"head"), Bytes::from(vec![7; 4096])]);
        let empty = MirrorMessage::new(Vec::new());
        let frame = MirrorFrame { hello: None, messages: vec![message.clone(), empty, message] };
        let encoded = Bytes::from(frame.encode_to_vec());
        assert_eq!(encoded.len(), frame.encoded_len());
        let received = MirrorFrame::decode(encoded.clone()).unwrap();
        let lengths: Vec<usize> = received.messages.iter().map(MirrorMessage::byte_count).collect();
        assert_eq!(lengths, [4100, 0, 4100]);
        let within = encoded.as_ptr_range();
        for message in received.messages.into_iter().filter(|message| message.byte_count() > 0) {
            let bytes = message.into_bytes();
            assert!(bytes.starts_with(b"head") && bytes[4..].iter().all(|byte| *byte == 7));
            assert!(within.contains(&bytes.as_ptr()), "a copy");
        }
        assert!(MirrorFrame::decode(encoded.slice(..encoded.len() - 1)).is_err());
    }

    #[test]
    fn what_waits_is_sent_together_up_to_a_size_and_in_order() {
        let (outbox, mut frames) = queue(hello());
        let sent = |number: u8, bytes: usize| outbox.send(vec![Bytes::from(vec![number; bytes])]);
        (0..3).for_each(|number| sent(number, 10));
        sent(3, BATCH_BYTES);
        sent(4, 10);
        outbox.end(Some(Status::invalid_argument("over")));
        sent(5, 10);
        let mut next = || frames.next().now_or_never().unwrap();
        assert_eq!(next().unwrap().unwrap().hello, Some(hello()));
        let mut numbers = |expected: &[u8]| {
            let frame = next().unwrap().unwrap();
            let found: Vec<u8> = frame.messages.into_iter().map(|message| message.into_bytes()[0]).collect();
            assert_eq!(found, expected);
        };
        numbers(&[0, 1, 2, 3]);
        numbers(&[4]);
        assert_eq!(next().unwrap().unwrap_err().message(), "over");
        assert!(next().is_none());
    }

    #[test]
    fn a_full_backlog_blocks_until_it_is_sent_or_dropped() {
        let (outbox, mut frames) = queue(hello());
        assert!(outbox.room().now_or_never().is_some());
        outbox.send(vec![Bytes::from(vec![0; MAX_BACKLOG_BYTES + 1])]);
        outbox.send(vec![Bytes::from(vec![0; MAX_BACKLOG_BYTES + 1])]);
        for _ in 0..2 {
            assert!(outbox.room().now_or_never().is_none());
            frames.next().now_or_never().unwrap().unwrap().unwrap();
        }
        assert!(outbox.room().now_or_never().is_none());
        drop(frames);
        assert!(outbox.room().now_or_never().is_some());
    }
}
