//! Two nodes in one process, over real connections: messages arrive in order, a cut or dead link is replaced, and
//! strangers and invalid frames are rejected with a reason. [`figures`] is a benchmark.

mod figures;
mod forwards;
mod lanes;
mod ordering;
mod transport;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use tokio::net::TcpStream;
use tokio::task::{AbortHandle, LocalSet};

use super::{DirectionStatus, Incoming, Messages, MirrorConnections, MirrorHandler, MirrorSetup};
use gemel_base::buffer::BufferPool;
use gemel_base::runtime::LocalBoxFuture;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::raft::MemberId;
use gemel_cluster::state::ClusterUuid;
use gemel_cluster::versions::{Protocol, SupportedVersions};
use gemel_mirror::{FromReplica, ReplicaLink, StreamId, ToReplica};
use gemel_peer::authority::Authority;
use gemel_peer::health::LinkHealth;
use gemel_peer::hello::LocalIdentity;
use gemel_peer::settings::PeerAddress;
use gemel_peer::tls::Keys;
use gemel_store_api::BlockWrite;

const UUID: ClusterUuid = ClusterUuid([6; 16]);
const VOLUME: VolumeId = VolumeId(3);
const STREAM: StreamId = StreamId { epoch: 1, number: 1 };
const LIMIT: Duration = Duration::from_secs(20);

/// Keys of both nodes and the witness.
struct Room {
    folder: tempfile::TempDir,
}

impl Room {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(UUID).unwrap();
        for name in ["a", "b", "w"] {
            authority.issue(&name.parse().unwrap(), &folder.path().join(name)).unwrap();
        }
        Self { folder }
    }

    fn keys(&self, directory: &str) -> Keys {
        Keys::load(&self.folder.path().join(directory), UUID).unwrap()
    }

    /// The setup of a node, with the addresses of its peer.
    fn setup(&self, own: &str, listener: TcpListener, peer: &[SocketAddr]) -> MirrorSetup {
        let other = if own == "a" { "b" } else { "a" };
        let peer = PeerAddress {
            name: other.parse().unwrap(),
            addresses: vec!["127.0.0.1:9".to_owned()],
            mirror: peer.iter().map(SocketAddr::to_string).collect(),
            witness: false,
        };
        MirrorSetup {
            introduction: introduction(own),
            keys: self.keys(own),
            health: LinkHealth::new(std::slice::from_ref(&peer)),
            peer,
            listeners: vec![listener],
            tell_refused: Arc::new(|_, _| {}),
            timeout: gemel_pair::Timeouts::LAN.replica,
            buffers: BufferPool::new(16 << 20),
        }
    }
}

fn introduction(name: &str) -> LocalIdentity {
    LocalIdentity {
        cluster: UUID,
        name: name.parse().unwrap(),
        kind: if name == "w" { SeatKind::Witness } else { SeatKind::Node },
        member: MemberId(u64::from(name.as_bytes()[0])),
        speaks: SupportedVersions::default(),
    }
}

fn listen(host: u8) -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((Ipv4Addr::new(127, 0, 0, host), 0)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    LocalSet::new().block_on(&runtime, async { tokio::time::timeout(LIMIT, test).await.unwrap() });
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < LIMIT / 2, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn write(number: u32, blocks: u64) -> ToReplica {
    let data = Bytes::from(vec![number as u8; 4096]);
    let change = |block| BlockWrite::block(BlockAddress(block), data.clone());
    let version = |sequence: u64| Version { epoch: 1, sequence };
    ToReplica::Write {
        volume: VOLUME,
        stream: STREAM,
        version: version(u64::from(number) + 1),
        previous: version(u64::from(number)),
        writes: (0..blocks).map(change).collect(),
    }
}

/// A node that records its events and acknowledges every write.
#[derive(Default)]
struct Recorder {
    link: RefCell<Option<Rc<dyn ReplicaLink>>>,
    connects: Cell<u32>,
    disconnects: Cell<u32>,
    answers: RefCell<Vec<FromReplica>>,
    taker: Rc<Taker>,
}

#[derive(Default)]
struct Taker {
    messages: RefCell<Vec<ToReplica>>,
    /// While set, it asks for no further message.
    is_held: Cell<bool>,
}

struct Receiver {
    taker: Rc<Taker>,
    answer: Box<dyn Fn(FromReplica)>,
}

impl MirrorHandler for Recorder {
    fn connected(&self, link: Rc<dyn ReplicaLink>) {
        assert!(self.link.replace(Some(link)).is_none(), "the last one has ended");
        self.connects.set(self.connects.get() + 1);
    }

    fn disconnected(&self) {
        self.link.take();
        self.disconnects.set(self.disconnects.get() + 1);
    }

    fn received(&self, answer: FromReplica) {
        self.answers.borrow_mut().push(answer);
    }

    fn accept(&self, answer: Box<dyn Fn(FromReplica)>) -> Rc<dyn Incoming> {
        Rc::new(Receiver { taker: self.taker.clone(), answer })
    }
}

impl Incoming for Receiver {
    fn receive_all<'a>(&'a self, messages: Messages<'a>) -> LocalBoxFuture<'a, ()> {
        Box::pin(messages.for_each(async |message| {
            if let ToReplica::Write { volume, stream, version, .. } = &message {
                (self.answer)(FromReplica::Durable { volume: *volume, stream: *stream, version: *version });
            }
            self.taker.messages.borrow_mut().push(message);
            while self.taker.is_held.get() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }))
    }
}

impl Recorder {
    fn is_connected(&self) -> bool {
        self.link.borrow().is_some()
    }

    fn send(&self, message: ToReplica) {
        self.link.borrow().as_ref().unwrap().send(message);
    }
}

struct Site {
    node: Rc<Recorder>,
    connections: MirrorConnections,
}

impl Site {
    fn start(setup: MirrorSetup) -> Self {
        let node = Rc::new(Recorder::default());
        let connections = MirrorConnections::start(setup, node.clone(), None).unwrap();
        Self { node, connections }
    }

    fn to_peer(&self) -> DirectionStatus {
        self.connections.status().to_peer
    }

    /// Checks that a write to the peer is acknowledged.
    async fn exchanges(&self) {
        until("there is a connection", || self.node.is_connected()).await;
        let before = self.node.answers.borrow().len();
        self.node.send(write(1, 1));
        until("it is answered", || self.node.answers.borrow().len() > before).await;
    }
}

fn pair(room: &Room) -> (Site, Site) {
    let ((a, a_address), (b, b_address)) = (listen(1), listen(2));
    (Site::start(room.setup("a", a, &[b_address])), Site::start(room.setup("b", b, &[a_address])))
}

/// A link that can be cut, or can silently drop all traffic.
struct Cable {
    address: SocketAddr,
    task: AbortHandle,
    is_silent: Rc<Cell<bool>>,
    /// While set, nothing is read from the caller.
    is_clogged: Rc<Cell<bool>>,
    carried_bytes: Rc<Cell<usize>>,
    ends: Rc<RefCell<Vec<AbortHandle>>>,
}

impl Cable {
    fn to(target: SocketAddr) -> Self {
        let (listener, address) = listen(4);
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        let (is_silent, ends) = (Rc::new(Cell::new(false)), Rc::new(RefCell::new(Vec::new())));
        let (carried_bytes, is_clogged) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(false)));
        let clogged = is_clogged.clone();
        let (silent, lines, carried) = (is_silent.clone(), ends.clone(), carried_bytes.clone());
        let task = tokio::task::spawn_local(async move {
            loop {
                let (caller, _) = listener.accept().await.unwrap();
                let line = carry(caller, target, silent.clone(), clogged.clone(), carried.clone());
                lines.borrow_mut().push(tokio::task::spawn_local(line).abort_handle());
            }
        });
        Self { address, task: task.abort_handle(), is_silent, is_clogged, carried_bytes, ends }
    }

    fn cut(&self) {
        self.ends.borrow_mut().drain(..).for_each(|end| end.abort());
    }

    /// Cuts the link permanently.
    fn remove(&self) {
        self.task.abort();
        self.cut();
    }
}

async fn carry(
    caller: TcpStream,
    target: SocketAddr,
    is_silent: Rc<Cell<bool>>,
    is_clogged: Rc<Cell<bool>>,
    carried_bytes: Rc<Cell<usize>>,
) {
    let Ok(callee) = TcpStream::connect(target).await else { return };
    let (mut from_caller, mut to_caller) = caller.into_split();
    let (mut from_callee, mut to_callee) = callee.into_split();
    let one_way = async |from: &mut tokio::net::tcp::OwnedReadHalf,
                         to: &mut tokio::net::tcp::OwnedWriteHalf,
                         is_clogged: &Cell<bool>| {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            while is_clogged.get() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            carried_bytes.set(carried_bytes.get() + count);
            if !is_silent.get() && to.write_all(&buffer[..count]).await.is_err() {
                break;
            }
        }
    };
    let never = Cell::new(false);
    tokio::select! {
        () = one_way(&mut from_caller, &mut to_callee, &is_clogged) => {}
        () = one_way(&mut from_callee, &mut to_caller, &never) => {}
    }
}

#[test]
fn what_is_sent_arrives_in_order_and_so_do_the_answers() {
    let room = Room::new();
    run(async {
        let (a, b) = pair(&room);
        for (from, to) in [(&a, &b), (&b, &a)] {
            until("there is a connection", || from.node.is_connected()).await;
            for number in 0..500 {
                from.node.send(write(number, u64::from(number % 7) * 9 + 1));
            }
            from.node.send(write(500, 4096)); // 16 MiB, the largest append
            until("all are answered", || from.node.answers.borrow().len() == 501).await;
            let taken = to.node.taker.messages.borrow();
            for (number, (message, answer)) in (0..).zip(taken.iter().zip(&*from.node.answers.borrow())) {
                let expected =
                    write(number, if number == 500 { 4096 } else { u64::from(number % 7) * 9 + 1 });
                assert!(message.encode().concat() == expected.encode().concat(), "message {number}");
                let ToReplica::Write { version, .. } = expected else { unreachable!() };
                assert_eq!(*answer, FromReplica::Durable { volume: VOLUME, stream: STREAM, version });
            }
        }
        let status = a.connections.status();
        assert!(status.to_peer.address.is_some() && status.from_peer.address.is_some());
    });
}

#[test]
fn the_next_message_comes_when_the_last_one_has_been_taken() {
    let room = Room::new();
    run(async {
        let (a, b) = pair(&room);
        until("there is a connection", || a.node.is_connected()).await;
        b.node.taker.is_held.set(true);
        for number in 0..64 {
            a.node.send(write(number, 256));
        }
        // Longer than the link's timeout; the link must stay up.
        tokio::time::sleep(Duration::from_millis(1500)).await;
        assert_eq!(b.node.taker.messages.borrow().len(), 1);
        b.node.taker.is_held.set(false);
        until("all are taken", || b.node.taker.messages.borrow().len() == 64).await;
        assert_eq!(a.node.disconnects.get(), 0);
    });
}

#[test]
fn a_link_that_is_cut_or_dead_is_replaced_by_the_other_address() {
    let room = Room::new();
    run(async {
        let ((a, a_address), (b, b_address)) = (listen(1), listen(2));
        let (first, second) = (Cable::to(b_address), Cable::to(b_address));
        let a = Site::start(room.setup("a", a, &[first.address, second.address]));
        let _b = Site::start(room.setup("b", b, &[a_address]));
        a.exchanges().await;
        assert_eq!(a.to_peer().address, Some(first.address.to_string()));
        let old = a.node.link.borrow().clone().unwrap();
        // After a long-lived connection, the other address is dialed at once.
        tokio::time::sleep(Duration::from_millis(1100)).await;
        first.cut();
        until("the loss is noticed", || a.node.disconnects.get() == 1).await;
        old.send(write(9, 1));
        a.exchanges().await;
        assert_eq!(a.to_peer().address, Some(second.address.to_string()));
        assert!(a.to_peer().reason.starts_with(&first.address.to_string()), "{:?}", a.to_peer());

        second.is_silent.set(true);
        let started = Instant::now();
        until("the dead link is noticed", || a.node.disconnects.get() == 2).await;
        let noticed = started.elapsed();
        assert!(noticed < Duration::from_millis(2500), "{noticed:?}");
        a.exchanges().await;
        assert_eq!(a.to_peer().address, Some(first.address.to_string()));

        second.is_silent.set(false);
        first.remove();
        until("the other one is used", || a.to_peer().address == Some(second.address.to_string())).await;
        a.exchanges().await;
    });
}

#[test]
fn a_node_that_comes_back_is_connected_again() {
    let room = Room::new();
    run(async {
        let ((a, a_address), (b, b_address)) = (listen(1), listen(2));
        let a = Site::start(room.setup("a", a, &[b_address]));
        let first = Site::start(room.setup("b", b.try_clone().unwrap(), &[a_address]));
        a.exchanges().await;
        first.exchanges().await;
        drop(first);
        until("its end is noticed", || !a.node.is_connected()).await;
        let again = Site::start(room.setup("b", b, &[a_address]));
        a.exchanges().await;
        again.exchanges().await;
        assert_eq!((a.node.connects.get(), a.node.disconnects.get()), (2, 1));
    });
}

#[test]
fn strangers_are_refused_with_a_reason() {
    let room = Room::new();
    let foreign = room.folder.path().join("foreign");
    Authority::create(UUID).unwrap().issue(&"b".parse().unwrap(), &foreign).unwrap();
    // Trust the real CA, so that the rejection comes from the other side.
    std::fs::copy(room.folder.path().join("a/ca.pem"), foreign.join("ca.pem")).unwrap();
    run(async {
        let (a, a_address) = listen(1);
        let a = Site::start(room.setup("a", a, &["127.0.0.1:9".parse().unwrap()]));
        let good = || room.setup("b", listen(2).0, &[a_address]);
        let other_cluster = LocalIdentity { cluster: ClusterUuid([7; 16]), ..introduction("b") };
        let newer = SupportedVersions::default().with(&["mirror=8..9".parse().unwrap()]);
        let newer = LocalIdentity { speaks: newer, ..introduction("b") };
        let (reporter, reported) = std::sync::mpsc::channel();
        let tell = Arc::new(move |service: &'static str, _: &gemel_message::Message| {
            reporter.send(service).unwrap()
        });
        let cases = [
            (MirrorSetup { keys: Keys::load(Path::new(&foreign), UUID).unwrap(), ..good() }, ""),
            (MirrorSetup { keys: room.keys("w"), ..good() }, "certificate does not match the member"),
            (
                MirrorSetup { introduction: introduction("w"), keys: room.keys("w"), ..good() },
                "has no member",
            ),
            (MirrorSetup { introduction: other_cluster, ..good() }, "belongs to cluster"),
            (
                MirrorSetup { introduction: newer, tell_refused: tell, ..good() },
                "versions 8 to 9 of the mirror",
            ),
        ];
        for (setup, expected) in cases {
            let stranger = Site::start(setup);
            until("it is refused", || !stranger.to_peer().reason.is_empty()).await;
            let reason = stranger.to_peer().reason;
            assert!(reason.contains(expected), "{reason}");
            assert!(!stranger.node.is_connected() && a.connections.status().from_peer.address.is_none());
        }
        assert_eq!(reported.try_iter().collect::<Vec<_>>(), ["mirrors"], "once");
        // A peer that also supports a newer version.
        let speaks = SupportedVersions::default().with(&["mirror=1..9".parse().unwrap()]);
        let known = Site::start(MirrorSetup {
            introduction: LocalIdentity { speaks, ..introduction("b") },
            ..good()
        });
        known.exchanges().await;
    });
}

/// Sends these raw frames to a node in `session`, and returns its final status message.
async fn call_with(
    room: &Room,
    address: SocketAddr,
    session: Option<u64>,
    frames: Vec<gemel_peer::messages::MirrorFrame>,
) -> String {
    let tls = room.keys("b").client(&"a".parse().unwrap());
    let endpoint = tonic::transport::Endpoint::from_shared(format!("https://{address}")).unwrap();
    let channel = endpoint.tls_config(tls).unwrap().connect().await.unwrap();
    let mut client = gemel_peer::messages::mirror_client::MirrorClient::new(channel);
    let mut outgoing = tonic::Request::new(futures::stream::iter(frames).chain(futures::stream::pending()));
    if let Some(session) = session {
        outgoing.metadata_mut().insert("gemel-session", session.into());
    }
    let mut answers = match client.carry(outgoing).await {
        Ok(answers) => answers.into_inner(),
        Err(status) => return status.message().to_owned(),
    };
    loop {
        match answers.message().await {
            Ok(Some(_)) => {}
            Ok(None) => return "an end without a reason".to_owned(),
            Err(status) => return status.message().to_owned(),
        }
    }
}

#[test]
fn an_invalid_frame_ends_the_connection_with_a_reason() {
    use gemel_peer::messages::{MirrorFrame, MirrorMessage};
    let room = Room::new();
    let hello = MirrorFrame { hello: Some(introduction("b").hello(Protocol::Mirror)), messages: vec![] };
    let with = |pieces: Vec<Bytes>| MirrorFrame {
        hello: None,
        messages: vec![MirrorMessage { encoded: pieces.concat(), ..Default::default() }],
    };
    let mut damaged = write(1, 1).encode();
    damaged[1] = Bytes::from(vec![2; 4096]);
    let mut version = hello.clone();
    let claimed = version.hello.as_mut().unwrap();
    (claimed.protocol_version, claimed.oldest_protocol_version) = (9, 9);
    let cases = [
        (vec![hello.clone(), with(vec![Bytes::from_static(&[9; 40])])], "mirror messages of format 9"),
        (vec![hello.clone(), with(write(1, 1).encode()), with(damaged)], "block 0 arrived damaged"),
        (vec![hello.clone(), with(vec![])], "cannot decode"),
        (vec![hello.clone(), hello.clone()], "a second hello"),
        (vec![with(write(1, 1).encode())], "the first frame is not a hello"),
        (vec![version], "version 9 of the mirror protocol"),
    ];
    run(async {
        let (listener, address) = listen(1);
        let a = Site::start(room.setup("a", listener, &["127.0.0.1:9".parse().unwrap()]));
        for (frames, expected) in cases {
            let was_accepted = frames.len() > 1;
            let reason = call_with(&room, address, Some(1), frames).await;
            assert!(reason.contains(expected), "{reason}");
            if was_accepted {
                let from_peer = || a.connections.status().from_peer;
                until("it is over", || from_peer().address.is_none()).await;
                assert!(from_peer().reason.contains(expected), "{:?}", from_peer());
            }
        }
        assert_eq!(a.node.taker.messages.borrow().len(), 1, "only what was sound has been taken");
    });
}
