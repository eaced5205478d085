//! A transport on a loopback socket moves between threads, under a session half that echoes what is written.

use std::collections::HashMap;
use std::future::poll_fn;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::task::LocalSet;

use super::machine::Instruction;
use super::placement::{Placement, Workers};
use super::transport::Transport;
use gemel_base::buffer::BufferPool;
use gemel_iscsi::connection::{CloseReason, Connection, ConnectionContext, Event, ScsiResult};
use gemel_iscsi::initiator::{self, Command, Login, LoginProgress, LoginSettings};
use gemel_iscsi::login::LoginRandom;
use gemel_iscsi::pdu::Digests;
use gemel_iscsi::policy::{Authentication, Authorization, DiscoveredTarget, LoginPolicy, Portal};
use gemel_iscsi::sessions::Tsih;
use gemel_iscsi::{DataBudget, IscsiName};
use gemel_threads::IoThreads;

const TARGET: &str = "iqn.2026-11.io.gemel:test:volume";
const TIME_LIMIT: Duration = Duration::from_secs(30);

#[test]
fn a_transport_leaves_under_load_and_returns_for_text_low_load_idleness_and_logout() {
    let moves = Arc::new(AtomicUsize::new(0));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    LocalSet::new().block_on(&runtime, async {
        let threads = IoThreads::start(2, || Ok(())).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, seen) = (listener.local_addr().unwrap(), moves.clone());
        let host = std::thread::spawn(move || exercise(Host::connect(address), &seen));
        let (stream, _) = listener.accept().await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (policy, budget) = (Rc::new(OneTarget), DataBudget::new(64 << 20, 0));
        let pool = BufferPool::new(16 << 20);
        let context = |waker| ConnectionContext {
            settings: Rc::default(),
            policy: policy.clone(),
            pool: pool.clone(),
            budget: budget.clone(),
            portal: Portal { address: address.to_string(), group_tag: 1 },
            random: LoginRandom::from_bytes([1; LoginRandom::LENGTH]),
            waker,
        };
        let transport = Transport::new(stream, pool.clone(), Arc::default(), |now, waker| {
            Connection::new(context(waker), now)
        });
        let placement = Placement::new(transport, Rc::new(Workers::current()), policy);
        let reason = echo(placement, &moves).await;
        host.join().unwrap();
        assert_eq!((reason, budget.used_bytes()), (Some(CloseReason::Logout), 0));
        threads.stop();
    });
}

/// `moves` is odd while the transport is on an I/O thread.
fn exercise(mut host: Host, moves: &AtomicUsize) {
    let until = |is_remote: bool, step: &mut dyn FnMut()| {
        let began = Instant::now();
        while (moves.load(Ordering::Relaxed) % 2 == 1) != is_remote {
            assert!(began.elapsed() < TIME_LIMIT, "the transport does not move");
            step();
        }
    };
    (0..100).for_each(|_| host.round(&[4096]));
    assert_eq!(moves.load(Ordering::Relaxed), 0, "lone commands need no hand-over");
    let mixed = [4096, 512, 1 << 20, 65536, 4096, 300 << 10].repeat(3);
    for _ in 0..5 {
        until(true, &mut || host.round(&mixed));
        host.connection.send_text(&[("SendTargets", "")]);
        host.round(&mixed);
    }
    assert_eq!(host.text_responses, 5);
    until(true, &mut || host.round(&mixed));
    until(false, &mut || host.round(&[4096]));
    until(true, &mut || host.round(&[1 << 20]));
    until(false, &mut || std::thread::sleep(Duration::from_millis(10)));
    until(true, &mut || host.round(&[4096; 32]));
    host.connection.log_out();
    assert!(matches!(host.next_event(), initiator::Event::LoggedOut(_)));
}

/// A session half whose reads return the write with the same CDB. It completes commands one turn after they arrive.
async fn echo(mut placement: Placement<Connection>, moves: &AtomicUsize) -> Option<CloseReason> {
    let (mut written, mut running, mut closed) = (HashMap::new(), Vec::new(), None);
    poll_fn(|context| {
        let note_place = |placement: &Placement<Connection>| {
            if placement.machine().is_none() != (moves.load(Ordering::Relaxed) % 2 == 1) {
                moves.fetch_add(1, Ordering::Relaxed);
            }
        };
        placement.begin_turn(context);
        note_place(&placement);
        running.drain(..).for_each(|(done, _load)| placement.apply(Instruction::Complete(done)));
        let mut is_busy = placement.poll_input(context);
        note_place(&placement);
        while let Some((event, _)) = placement.poll_event() {
            match event {
                Event::SessionRequested(_) => placement.apply(Instruction::Admit(Tsih(1))),
                Event::Command(command) => {
                    let load = placement.begin_command((command.expected_in + command.expected_out) as usize);
                    let transfer_length = u64::from(command.expected_in + command.expected_out);
                    let data_in =
                        written.insert(command.cdb.as_slice()[1], command.data_out).unwrap_or_default();
                    let result = ScsiResult { data_in, transfer_length, ..ScsiResult::default() };
                    running.push(((command.task, Some(result)), load));
                }
                Event::Close(reason) => {
                    closed = Some(reason);
                    placement.recall();
                }
                _ => {}
            }
        }
        placement.end_turn();
        let mut has_more = !running.is_empty();
        if let Some(transport) = placement.local() {
            is_busy |= transport.poll_transmit(context);
            if closed.is_some() {
                return transport.poll_flushed(context);
            }
            has_more |= !transport.ends_turn(context, is_busy);
        }
        if has_more {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await;
    closed
}

struct Host {
    stream: std::net::TcpStream,
    connection: initiator::Connection,
    noise: Bytes,
    rounds: usize,
    text_responses: usize,
}

impl Host {
    fn connect(address: SocketAddr) -> Self {
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
        let digests = Digests { header: true, data: true };
        let mut login =
            Login::new(LoginSettings { digests, ..LoginSettings::normal("iqn.2026-11.example:a", TARGET) });
        let connection = loop {
            stream.write_all(&login.take_transmit()).unwrap();
            let count = stream.read(login.receive_space()).unwrap();
            match login.handle_received(count).unwrap() {
                LoginProgress::Negotiating(next) => login = next,
                LoginProgress::Connected(connection) => break connection,
            }
        };
        let noise = (0..2 << 20).map(|index: u32| (index % 251) as u8).collect();
        Self { stream, connection, noise, rounds: 0, text_responses: 0 }
    }

    /// Writes `lengths` all at once, and then reads them back all at once.
    fn round(&mut self, lengths: &[usize]) {
        self.rounds += 1;
        let data = |index: usize| self.noise.slice((self.rounds + index) % 251..).slice(..lengths[index]);
        let written: Vec<_> = (0..lengths.len()).map(data).collect();
        for is_write in [true, false] {
            let mut expected = HashMap::new();
            for (index, data) in written.iter().enumerate() {
                let command = Command::new(&[0, index as u8, 0, 0, 0, 0]);
                let (command, returned) = match is_write {
                    true => (command.with_data_out(data.clone()), &[][..]),
                    false => (command.with_data_in(data.len() as u32), &data[..]),
                };
                expected.insert(self.connection.submit(command).0, returned);
            }
            while !expected.is_empty() {
                match self.next_event() {
                    initiator::Event::Completed { tag, outcome } => {
                        assert!(outcome.is_good() && outcome.data == expected.remove(&tag.0).unwrap());
                    }
                    initiator::Event::Text { text, .. } => {
                        assert!(String::from_utf8(text).unwrap().contains(TARGET));
                        self.text_responses += 1;
                    }
                    other => panic!("{other:?}"),
                }
            }
        }
    }

    fn next_event(&mut self) -> initiator::Event {
        loop {
            if let Some(event) = self.connection.poll_event() {
                return event;
            }
            while self.connection.has_transmit() {
                let mut slices = Vec::new();
                self.connection.transmit_slices(&mut slices);
                let count = self.stream.write_vectored(&slices).unwrap();
                self.connection.handle_transmitted(count);
            }
            let count = self.stream.read(self.connection.receive_space()).unwrap();
            assert_ne!(count, 0, "the target has closed the connection");
            self.connection.handle_received(count).unwrap();
        }
    }
}

struct OneTarget;

impl LoginPolicy for OneTarget {
    fn authentication(&self, _: &IscsiName, _: Option<&IscsiName>) -> Authentication {
        Authentication::None
    }

    fn authorize(&self, _: &IscsiName, _: &IscsiName, _: &Portal) -> Authorization {
        Authorization::Granted
    }

    fn targets(&self, _: &IscsiName, _: &Portal) -> Vec<DiscoveredTarget> {
        vec![DiscoveredTarget { name: IscsiName::new(TARGET).unwrap(), portals: Vec::new() }]
    }
}
