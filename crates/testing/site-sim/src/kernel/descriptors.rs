//! Descriptors, and the calls that work on all kinds of them.
//!
//! Each is also a real descriptor, of a file or of a socket that is never connected. The real kernel thus chooses the numbers,
//! keeps the options and holds the locks.

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, c_char, c_void};
use std::io::{IoSlice, IoSliceMut};
use std::rc::Rc;

use libc::{c_int, pid_t};

use super::polling::{Epoll, Watchers};
use super::sockets::Socket;
use super::{Outcome, Waiters, answer, disks, kernel, processes, real};

/// By number.
#[derive(Default)]
pub struct Descriptors(RefCell<Vec<Option<Descriptor>>>);

/// With the process that has it.
type Descriptor = (pid_t, Rc<Object>);

/// What one or more descriptors refer to.
pub struct Object {
    pub kind: Kind,
    pub is_nonblocking: Cell<bool>,
    pub waiters: Waiters,
    pub watchers: Watchers,
    descriptor_count: Cell<usize>,
}

#[expect(clippy::large_enum_variant, reason = "an object is on the heap already")]
pub enum Kind {
    File,
    /// An eventfd.
    Counter(Cell<u64>),
    Epoll(Epoll),
    /// Or one end of a pipe.
    Socket(Socket),
}

impl Object {
    pub fn new(kind: Kind, flags: c_int) -> Rc<Self> {
        let (waiters, watchers, descriptor_count) = Default::default();
        let is_nonblocking = Cell::new(flags & libc::O_NONBLOCK != 0);
        Rc::new(Self { kind, is_nonblocking, waiters, watchers, descriptor_count })
    }

    /// The events of `poll` that hold now. Those of epoll have the same bits.
    pub fn events(&self) -> c_int {
        match &self.kind {
            Kind::File | Kind::Epoll(_) => libc::EPOLLIN | libc::EPOLLOUT,
            Kind::Counter(count) => libc::EPOLLOUT | if count.get() > 0 { libc::EPOLLIN } else { 0 },
            Kind::Socket(socket) => socket.events(),
        }
    }

    /// Call it when it may have a new event.
    pub fn notify(&self) {
        self.waiters.wake();
        self.watchers.notify();
    }

    /// Repeats an `attempt` that would block, unless the object is nonblocking.
    pub fn complete<T>(
        &self,
        deadline_ns: impl FnOnce() -> Option<u64>,
        mut attempt: impl FnMut() -> Outcome<T>,
    ) -> Outcome<T> {
        let mut attempt = || Some(attempt()).filter(|outcome| !matches!(outcome, Err(libc::EAGAIN)));
        let outcome = match attempt() {
            None if !self.is_nonblocking.get() => self.waiters.wait_for(deadline_ns(), attempt),
            outcome => outcome,
        };
        outcome.unwrap_or(Err(libc::EAGAIN))
    }
}

/// Gives a new real descriptor to the calling process.
pub fn add(number: usize, object: Rc<Object>) -> usize {
    add_to(kernel().current().process.id, number, object)
}

fn add_to(process: pid_t, number: usize, object: Rc<Object>) -> usize {
    let mut table = kernel().descriptors.0.borrow_mut();
    if table.len() <= number {
        table.resize(number + 1, None);
    }
    object.descriptor_count.update(|count| count + 1);
    table[number] = Some((process, object));
    number
}

/// The real number of a descriptor of the calling process.
pub fn resolve(descriptor: c_int) -> c_int {
    match descriptor {
        0..3 => kernel().current().process.standard.get()[descriptor as usize],
        _ => descriptor,
    }
}

/// `None` for a file that was not opened through libc.
pub fn find(descriptor: c_int) -> Option<Rc<Object>> {
    let table = kernel().descriptors.0.borrow();
    table.get(resolve(descriptor) as usize)?.as_ref().map(|(_, object)| object.clone())
}

pub fn duplicate(descriptor: c_int, process: pid_t) -> Outcome<c_int> {
    let object = find(descriptor).unwrap_or_else(|| Object::new(Kind::File, 0));
    Ok(add_to(process, real::duplicate(resolve(descriptor))?, object) as c_int)
}

pub fn close_all(process: pid_t, kept: &[c_int]) {
    let owners = Vec::from_iter(kernel().descriptors.0.borrow().iter().map(|entry| Some(entry.as_ref()?.0)));
    for (number, owner) in (0..).zip(owners) {
        if owner == Some(process) && !kept.contains(&number) {
            release(number).unwrap();
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn close(descriptor: c_int) -> c_int {
    answer(release(descriptor)) as c_int
}

fn release(descriptor: c_int) -> Outcome {
    let entry = kernel().descriptors.0.borrow_mut().get_mut(descriptor as usize).and_then(Option::take);
    if let Some((_, object)) = entry {
        object.watchers.remove(descriptor, None);
        object.descriptor_count.update(|count| count - 1);
        match &object.kind {
            _ if object.descriptor_count.get() > 0 => {}
            Kind::Socket(socket) => socket.close(),
            Kind::Epoll(epoll) => epoll.close(),
            Kind::File | Kind::Counter(_) => {}
        }
    }
    real::close(descriptor)
}

/// A simulated machine knows nothing of the real one's devices, settings and processes. Its network interfaces are described
/// in the working directory.
///
/// # Safety
/// The path is a C string.
unsafe fn open_file(path: *const c_char, flags: c_int, mode: c_int) -> Outcome {
    // SAFETY: by this function's condition.
    let name = unsafe { CStr::from_ptr(path) }.to_string_lossy();
    let is_in = |folder: &&str| name.starts_with(folder);
    if let Some(id) = name.strip_prefix("/proc/").and_then(|rest| rest.strip_suffix("/cmdline")?.parse().ok())
    {
        return real::file_with(&processes::command_line(id).ok_or(libc::ENOENT)?);
    }
    if is_in(&"/sys/class/net/") {
        // SAFETY: it goes on after its first slash.
        return unsafe { open_file(path.add(1), flags, mode) };
    }
    let shown = ["/proc/self/cwd", "/proc/self/fd", "/proc/sys/kernel/random/boot_id"];
    if ["/sys/", "/proc/", "/etc/"].iter().any(is_in) && !shown.iter().any(is_in) {
        return Err(libc::ENOENT);
    }
    // SAFETY: likewise.
    unsafe { real::call(libc::SYS_open, [path as usize, flags as usize, mode as usize]) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn open64(path: *const c_char, flags: c_int, mode: c_int) -> c_int {
    // SAFETY: the caller passes a path.
    let opened = unsafe { open_file(path, flags, mode) };
    answer(opened.map(|number| add(number, Object::new(Kind::File, 0)))) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn opendir(path: *const c_char) -> *mut libc::DIR {
    // SAFETY: the caller passes a path, and the descriptor has no other owner.
    unsafe {
        match answer(open_file(path, libc::O_DIRECTORY, 0)) {
            -1 => std::ptr::null_mut(),
            descriptor => libc::fdopendir(descriptor as c_int),
        }
    }
}

#[unsafe(no_mangle)]
extern "C" fn eventfd(count: u32, flags: c_int) -> c_int {
    let object = Object::new(Kind::Counter(Cell::new(count.into())), flags);
    answer(real::placeholder().map(|number| add(number, object))) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fcntl(descriptor: c_int, command: c_int, argument: usize) -> c_int {
    // SAFETY: the caller's argument fits its command.
    let real =
        || unsafe { real::call(libc::SYS_fcntl, [resolve(descriptor) as usize, command as usize, argument]) };
    let outcome = match (command, find(descriptor)) {
        (libc::F_DUPFD | libc::F_DUPFD_CLOEXEC, _) => {
            duplicate(descriptor, kernel().current().process.id).map(|number| number as usize)
        }
        (libc::F_SETFL, Some(object)) => {
            object.is_nonblocking.set(argument as c_int & libc::O_NONBLOCK != 0);
            real()
        }
        _ => real(),
    };
    answer(outcome) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ioctl(descriptor: c_int, request: libc::Ioctl, argument: *mut c_int) -> c_int {
    if request == libc::FIONBIO
        && let Some(object) = find(descriptor)
    {
        // SAFETY: this request has a number.
        object.is_nonblocking.set(unsafe { *argument } != 0);
    }
    let arguments = [resolve(descriptor) as usize, request as usize, argument as usize];
    // SAFETY: the caller's argument fits its request.
    answer(unsafe { real::call(libc::SYS_ioctl, arguments) }) as c_int
}

#[unsafe(no_mangle)]
extern "C" fn isatty(_: c_int) -> c_int {
    0
}

pub fn receive(descriptor: c_int, buffers: &mut [IoSliceMut<'_>], flags: c_int) -> Outcome {
    let object = find(descriptor);
    match object.as_deref().map(|object| (object, &object.kind)) {
        Some((object, Kind::Socket(socket))) => socket.receive(object, descriptor, buffers, flags),
        Some((object, Kind::Counter(count))) => {
            let count = object
                .complete(|| None, || Some(count.take()).filter(|count| *count > 0).ok_or(libc::EAGAIN))?;
            buffers[0][..8].copy_from_slice(&count.to_ne_bytes());
            Ok(8)
        }
        // SAFETY: an `IoSliceMut` is an `iovec`.
        _ => unsafe {
            real::call(
                libc::SYS_readv,
                [resolve(descriptor) as usize, buffers.as_mut_ptr() as usize, buffers.len()],
            )
        },
    }
}

pub fn transmit(descriptor: c_int, pieces: &[IoSlice<'_>]) -> Outcome {
    let object = find(descriptor);
    match object.as_deref().map(|object| (object, &object.kind)) {
        Some((object, Kind::Socket(socket))) => socket.send(object, descriptor, pieces),
        Some((object, Kind::Counter(count))) => {
            count.update(|count| count + u64::from_ne_bytes(pieces[0][..8].try_into().unwrap()));
            object.notify();
            Ok(8)
        }
        _ => {
            let arguments = [resolve(descriptor) as usize, pieces.as_ptr() as usize, pieces.len()];
            // SAFETY: an `IoSlice` is an `iovec`.
            let write = || unsafe { real::call(libc::SYS_writev, arguments) };
            // The programs' logs survive every fault, for the report.
            if descriptor > 2 { disks::append(descriptor, write) } else { write() }
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn recv(descriptor: c_int, buffer: *mut c_void, length: usize, flags: c_int) -> isize {
    // SAFETY: the caller passes room for `length` bytes.
    let buffer = unsafe { std::slice::from_raw_parts_mut(buffer.cast(), length) };
    answer(receive(descriptor, &mut [IoSliceMut::new(buffer)], flags))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn read(descriptor: c_int, buffer: *mut c_void, length: usize) -> isize {
    // SAFETY: the conditions are the same.
    unsafe { recv(descriptor, buffer, length, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn readv(descriptor: c_int, buffers: *mut IoSliceMut<'_>, count: c_int) -> isize {
    // SAFETY: the caller passes so many buffers.
    answer(receive(descriptor, unsafe { std::slice::from_raw_parts_mut(buffers, count as usize) }, 0))
}

/// # Safety
/// There are `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn write(descriptor: c_int, data: *const c_void, length: usize) -> isize {
    // SAFETY: the caller passes `length` bytes.
    answer(transmit(descriptor, &[IoSlice::new(unsafe { std::slice::from_raw_parts(data.cast(), length) })]))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn writev(descriptor: c_int, pieces: *const IoSlice<'_>, count: c_int) -> isize {
    // SAFETY: the caller passes so many pieces.
    answer(transmit(descriptor, unsafe { std::slice::from_raw_parts(pieces, count as usize) }))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn send(descriptor: c_int, data: *const c_void, length: usize, _: c_int) -> isize {
    // SAFETY: the conditions are the same.
    unsafe { write(descriptor, data, length) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sendmsg(descriptor: c_int, message: &libc::msghdr, _: c_int) -> isize {
    // SAFETY: the message has so many pieces.
    unsafe { writev(descriptor, message.msg_iov.cast(), message.msg_iovlen as c_int) }
}
