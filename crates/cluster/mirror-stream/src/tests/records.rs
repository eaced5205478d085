//! The record layer against rustls, and HTTP/2 against a peer that breaks its rules.

use std::future::poll_fn;
use std::io;

use gemel_peer::tls;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::server::TlsStream;

use super::*;
use crate::STREAM_WINDOW_BYTES;
use crate::http2::Http2;
use crate::tls::Tls;

/// A connection between this crate's TLS and rustls.
async fn connect(room: &Room) -> (Tls, TlsStream<TcpStream>) {
    let (listener, address) = listen(1);
    let listener = tokio::net::TcpListener::from_std(listener).unwrap();
    let (config, name) = tls::calling(&room.keys("a"), &"b".parse().unwrap()).unwrap();
    let calling = Tls::connect(TcpStream::connect(address).await.unwrap(), (*config).clone(), name);
    let acceptor = tokio_rustls::TlsAcceptor::from(tls::accepting(&room.keys("b")));
    let (own, other) = tokio::join!(calling, acceptor.accept(listener.accept().await.unwrap().0));
    (own.unwrap().0.adopt().unwrap(), other.unwrap())
}

async fn receive(tls: &mut Tls, bytes: usize) -> io::Result<Vec<u8>> {
    let mut all = Vec::new();
    while all.len() < bytes {
        poll_fn(|context| tls.poll_fill(context)).await?;
        all.extend(tls.plain());
        tls.consume(tls.plain().len());
    }
    Ok(all)
}

#[test]
fn data_survives_key_updates_in_both_directions() {
    let room = Room::new();
    run(async {
        let (mut own, mut other) = connect(&room).await;
        own.max_records = 3;
        for (round, bytes) in [1, 16_383, 16_384, 16_385, 100_000, 7].into_iter().enumerate() {
            let data = Vec::from_iter((0..bytes).map(|index| (index * round) as u8));
            own.write(&data).unwrap();
            let echo = async {
                let mut received = vec![0; bytes];
                other.read_exact(&mut received).await.unwrap();
                other.get_mut().1.refresh_traffic_keys().unwrap();
                other.write_all(&received).await.unwrap();
                other.flush().await.unwrap();
            };
            let exchange = async {
                poll_fn(|context| own.poll_flush(context)).await.unwrap();
                receive(&mut own, bytes).await.unwrap()
            };
            assert!(tokio::join!(exchange, echo).0 == data, "round {round}");
        }
    });
}

#[test]
fn a_record_that_is_changed_repeated_or_left_out_is_an_error() {
    type Damage = fn([Vec<u8>; 2]) -> Vec<u8>;
    let cases: [(Damage, usize); 5] = [
        (|[one, _]| [&one[..7], &[!one[7]], &one[8..]].concat(), 0),
        (|[one, _]| [&[22], &one[1..]].concat(), 0),
        (|[one, _]| [&one[..3], &[0xff, 0xff], &one[5..]].concat(), 0),
        (|[one, _]| one.repeat(2), 4),
        (|[_, two]| two, 0),
    ];
    let room = Room::new();
    run(async {
        for (index, (damage, good_bytes)) in cases.into_iter().enumerate() {
            let (mut own, mut other) = connect(&room).await;
            let (socket, session) = other.get_mut();
            let records = [b"some", b"more"].map(|data| {
                let mut record = Vec::new();
                io::Write::write_all(&mut session.writer(), data).unwrap();
                session.write_tls(&mut record).unwrap();
                record
            });
            socket.write_all(&damage(records)).await.unwrap();
            assert_eq!(receive(&mut own, good_bytes).await.unwrap(), b"some"[..good_bytes], "case {index}");
            assert!(receive(&mut own, 1).await.is_err(), "case {index}");
        }
    });
}

#[test]
fn a_peer_that_breaks_the_rules_of_http2_is_disconnected() {
    let frame = |kind: u8, stream: u32, payload: &[u8]| {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, 0], &stream.to_be_bytes(), payload].concat()
    };
    let (headers, data) = (frame(1, 1, &[]), frame(0, 1, &[0; 1 << 16]));
    let cases = [
        (data.clone(), "unexpected data"),
        ([headers.clone(), frame(0, 3, b"other")].concat(), "unexpected data"),
        ([headers, data.repeat(1 + (STREAM_WINDOW_BYTES >> 16) as usize)].concat(), "beyond the window"),
        (frame(4, 0, &[0; 60_000]), "too large"),
        (frame(8, 0, &[0x7f; 4]).repeat(2), "too much credit"),
        (frame(6, 0, &[0; 8]).repeat(100_000), "too many control frames"),
    ];
    let room = Room::new();
    run(async {
        for (sent, expected) in cases {
            let (own, mut other) = connect(&room).await;
            let sending = tokio::task::spawn_local(async move {
                let _ = other.write_all(&sent).await;
                let _ = other.flush().await;
                other
            });
            let (mut http, _pipe) = Http2::new(own, false);
            let error = loop {
                match poll_fn(|context| http.poll_data(context).map_ok(<[u8]>::len)).await {
                    Ok(bytes) => http.consume(bytes),
                    Err(error) => break error,
                }
            };
            assert!(error.to_string().contains(expected), "{error}, not {expected}");
            sending.abort();
        }
    });
}
