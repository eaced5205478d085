//! Sessions over real connections: both links, I/O threads, and a peer that knows no sessions.

use std::pin::Pin;

use futures::Stream;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

use super::*;
use gemel_base::buffer::is_block_aligned;
use gemel_peer::health::Outcome;
use gemel_peer::messages::MirrorFrame;
use gemel_peer::messages::mirror_server::{Mirror, MirrorServer};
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
    let setup = room.setup("a", a, &[first.address, second.address]);
    let a = Site::start(MirrorSetup { timeout: Duration::from_secs(3), ..setup });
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

#[test]
fn a_bad_link_is_left_and_is_used_again_once_it_is_good() {
    let room = Room::new();
    for bad in [0, 1] {
        run(async {
            let ((a, a_address), (b, b_address)) = (listen(1), listen(2));
            let cables = [Cable::to(b_address), Cable::to(b_address)];
            let setup = room.setup("a", a, &cables.each_ref().map(|cable| cable.address));
            let (health, addresses) = (setup.health.clone(), setup.peer.mirror.clone());
            let a = Site::start(MirrorSetup { timeout: LIMIT, ..setup });
            let _b = Site::start(room.setup("b", b, &[a_address]));
            let good = Outcome::Measured(Default::default());
            let probe = |index: usize, outcome, at| health.record(&addresses[index], outcome, None, at);
            let carried_by = async |index: usize| {
                let before = cables[index].carried_bytes.get();
                send_all(&a, &[64, 1, 64, 64, 1, 64]).await;
                cables[index].carried_bytes.get() - before
            };
            until("there is a connection", || a.node.is_connected()).await;
            while carried_by(1).await < 64 << 12 {}
            for _ in 0..2 {
                probe(bad, Outcome::SmallPackets { max_bytes: 576 }, Instant::now());
                probe(1 - bad, good, Instant::now());
            }
            let is_left = || cables[bad].ends.borrow().iter().all(AbortHandle::is_finished);
            until("it is left", || is_left() && a.node.is_connected()).await;
            assert_eq!(a.to_peer().address.as_ref(), Some(&addresses[1 - bad]));
            assert_eq!(carried_by(bad).await, 0);
            probe(bad, good, Instant::now() + Duration::from_secs(60));
            while carried_by(bad).await < 64 << 12 {}
            assert_eq!(a.node.disconnects.get(), u32::from(bad == 0));
        });
    }
}

/// A replica without sessions.
struct OlderReplica;

type Frames = Pin<Box<dyn Stream<Item = Result<MirrorFrame, Status>> + Send>>;

#[tonic::async_trait]
impl Mirror for OlderReplica {
    type CarryStream = Frames;
    type ForwardStream = Frames;

    async fn carry(&self, _: Request<Streaming<MirrorFrame>>) -> Result<Response<Frames>, Status> {
        Ok(Response::new(Box::pin(futures::stream::iter([Ok(hello())]).chain(futures::stream::pending()))))
    }

    async fn forward(&self, _: Request<Streaming<MirrorFrame>>) -> Result<Response<Frames>, Status> {
        Err(Status::unimplemented(""))
    }
}

fn hello() -> MirrorFrame {
    MirrorFrame { hello: Some(introduction("b").hello(Protocol::Mirror)), messages: vec![] }
}

#[test]
fn a_peer_without_sessions_is_refused_in_both_directions_with_the_step_to_take() {
    let room = Room::new();
    run(async {
        let ((a, a_address), (b, b_address)) = (listen(1), listen(2));
        let incoming = TcpIncoming::from(tokio::net::TcpListener::from_std(b).unwrap());
        let mut server = Server::builder().tls_config(room.keys("b").server()).unwrap();
        tokio::spawn(server.add_service(MirrorServer::new(OlderReplica)).serve_with_incoming(incoming));
        let a = Site::start(room.setup("a", a, &[b_address]));
        until("it is refused", || a.to_peer().is_refused).await;
        let step =
            "b runs a release that is too old to mirror with this one: upgrade every member to 1.1.0 first";
        assert!(a.to_peer().reason.contains(step), "{:?}", a.to_peer());
        assert_eq!(call_with(&room, a_address, None, vec![hello()]).await, step);
        assert_eq!((a.node.connects.get(), a.connections.status().from_peer.address), (0, None));
    });
}
