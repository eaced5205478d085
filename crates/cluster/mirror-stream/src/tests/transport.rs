//! A connection whose socket is full, whose keys change, or whose peer breaks the rules of TLS or HTTP/2.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::tls::Tls;

#[test]
fn answers_arrive_while_the_socket_takes_nothing_and_pings_are_due() {
    let room = Room::new();
    run(async {
        let ((a, a_address), (b, b_address)) = (listen(1), listen(2));
        let cable = Cable::to(b_address);
        let a = Site::start(MirrorSetup { timeout: LIMIT, ..room.setup("a", a, &[cable.address]) });
        let b = Site::start(room.setup("b", b, &[a_address]));
        until("there is a connection", || a.node.is_connected()).await;
        b.node.taker.is_held.set(true);
        (0..2).for_each(|number| a.node.send(write(number, 1)));
        until("the first is answered", || a.node.answers.borrow().len() == 1).await;
        cable.is_clogged.set(true);
        // Small writes stay on the main connection.
        (2..300).for_each(|number| a.node.send(write(number, 8)));
        tokio::time::sleep(Duration::from_secs(1)).await;
        b.node.taker.is_held.set(false);
        until("the second is answered", || a.node.answers.borrow().len() == 2).await;
        cable.is_clogged.set(false);
        until("all are answered", || a.node.answers.borrow().len() == 300).await;
        assert_eq!(a.node.disconnects.get(), 0);
    });
}

#[test]
fn data_survives_key_updates_and_a_changed_record_is_an_error() {
    let room = Room::new();
    run(async {
        let (listener, address) = listen(1);
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        let MirrorSetup { keys, peer, .. } = room.setup("a", listen(1).0, &[]);
        let accepting = async { room.keys("b").accept(listener.accept().await.unwrap().0).await };
        let address = address.to_string();
        let (mut near, mut far) = tokio::try_join!(Tls::connect(&keys, &peer, &address), accepting).unwrap();
        for (round, bytes) in [1, 16_383, 16_384, 16_385, 1_000_000, 7].into_iter().enumerate() {
            let data = Vec::from_iter((0..bytes).map(|index| (index * round) as u8));
            let (mut there, mut back) = (vec![0; bytes], vec![0; bytes]);
            let echo = async {
                far.read_exact(&mut there).await?;
                far.get_mut().1.refresh_traffic_keys().unwrap();
                far.write_all(&there).await?;
                far.flush().await
            };
            let exchange = async {
                near.write_all(&data).await?;
                near.flush().await?;
                near.read_exact(&mut back).await
            };
            tokio::try_join!(echo, exchange).unwrap();
            assert!(back == data, "round {round}");
        }
        let ((socket, session), mut record) = (far.get_mut(), Vec::new());
        std::io::Write::write_all(&mut session.writer(), b"some").unwrap();
        session.write_tls(&mut record).unwrap();
        record[7] ^= 1;
        socket.write_all(&record).await.unwrap();
        let error = near.read_u8().await.unwrap_err();
        assert!(error.to_string().contains("cannot decrypt"), "{error}");
    });
}

#[test]
fn a_peer_that_breaks_the_rules_of_http2_is_disconnected() {
    let frame = |kind: u8, stream: u32, payload: &[u8]| {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, 0], &stream.to_be_bytes(), payload].concat()
    };
    let cases = [
        (frame(0, 3, b"data of no call"), "protocol error"),
        (frame(0, 1, &vec![0; 1 << 20]), "invalid size"),
        (frame(8, 0, &[0x7f; 4]).repeat(2), "flow-control"),
    ];
    let room = Room::new();
    run(async {
        for (sent, expected) in cases {
            let (listener, address) = listen(2);
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            let a = Site::start(room.setup("a", listen(1).0, &[address]));
            let mut far = room.keys("b").accept(listener.accept().await.unwrap().0).await.unwrap();
            // The node may close the connection before it has read everything.
            let _ = far.write_all(&[frame(4, 0, &[]), sent].concat()).await;
            let _ = far.flush().await;
            until("it is disconnected", || !a.to_peer().reason.is_empty()).await;
            assert!(a.to_peer().reason.contains(expected), "{:?}, not {expected}", a.to_peer());
        }
    });
}
