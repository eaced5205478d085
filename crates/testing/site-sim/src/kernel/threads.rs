//! Threads as coroutines, and the futexes under their locks and channels.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ffi::{c_char, c_void};
use std::rc::Rc;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use libc::{c_int, c_long};

use super::memory::Locals;
use super::processes::Process;
use super::{Outcome, Timer, Waiters, answer, clock, kernel, real};

#[derive(Default)]
pub struct Threads {
    count: Cell<u64>,
    /// By `pthread_t`.
    joinable: RefCell<BTreeMap<usize, Rc<Thread>>>,
    /// With their process and address, oldest first.
    at_futexes: RefCell<Vec<(Futex, Rc<Thread>)>>,
    /// A used stack has its pages already.
    spare_stacks: RefCell<Vec<DefaultStack>>,
}

type Futex = (c_int, usize);
type Destructor = (extern "C" fn(*mut c_void), *mut c_void);

pub struct Thread {
    pub number: u64,
    pub process: Rc<Process>,
    is_waiting: Cell<bool>,
    has_ended: Cell<bool>,
    coroutine: RefCell<Option<Coroutine<(), (), ()>>>,
    yielder: Cell<*const Yielder<(), ()>>,
    locals: Locals,
    /// Of its thread-local variables.
    destructors: RefCell<Vec<Destructor>>,
    joiners: Waiters,
}

impl Thread {
    pub fn spawn(process: &Rc<Process>, body: impl FnOnce() + 'static) -> Rc<Self> {
        let threads = &kernel().threads;
        let stack = threads.spare_stacks.borrow_mut().pop();
        let stack = stack.unwrap_or_else(|| DefaultStack::new(STACK_BYTES).unwrap());
        let coroutine = Coroutine::with_stack(stack, |yielder, ()| {
            let thread = kernel().current();
            thread.yielder.set(yielder);
            body();
            while let Some((destroy, variable)) = { thread.destructors.borrow_mut().pop() } {
                destroy(variable);
            }
        });
        let thread = Rc::new(Self {
            number: threads.count.replace(threads.count.get() + 1),
            process: process.clone(),
            is_waiting: Cell::new(true),
            has_ended: Cell::new(false),
            coroutine: RefCell::new(Some(coroutine)),
            yielder: Cell::new(std::ptr::null()),
            locals: Locals::new(),
            destructors: RefCell::default(),
            joiners: Waiters::default(),
        });
        process.threads.borrow_mut().push(thread.clone());
        thread.wake();
        thread
    }

    pub fn wake(self: &Rc<Self>) {
        if self.is_waiting.replace(false) {
            kernel().ready.borrow_mut().push(self.clone());
        }
    }

    /// It never runs again, and drops nothing.
    pub fn kill(self: &Rc<Self>) {
        self.has_ended.set(true);
        kernel().threads.at_futexes.borrow_mut().retain(|(_, thread)| !Rc::ptr_eq(thread, self));
        self.wake();
    }

    /// Runs it until it waits or ends.
    pub fn resume(self: &Rc<Self>) {
        let mut coroutine = self.coroutine.borrow_mut();
        if !self.has_ended.get() {
            if self.process.is_stopped.get() {
                return self.is_waiting.set(true);
            }
            self.process.load();
            let turn = self.locals.enter(|| coroutine.as_mut().unwrap().resume(()));
            if turn == CoroutineResult::Yield(()) && !self.has_ended.get() {
                return self.is_waiting.set(true);
            }
        }
        let mut coroutine = coroutine.take().unwrap();
        // SAFETY: only a killed thread has not returned. Nothing but its own process, which is dead, refers to its stack.
        unsafe { coroutine.force_reset() };
        kernel().threads.spare_stacks.borrow_mut().push(coroutine.into_stack());
        self.has_ended.set(true);
        self.process.threads.borrow_mut().retain(|thread| !Rc::ptr_eq(thread, self));
        self.joiners.wake();
    }
}

/// Ends the calling thread's turn. It may be woken before the deadline without a reason.
pub fn wait(deadline_ns: Option<u64>) {
    let (kernel, thread) = (kernel(), kernel().current());
    let timer = deadline_ns.map(|due_ns| kernel.set_timer(due_ns, Timer::Wake(thread.clone())));
    // SAFETY: the yielder is on the stack of this thread, which is running.
    unsafe { &*thread.yielder.get() }.suspend(());
    if let Some(timer) = timer {
        kernel.timers.borrow_mut().remove(&timer);
    }
}

#[unsafe(no_mangle)]
extern "C" fn pthread_create(
    id: &mut libc::pthread_t,
    _: *const libc::pthread_attr_t,
    start: extern "C" fn(*mut c_void) -> *mut c_void,
    argument: *mut c_void,
) -> c_int {
    let thread = Thread::spawn(&kernel().current().process, move || _ = start(argument));
    *id = thread.locals.pointer() as libc::pthread_t;
    kernel().threads.joinable.borrow_mut().insert(thread.locals.pointer(), thread);
    0
}

#[unsafe(no_mangle)]
extern "C" fn pthread_join(id: libc::pthread_t, _: *mut *mut c_void) -> c_int {
    let thread = kernel().threads.joinable.borrow_mut().remove(&(id as usize)).unwrap();
    thread.joiners.wait_for(None, || thread.has_ended.get().then_some(()));
    0
}

#[unsafe(no_mangle)]
extern "C" fn pthread_detach(id: libc::pthread_t) -> c_int {
    kernel().threads.joinable.borrow_mut().remove(&(id as usize));
    0
}

#[unsafe(no_mangle)]
extern "C" fn pthread_setname_np(_: libc::pthread_t, _: *const c_char) -> c_int {
    0
}

/// Computing takes no virtual time.
#[unsafe(no_mangle)]
extern "C" fn pthread_getcpuclockid(_: libc::pthread_t, _: *mut libc::clockid_t) -> c_int {
    libc::ENOENT
}

/// glibc has too few keys for all processes. The standard library uses one only to free a thread's handle.
#[unsafe(no_mangle)]
extern "C" fn pthread_key_create(key: &mut libc::pthread_key_t, _: *const c_void) -> c_int {
    *key = 1;
    0
}

#[unsafe(no_mangle)]
extern "C" fn pthread_setspecific(_: libc::pthread_key_t, _: *const c_void) -> c_int {
    0
}

#[unsafe(no_mangle)]
extern "C" fn __cxa_thread_atexit_impl(
    destroy: extern "C" fn(*mut c_void),
    variable: *mut c_void,
    _: *mut c_void,
) -> c_int {
    kernel().current().destructors.borrow_mut().push((destroy, variable));
    0
}

#[unsafe(no_mangle)]
extern "C" fn sched_yield() -> c_int {
    clock::give_way();
    0
}

/// Variadic integers are passed like named ones.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> c_long {
    // SAFETY: the caller's arguments are those of its system call.
    let outcome = unsafe {
        match number {
            libc::SYS_futex => futex(a as *const u32, b as c_int, c as u32, d as *const libc::timespec),
            libc::SYS_getrandom => Ok(clock::getrandom(a as *mut u8, b, 0).cast_unsigned()),
            libc::SYS_io_uring_setup | libc::SYS_pidfd_open => Err(libc::ENOSYS),
            _ => real::call(number, [a, b, c, d, e, f]),
        }
    };
    answer(outcome) as c_long
}

/// # Safety
/// A wait has a valid deadline, or a null pointer.
unsafe fn futex(word: *const u32, operation: c_int, value: u32, deadline: *const libc::timespec) -> Outcome {
    let (thread, waiting) = (kernel().current(), &kernel().threads.at_futexes);
    let futex = (thread.process.id, word.addr());
    match operation & !libc::FUTEX_PRIVATE_FLAG {
        libc::FUTEX_WAKE => {
            let mut waiting = waiting.borrow_mut();
            let woken = waiting.extract_if(.., |(awaited, _)| *awaited == futex).take(value as usize);
            Ok(woken.inspect(|(_, thread)| thread.wake()).count())
        }
        libc::FUTEX_WAIT_BITSET => {
            // SAFETY: by this function's condition, and a thread waits only for a word that exists.
            let (found, deadline_ns) = unsafe { (word.read(), deadline.as_ref().map(clock::nanoseconds)) };
            if found != value {
                return Err(libc::EAGAIN);
            }
            waiting.borrow_mut().push((futex, thread.clone()));
            wait(deadline_ns);
            let was_left =
                waiting.borrow_mut().extract_if(.., |(_, other)| Rc::ptr_eq(other, &thread)).count() > 0;
            if was_left && deadline_ns.is_some_and(clock::has_passed) { Err(libc::ETIMEDOUT) } else { Ok(0) }
        }
        other => panic!("futex operation {other} is not simulated"),
    }
}

const STACK_BYTES: usize = 8 << 20;
