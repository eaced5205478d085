//! Sessions over real connections: both links, I/O threads, and a peer that knows only the generated gRPC code.

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::{Stream, StreamExt};
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

use super::*;
use gemel_base::buffer::is_block_aligned;
use gemel_peer::messages::MirrorFrame;
use gemel_peer::messages::mirror_server::{Mirror, MirrorServer};
use gemel_peer::mirror_message::MirrorMessage;
use gemel_threads::IoThreads;

/// Sends a write of each size, and waits until all writes so far are acknowledged, in order.
async fn send_all(site: &Site, sizes: &[u64]) {
    let first = site.node.answers.borrow().len();
    (first as u32..).zip(sizes).for_each(|(number, blocks)| site.node.send(write(number, *blocks)));
    until("all are answered", || site.node.answers.borrow().len() == first + sizes.len()).await;
    for (sequence, answer) in (1..).zip(&*site.node.answers.borrow()) {
        let version = Version { epoch: 1, sequence };
        assert_eq!(*answer, FromReplica::Durable { volume: VOLUME, stream: STREAM, version });
    }
}

async fn use_two_links_and_lose_one(room: &Room) {
    let ((a, a_address), (b, b_address)) = (listen(1), listen(2));
    let (first, second) = (Cable::to(b_address), Cable::to(b_address));
    // Long enough that a busy machine does not end the session.
    let (node, setup) = (Rc::new(Recorder::default()), room.setup("a", a, &[first.address, second.address]));
    let connections = MirrorConnections::with_timeout(setup, node.clone(), None, Duration::from_secs(3));
    let a = Site { node, connections: connections.unwrap() };
    let b = Site::start(room.setup("b", b, &[a_address]));
    until("there is a connection", || a.node.is_connected()).await;
    while first.carried_bytes.get().min(second.carried_bytes.get()) < 1 << 20 {
        send_all(&a, &[64, 1, 64, 64, 1, 64]).await;
    }
    send_all(&a, &[1; 100]).await;
    second.is_silent.set(true);
    send_all(&a, &[1, 256, 1, 256, 256, 1, 256, 256, 256]).await;
    send_all(&a, &[256, 1]).await;
    assert_eq!(a.node.disconnects.get(), 0);
    for message in &*b.node.taker.messages.borrow() {
        let ToReplica::Write { writes, .. } = message else { unreachable!() };
        assert!(
            writes
                .iter()
                .all(|write| matches!(write, BlockWrite::Data(extent) if is_block_aligned(extent.data())))
        );
    }
}

#[test]
fn large_writes_use_both_links_and_survive_the_loss_of_the_second() {
    run(use_two_links_and_lose_one(&Room::new()));
}

#[test]
fn lanes_work_on_io_threads() {
    run(async {
        let threads = IoThreads::start(2, || Ok(())).await.unwrap();
        let _load: Vec<_> = (0..200).map(|_| threads.begin(4096)).collect();
        assert!(threads.is_loaded());
        use_two_links_and_lose_one(&Room::new()).await;
        threads.stop();
    });
}

/// A replica without sessions. It counts its calls, and acknowledges every write.
struct OlderReplica(Arc<AtomicUsize>);

type Frames = Pin<Box<dyn Stream<Item = Result<MirrorFrame, Status>> + Send>>;

#[tonic::async_trait]
impl Mirror for OlderReplica {
    type CarryStream = Frames;
    type ForwardStream = Frames;

    async fn carry(&self, request: Request<Streaming<MirrorFrame>>) -> Result<Response<Frames>, Status> {
        self.0.fetch_add(1, Ordering::Relaxed);
        let acknowledge = |message: MirrorMessage| {
            let decoded = ToReplica::decode(&message.into_bytes());
            let Ok(ToReplica::Write { volume, stream, version, .. }) = decoded else { unreachable!() };
            MirrorMessage::new(vec![FromReplica::Durable { volume, stream, version }.encode()])
        };
        let answer = move |frame: MirrorFrame| MirrorFrame {
            hello: frame.hello.map(|_| introduction("b").hello(Protocol::Mirror)),
            messages: frame.messages.into_iter().map(acknowledge).collect(),
        };
        Ok(Response::new(Box::pin(request.into_inner().map(move |frame| frame.map(answer)))))
    }

    async fn forward(&self, _: Request<Streaming<MirrorFrame>>) -> Result<Response<Frames>, Status> {
        Err(Status::unimplemented(""))
    }
}

#[test]
fn a_peer_without_sessions_gets_one_connection() {
    let room = Room::new();
    run(async {
        let ((b, b_address), calls) = (listen(2), Arc::new(AtomicUsize::new(0)));
        let incoming = TcpIncoming::from(tokio::net::TcpListener::from_std(b).unwrap());
        let mut server = Server::builder().tls_config(room.keys("b").server()).unwrap();
        tokio::spawn(
            server.add_service(MirrorServer::new(OlderReplica(calls.clone()))).serve_with_incoming(incoming),
        );
        let a = Site::start(room.setup("a", listen(1).0, &[b_address]));
        until("there is a connection", || a.node.is_connected()).await;
        send_all(&a, &[1, 256, 1, 64, 256, 1]).await;
        assert_eq!(calls.load(Ordering::Relaxed), 1);
    });
}
