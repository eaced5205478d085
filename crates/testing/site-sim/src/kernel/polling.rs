//! `poll`, and epoll with edge-triggered events, which is all that tokio uses.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use libc::c_int;

use super::descriptors::{self, Kind, Object};
use super::{Outcome, answer, clock, real, threads};

#[derive(Default)]
pub struct Epoll {
    /// Those that may have an event.
    changed: RefCell<VecDeque<Rc<Watch>>>,
}

/// The epolls that watch an object.
#[derive(Default)]
pub struct Watchers(RefCell<Vec<Rc<Watch>>>);

struct Watch {
    epoll: Rc<Object>,
    object: Rc<Object>,
    descriptor: c_int,
    wanted: libc::epoll_event,
    is_changed: Cell<bool>,
}

impl Epoll {
    pub fn close(&self) {
        self.changed.take();
    }

    fn of(object: &Object) -> &Self {
        let Kind::Epoll(epoll) = &object.kind else { panic!("this is no epoll") };
        epoll
    }

    fn take_events(&self, room: &mut [libc::epoll_event]) -> usize {
        let (mut changed, mut count) = (self.changed.borrow_mut(), 0);
        while count < room.len()
            && let Some(watch) = changed.pop_front()
        {
            let events = watch.events();
            if watch.is_changed.replace(false) && events != 0 {
                room[count] = libc::epoll_event { events, ..watch.wanted };
                count += 1;
            }
        }
        count
    }
}

impl Watchers {
    pub fn notify(&self) {
        for watch in self.0.borrow().iter() {
            if watch.events() != 0 && !watch.is_changed.replace(true) {
                Epoll::of(&watch.epoll).changed.borrow_mut().push_back(watch.clone());
                watch.epoll.waiters.wake();
            }
        }
    }

    /// Takes a descriptor out of one epoll, or of all.
    pub fn remove(&self, descriptor: c_int, epoll: Option<&Rc<Object>>) {
        let is_meant = |watch: &mut Rc<Watch>| {
            watch.descriptor == descriptor && epoll.is_none_or(|epoll| Rc::ptr_eq(epoll, &watch.epoll))
        };
        self.0.borrow_mut().extract_if(.., is_meant).for_each(|watch| watch.is_changed.set(false));
    }
}

impl Watch {
    fn events(&self) -> u32 {
        self.object.events() as u32 & (self.wanted.events | ALWAYS as u32)
    }
}

#[unsafe(no_mangle)]
extern "C" fn epoll_create1(_: c_int) -> c_int {
    let object = Object::new(Kind::Epoll(Epoll::default()), 0);
    answer(real::placeholder().map(|number| descriptors::add(number, object))) as c_int
}

#[unsafe(no_mangle)]
extern "C" fn epoll_ctl(
    epoll: c_int,
    operation: c_int,
    descriptor: c_int,
    wanted: Option<&libc::epoll_event>,
) -> c_int {
    let change = || -> Outcome {
        let (epoll, object) =
            descriptors::find(epoll).zip(descriptors::find(descriptor)).ok_or(libc::EBADF)?;
        object.watchers.remove(descriptor, Some(&epoll));
        if let Some(&wanted) = wanted.filter(|_| operation != libc::EPOLL_CTL_DEL) {
            assert!(wanted.events as c_int & libc::EPOLLET != 0, "level-triggered events are not simulated");
            let watch =
                Watch { epoll, object: object.clone(), descriptor, wanted, is_changed: Cell::new(false) };
            object.watchers.0.borrow_mut().push(Rc::new(watch));
            object.watchers.notify();
        }
        Ok(0)
    };
    answer(change()) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(
    epoll: c_int,
    events: *mut libc::epoll_event,
    room: c_int,
    timeout_ms: c_int,
) -> c_int {
    // SAFETY: the caller passes this much room.
    let room = unsafe { std::slice::from_raw_parts_mut(events, room as usize) };
    let (epoll, deadline_ns) = (descriptors::find(epoll).unwrap(), clock::deadline_after(timeout_ms));
    if timeout_ms == 0 {
        clock::give_way();
    }
    let take = || Some(Epoll::of(&epoll).take_events(room)).filter(|count| *count > 0);
    epoll.waiters.wait_for(deadline_ns, take).unwrap_or(0) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn poll(entries: *mut libc::pollfd, count: libc::nfds_t, timeout_ms: c_int) -> c_int {
    // SAFETY: the caller passes so many entries.
    let entries = unsafe { std::slice::from_raw_parts_mut(entries, count as usize) };
    let objects = Vec::from_iter(entries.iter().map(|entry| descriptors::find(entry.fd)));
    let deadline_ns = clock::deadline_after(timeout_ms);
    if timeout_ms == 0 {
        clock::give_way();
    }
    loop {
        for (entry, object) in entries.iter_mut().zip(&objects) {
            entry.revents =
                object.as_ref().map_or(0, |object| object.events() as i16) & (entry.events | ALWAYS as i16);
        }
        let ready = entries.iter().filter(|entry| entry.revents != 0).count();
        if ready > 0 || deadline_ns.is_some_and(clock::has_passed) {
            return ready as c_int;
        }
        objects.iter().flatten().for_each(|object| object.waiters.join());
        threads::wait(deadline_ns);
    }
}

/// The events that are reported without being asked for.
const ALWAYS: c_int = libc::EPOLLHUP | libc::EPOLLERR;
