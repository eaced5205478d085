//! The record layer against the streams of rustls, which earlier releases use.

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::Room;
use crate::congestion::Congestion;
use crate::liveness::Meter;
use crate::socket::Socket;
use crate::tls;
use gemel_cluster::quorum::SeatKind;

async fn sockets() -> (Socket, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let own = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (Socket::new(own, Meter::new(&Congestion::default())).unwrap(), listener.accept().await.unwrap().0)
}

async fn transfer(from: &mut (impl AsyncWrite + Unpin), to: &mut (impl AsyncRead + Unpin), bytes: usize) {
    let (sent, mut received) = (Vec::from_iter((0..bytes).map(|index| (index % 251) as u8)), vec![0; bytes]);
    let send = async { from.write_all(&sent).await.and(from.flush().await) };
    tokio::try_join!(send, to.read_exact(&mut received)).unwrap();
    assert!(received == sent);
}

#[tokio::test]
async fn data_crosses_key_updates_from_either_side() {
    let (room, (own, theirs)) = (Room::new(), sockets().await);
    let client = room.keys("a").unbuffered_client(&"b".parse().unwrap()).unwrap();
    let keys = room.keys("b");
    let ((mut own, _), mut theirs) =
        tokio::try_join!(tls::connect(client, own), keys.accept(theirs)).unwrap();
    own.limit_key(7);
    for bytes in [1, 16_384, 16_385, 100, 3 << 20, 70_000] {
        theirs.get_mut().1.refresh_traffic_keys().unwrap();
        transfer(&mut theirs, &mut own, bytes).await;
        transfer(&mut own, &mut theirs, bytes).await;
        if bytes == 100 {
            own.trust();
        }
    }
    tokio::try_join!(own.shutdown(), theirs.shutdown()).unwrap();
    assert_eq!((own.read(&mut [0]).await.unwrap(), theirs.read(&mut [0]).await.unwrap()), (0, 0));
}

#[tokio::test]
async fn nothing_is_returned_after_a_forged_record_or_a_cut() {
    let room = Room::new();
    let (caller, name) = (room.keys("a"), "b".parse().unwrap());
    let forged = [&[23, 3, 3, 0, 32][..], &[7; 32]].concat();
    let (closing, oversized) = ([21, 3, 3, 0, 2, 1, 0], [23, 3, 3, 0xff, 0xff]);
    for injected in [&forged[..], &closing, &oversized, &[23, 3, 3, 0, 0], &[]] {
        let (own, theirs) = sockets().await;
        let accepting = tls::accept(room.keys("b").unbuffered_server().unwrap(), own);
        let ((mut own, certificates), mut theirs) =
            tokio::try_join!(accepting, caller.encrypt(&name, SeatKind::Node, theirs)).unwrap();
        assert!(
            room.keys("b").check_caller(Some(&certificates), &"a".parse().unwrap(), SeatKind::Node).is_ok()
        );
        transfer(&mut theirs, &mut own, 10).await;
        theirs.get_mut().0.write_all(injected).await.unwrap();
        match injected {
            [] => theirs.get_mut().0.shutdown().await.unwrap(),
            _ => theirs.write_all(b"more").await.unwrap(),
        }
        assert!(own.read(&mut [0]).await.is_err() && own.read(&mut [0]).await.is_err(), "{injected:?}");
    }
}
