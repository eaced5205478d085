//! Stream sockets and pipes. Bytes arrive in order, after a random delay. Datagrams are lost, and only `localhost` resolves.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ffi::{CStr, c_char, c_void};
use std::io::{IoSlice, IoSliceMut, Read};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::rc::Rc;

use libc::{c_int, socklen_t};
use socket2::{SockAddr, SockAddrStorage};

use super::descriptors::{self, Kind, Object};
use super::{Outcome, Timer, addresses, answer, kernel, real};

#[derive(Default)]
pub struct Network {
    listeners: RefCell<Vec<Rc<Object>>>,
    /// The number of ports that it has chosen.
    port_count: Cell<u16>,
}

#[derive(Default)]
pub struct Socket {
    is_datagram: bool,
    is_pipe: bool,
    is_netlink: bool,
    /// On which it was opened.
    machine: String,
    address: RefCell<Option<SockAddr>>,
    peer_address: RefCell<Option<SockAddr>>,
    /// Of a listener.
    unaccepted: RefCell<VecDeque<Rc<Object>>>,
    /// Until it is closed.
    peer: RefCell<Option<Rc<Object>>>,
    /// What the peer has sent and this end has not read. Only the start may have arrived.
    incoming: RefCell<VecDeque<u8>>,
    arrived_bytes: Cell<usize>,
    /// When its newest packet arrives.
    arrival_ns: Cell<u64>,
    sent_packets: Cell<u32>,
    /// Whether the end of the stream has arrived.
    is_at_end: Cell<bool>,
    /// Whether it knows that the peer is closed.
    is_reset: Cell<bool>,
    is_shut_down: Cell<bool>,
    /// Whether a send has found no room since the last notification.
    awaits_room: Cell<bool>,
}

pub enum Packet {
    Data(usize),
    End,
    Reset,
}

impl Socket {
    pub fn events(&self) -> c_int {
        let is_readable = self.arrived_bytes.get() > 0 || !self.unaccepted.borrow().is_empty();
        let has_room = self.peer.borrow().as_ref().is_some_and(|peer| Self::of(peer).room() > 0);
        let events = [
            (is_readable, libc::EPOLLIN),
            (self.is_at_end.get(), libc::EPOLLIN | libc::EPOLLRDHUP),
            (has_room || self.is_datagram, libc::EPOLLOUT),
            (self.is_reset.get(), libc::EPOLLOUT | libc::EPOLLHUP),
        ];
        events.iter().fold(0, |all, (holds, event)| if *holds { all | event } else { all })
    }

    pub fn receive(
        &self,
        object: &Object,
        descriptor: c_int,
        buffers: &mut [IoSliceMut<'_>],
        flags: c_int,
    ) -> Outcome {
        let has_arrived =
            || (self.arrived_bytes.get() > 0 || self.is_at_end.get()).then_some(()).ok_or(libc::EAGAIN);
        match flags & libc::MSG_DONTWAIT {
            0 => object.complete(|| deadline_of(descriptor, libc::SO_RCVTIMEO), has_arrived)?,
            _ => has_arrived()?,
        }
        let mut incoming = self.incoming.borrow_mut();
        let (front, back) = incoming.as_slices();
        let mut arrived = front.chain(back).take(self.arrived_bytes.get() as u64);
        let mut count = 0;
        for buffer in buffers {
            let length = buffer.len().min(arrived.limit() as usize);
            arrived.read_exact(&mut buffer[..length]).unwrap();
            count += length;
        }
        if flags & libc::MSG_PEEK == 0 {
            incoming.drain(..count);
            self.arrived_bytes.update(|bytes| bytes - count);
            drop(incoming);
            self.peer
                .borrow()
                .iter()
                .filter(|peer| Self::of(peer).awaits_room.take())
                .for_each(|peer| peer.notify());
        }
        Ok(count)
    }

    pub fn send(&self, object: &Object, descriptor: c_int, pieces: &[IoSlice<'_>]) -> Outcome {
        let length = pieces.iter().map(|piece| piece.len()).sum();
        if self.is_netlink {
            let answer = addresses::handle(&pieces[0]);
            self.incoming.borrow_mut().extend(answer);
            deliver(object, Packet::Data(answer.len()));
        }
        if self.is_datagram || length == 0 {
            return Ok(length);
        }
        let attempt = || {
            let peer = self.peer.borrow().clone().ok_or(libc::ENOTCONN)?;
            if self.is_reset.get() || self.is_shut_down.get() {
                return Err(libc::EPIPE);
            }
            let far = Self::of(&peer);
            if far.peer.borrow().is_none() {
                deliver(object, Packet::Reset);
                return if self.is_pipe { Err(libc::EPIPE) } else { Ok(length.min(BUFFER_BYTES)) };
            }
            let count = far.room().min(length);
            if far.room() <= length {
                self.awaits_room.set(true);
            }
            let mut rest = count;
            for piece in pieces {
                let taken = piece.len().min(rest);
                far.incoming.borrow_mut().extend(&piece[..taken]);
                rest -= taken;
            }
            if count == 0 {
                return Err(libc::EAGAIN);
            }
            self.sent_packets.update(|packets| packets + 1);
            post(&peer, Packet::Data(count));
            Ok(count)
        };
        object.complete(|| deadline_of(descriptor, libc::SO_SNDTIMEO), attempt)
    }

    pub fn close(&self) {
        kernel().network.listeners.borrow_mut().retain(|listener| !std::ptr::eq(Self::of(listener), self));
        self.unaccepted.take().iter().for_each(|connection| Self::of(connection).close());
        let Some(peer) = self.peer.take() else { return };
        // Otherwise the peer learns of it when it next sends.
        let has_unread = !self.incoming.take().is_empty();
        post(&peer, if has_unread { Packet::Reset } else { Packet::End });
    }

    fn of(object: &Object) -> &Self {
        let Kind::Socket(socket) = &object.kind else { panic!("this is no socket") };
        socket
    }

    /// Those of a connection that loses nothing, and whose packets are acknowledged at once.
    fn counters(&self) -> libc::tcp_info {
        // SAFETY: it has only numbers.
        let mut counters: libc::tcp_info = unsafe { std::mem::zeroed() };
        let sent = self.sent_packets.get();
        let packets = sent + self.peer.borrow().as_ref().map_or(0, |peer| Self::of(peer).sent_packets.get());
        (counters.tcpi_data_segs_out, counters.tcpi_delivered) = (sent, sent);
        (counters.tcpi_segs_out, counters.tcpi_segs_in) = (packets, packets);
        counters.tcpi_min_rtt = (2 * DELAY_NS.start / 1000) as u32;
        counters.tcpi_rtt = ((DELAY_NS.start + DELAY_NS.end) / 1000) as u32;
        counters.tcpi_snd_mss = 1448;
        counters
    }

    fn room(&self) -> usize {
        (if self.is_pipe { PIPE_BYTES } else { BUFFER_BYTES }) - self.incoming.borrow().len()
    }

    fn accepts(&self, wanted: &SockAddr) -> bool {
        let own = self.address.borrow().clone().unwrap();
        match own.as_socket().zip(wanted.as_socket()) {
            Some((own, wanted)) if own.port() != wanted.port() => false,
            Some((own, wanted)) if own.ip().is_unspecified() => {
                wanted.ip().is_loopback() || addresses::holders(wanted.ip()).last() == Some(&self.machine)
            }
            Some((own, wanted)) => own.ip() == wanted.ip(),
            None => {
                own.is_unix()
                    && (own.as_pathname(), own.as_abstract_namespace())
                        == (wanted.as_pathname(), wanted.as_abstract_namespace())
            }
        }
    }
}

fn post(to: &Rc<Object>, packet: Packet) {
    let (kernel, arrival_ns) = (kernel(), &Socket::of(to).arrival_ns);
    arrival_ns.set(arrival_ns.get().max(kernel.now_ns.get() + kernel.draw(DELAY_NS)));
    kernel.set_timer(arrival_ns.get(), Timer::Deliver(to.clone(), packet));
}

pub fn deliver(object: &Object, packet: Packet) {
    let socket = Socket::of(object);
    match packet {
        Packet::Data(count) => socket.arrived_bytes.update(|bytes| bytes + count),
        Packet::End => socket.is_at_end.set(true),
        Packet::Reset => [&socket.is_at_end, &socket.is_reset].iter().for_each(|flag| flag.set(true)),
    }
    object.notify();
}

/// The end of a socket's timeout, if it has one.
fn deadline_of(descriptor: c_int, option: c_int) -> Option<u64> {
    let (mut timeout, mut length) =
        (libc::timeval { tv_sec: 0, tv_usec: 0 }, size_of::<libc::timeval>() as socklen_t);
    // SAFETY: the option has this type. A pipe has none, and leaves it unchanged.
    unsafe { getsockopt(descriptor, libc::SOL_SOCKET, option, (&raw mut timeout).cast(), &mut length) };
    let timeout_ns = (timeout.tv_sec * 1_000_000 + timeout.tv_usec).cast_unsigned() * 1000;
    (timeout_ns > 0).then(|| kernel().now_ns.get() + timeout_ns)
}

fn join(one: &Rc<Object>, other: &Rc<Object>) {
    for (near, far) in [(one, other), (other, one)] {
        Socket::of(near).peer.replace(Some(far.clone()));
        Socket::of(near).peer_address.replace(Socket::of(far).address.borrow().clone());
    }
}

fn find(descriptor: c_int) -> Outcome<Rc<Object>> {
    descriptors::find(descriptor)
        .filter(|object| matches!(object.kind, Kind::Socket(_)))
        .ok_or(libc::ENOTSOCK)
}

/// Chooses a port if the address has none.
fn with_port(mut address: SocketAddr) -> SockAddr {
    if address.port() == 0 {
        let count = &kernel().network.port_count;
        address.set_port(count.replace(count.get().wrapping_add(1)) | 0x8000);
    }
    address.into()
}

/// # Safety
/// The address has this length.
unsafe fn read_address(address: *const u8, length: socklen_t) -> SockAddr {
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: by this function's condition. The storage has room for any address.
    unsafe {
        (&raw mut storage).cast::<u8>().copy_from(address, length as usize);
        SockAddr::new(storage, length)
    }
}

/// # Safety
/// `room` has `length` bytes.
unsafe fn write_address(address: &Option<SockAddr>, room: *mut u8, length: &mut socklen_t) {
    let address = address.clone().unwrap_or_else(|| SockAddr::unix("").unwrap());
    // SAFETY: by this function's condition.
    unsafe { room.copy_from(address.as_ptr().cast(), address.len().min(*length) as usize) };
    *length = address.len();
}

#[unsafe(no_mangle)]
extern "C" fn socket(domain: c_int, kind: c_int, _: c_int) -> c_int {
    let socket = Socket {
        is_datagram: kind & 0xf != libc::SOCK_STREAM,
        is_netlink: domain == libc::AF_NETLINK,
        machine: kernel().current().process.machine.clone(),
        ..Socket::default()
    };
    let real = match domain {
        libc::AF_INET | libc::AF_INET6 | libc::AF_UNIX => real::socket(domain, kind),
        libc::AF_NETLINK | libc::AF_PACKET => real::placeholder_socket(),
        _ => Err(libc::EPERM),
    };
    answer(real.map(|number| descriptors::add(number, Object::new(Kind::Socket(socket), kind)))) as c_int
}

#[unsafe(no_mangle)]
extern "C" fn socketpair(domain: c_int, kind: c_int, _: c_int, ends: &mut [c_int; 2]) -> c_int {
    *ends = [socket(domain, kind, 0), socket(domain, kind, 0)];
    join(&find(ends[0]).unwrap(), &find(ends[1]).unwrap());
    0
}

#[unsafe(no_mangle)]
extern "C" fn pipe2(ends: &mut [c_int; 2], flags: c_int) -> c_int {
    // SAFETY: there is room for two descriptors.
    let made = unsafe { real::call(libc::SYS_pipe2, [ends.as_mut_ptr() as usize, flags as usize]) };
    answer(made.inspect(|_| {
        let objects =
            [(); 2].map(|()| Object::new(Kind::Socket(Socket { is_pipe: true, ..Socket::default() }), flags));
        join(&objects[0], &objects[1]);
        ends.iter().zip(objects).for_each(|(end, object)| _ = descriptors::add(*end as usize, object));
    })) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn bind(descriptor: c_int, given: *const u8, length: socklen_t) -> c_int {
    // SAFETY: the caller passes an address.
    let address = unsafe { read_address(given, length) };
    let bound = find(descriptor).and_then(|object| {
        if address.as_pathname().is_some() {
            // SAFETY: likewise. This creates the socket's file.
            unsafe { real::call(libc::SYS_bind, [descriptor as usize, given as usize, length as usize]) }?;
        } else if listener_of(&address).is_some() {
            return Err(libc::EADDRINUSE);
        }
        Socket::of(&object).address.replace(Some(address.as_socket().map_or(address, with_port)));
        Ok(0)
    });
    answer(bound) as c_int
}

fn listener_of(address: &SockAddr) -> Option<Rc<Object>> {
    kernel().network.listeners.borrow().iter().find(|listener| Socket::of(listener).accepts(address)).cloned()
}

#[unsafe(no_mangle)]
extern "C" fn listen(descriptor: c_int, _: c_int) -> c_int {
    answer(find(descriptor).map(|object| kernel().network.listeners.borrow_mut().push(object)).map(|()| 0))
        as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn connect(descriptor: c_int, address: *const u8, length: socklen_t) -> c_int {
    // SAFETY: the caller passes an address.
    let address = unsafe { read_address(address, length) };
    let connected = find(descriptor).and_then(|object| {
        let socket = Socket::of(&object);
        if !address.is_unix() {
            socket.address.borrow_mut().get_or_insert_with(|| with_port((Ipv4Addr::LOCALHOST, 0).into()));
        }
        if address.as_pathname().is_some_and(|path| !path.exists()) {
            return Err(libc::ENOENT);
        }
        if socket.is_datagram {
            socket.peer_address.replace(Some(address));
            return Ok(0);
        }
        if address
            .as_socket()
            .is_some_and(|to| !to.ip().is_loopback() && addresses::holders(to.ip()).is_empty())
        {
            return Err(libc::EHOSTUNREACH);
        }
        let listener = listener_of(&address).ok_or(libc::ECONNREFUSED)?;
        let far = Object::new(Kind::Socket(Socket { address: Some(address).into(), ..Socket::default() }), 0);
        join(&object, &far);
        Socket::of(&listener).unaccepted.borrow_mut().push_back(far);
        listener.notify();
        Ok(0)
    });
    answer(connected) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sendto(
    descriptor: c_int,
    data: *const c_void,
    length: usize,
    _: c_int,
    address: *const u8,
    address_length: socklen_t,
) -> isize {
    // SAFETY: the caller passes data and an address.
    unsafe {
        if connect(descriptor, address, address_length) < 0 {
            -1
        } else {
            descriptors::write(descriptor, data, length)
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn accept4(
    descriptor: c_int,
    room: *mut u8,
    length: Option<&mut socklen_t>,
    flags: c_int,
) -> c_int {
    let accepted = find(descriptor).and_then(|listener| {
        let take = || Socket::of(&listener).unaccepted.borrow_mut().pop_front().ok_or(libc::EAGAIN);
        let object = listener.complete(|| None, take)?;
        let socket = Socket::of(&object);
        if let Some(length) = length {
            // SAFETY: the caller passes this much room.
            unsafe { write_address(&socket.peer_address.borrow(), room, length) };
        }
        object.is_nonblocking.set(flags & libc::SOCK_NONBLOCK != 0);
        let domain = socket.address.borrow().as_ref().unwrap().domain();
        Ok(descriptors::add(real::socket(domain.into(), libc::SOCK_STREAM | flags)?, object))
    });
    answer(accepted) as c_int
}

#[unsafe(no_mangle)]
extern "C" fn shutdown(descriptor: c_int, direction: c_int) -> c_int {
    let done = find(descriptor).and_then(|object| {
        let socket = Socket::of(&object);
        let peer = socket.peer.borrow().clone().ok_or(libc::ENOTCONN)?;
        if direction != libc::SHUT_RD && !socket.is_shut_down.replace(true) {
            post(&peer, Packet::End);
        }
        if direction != libc::SHUT_WR {
            deliver(&object, Packet::End);
        }
        Ok(0)
    });
    answer(done) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getsockname(descriptor: c_int, room: *mut u8, length: &mut socklen_t) -> c_int {
    // SAFETY: the caller passes this much room.
    let write =
        |object: Rc<Object>| unsafe { write_address(&Socket::of(&object).address.borrow(), room, length) };
    answer(find(descriptor).map(write).map(|()| 0)) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getpeername(descriptor: c_int, room: *mut u8, length: &mut socklen_t) -> c_int {
    // SAFETY: the caller passes this much room.
    let write = |object: Rc<Object>| unsafe {
        write_address(&Socket::of(&object).peer_address.borrow(), room, length)
    };
    answer(find(descriptor).map(write).map(|()| 0)) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getsockopt(
    descriptor: c_int,
    level: c_int,
    option: c_int,
    value: *mut c_void,
    length: &mut socklen_t,
) -> c_int {
    if (level, option) == (libc::SOL_SOCKET, libc::SO_PEERCRED) {
        // SAFETY: this option has this type, and the calls have no preconditions.
        unsafe {
            value.cast::<libc::ucred>().write(libc::ucred {
                pid: 1,
                uid: libc::geteuid(),
                gid: libc::getegid(),
            })
        };
        return 0;
    }
    if (level, option) == (libc::IPPROTO_TCP, libc::TCP_INFO)
        && let Ok(object) = find(descriptor)
    {
        assert_eq!(*length as usize, size_of::<libc::tcp_info>());
        // SAFETY: the value has this size.
        unsafe { value.cast::<libc::tcp_info>().write_unaligned(Socket::of(&object).counters()) };
        return 0;
    }
    let arguments =
        [descriptor as usize, level as usize, option as usize, value as usize, &raw mut *length as usize];
    // SAFETY: the caller's value has this length.
    answer(unsafe { real::call(libc::SYS_getsockopt, arguments) }) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getaddrinfo(
    name: *const c_char,
    _: usize,
    _: usize,
    list: &mut *mut libc::addrinfo,
) -> c_int {
    // SAFETY: the caller passes a name. Zeros are a valid entry, and `freeaddrinfo` frees it together with its address.
    unsafe {
        if CStr::from_ptr(name) != c"localhost" {
            return libc::EAI_NONAME;
        }
        let address = SockAddr::from(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        *list = libc::calloc(1, size_of::<libc::addrinfo>() + address.len() as usize).cast();
        ((**list).ai_addr, (**list).ai_addrlen) = (list.add(1).cast(), address.len());
        write_address(&Some(address), (**list).ai_addr.cast(), &mut (**list).ai_addrlen);
    }
    0
}

/// What one direction holds, under way and unread.
const BUFFER_BYTES: usize = 1 << 20;
const PIPE_BYTES: usize = 64 << 10;
const DELAY_NS: Range<u64> = 20_000..200_000;
