//! Processes: starting them, their signals and their end. A killed one gets no further turn, and its descriptors are closed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_char, c_void};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::rc::Rc;

use libc::{c_int, pid_t};

use super::memory::{self, Statics};
use super::threads::{self, Thread};
use super::{Outcome, Program, Waiters, answer, clock, descriptors, kernel, real};

pub struct Processes {
    programs: &'static [Program],
    /// By ID, until they are waited for.
    all: RefCell<BTreeMap<pid_t, Rc<Process>>>,
    next_id: Cell<pid_t>,
}

pub struct Process {
    pub id: pid_t,
    parent: pid_t,
    image: RefCell<Image>,
    /// The variable `HOSTNAME`.
    pub machine: String,
    /// The descriptors that it knows as 0, 1 and 2.
    pub standard: Cell<[c_int; 3]>,
    pub threads: RefCell<Vec<Rc<Thread>>>,
    pub is_stopped: Cell<bool>,
    /// As `waitpid` reports it.
    pub status: Cell<Option<c_int>>,
    statics: RefCell<Statics>,
    environment: Cell<Words>,
    handlers: RefCell<BTreeMap<c_int, libc::sigaction>>,
    parents: Waiters,
}

/// What a process is started with.
#[derive(Clone, Default)]
pub struct Image {
    pub path: PathBuf,
    pub arguments: Vec<CString>,
    pub environment: Vec<CString>,
}

/// Strings, up to a null pointer.
type Words = *const *const c_char;

/// What `posix_spawn_file_actions_t` holds here: the descriptors that become 0, 1 and 2.
type Redirections = [c_int; 3];

impl Processes {
    pub fn new(programs: &'static [Program]) -> Self {
        Self { programs, all: RefCell::default(), next_id: Cell::new(FIRST_ID) }
    }

    fn find(&self, image: &Image) -> Outcome<fn() -> ExitCode> {
        let program = self.programs.iter().find(|(name, _)| image.path.ends_with(name));
        program.map(|(_, main)| *main).ok_or(libc::ENOENT)
    }

    fn get(&self, id: pid_t) -> Option<Rc<Process>> {
        self.all.borrow().get(&id).cloned()
    }
}

pub fn start_first(main: fn() -> ExitCode, image: Image) -> Rc<Process> {
    let process = Process::new(0, String::new());
    process.run(main, image);
    process
}

/// The contents of `/proc/ID/cmdline`.
pub fn command_line(id: pid_t) -> Option<Vec<u8>> {
    let process = kernel().processes.get(id).filter(|process| process.status.get().is_none())?;
    Some(process.image.borrow().arguments.iter().flat_map(|word| word.to_bytes_with_nul()).copied().collect())
}

impl Image {
    /// # Safety
    /// The path and both lists are valid.
    unsafe fn new(path: *const c_char, arguments: Words, environment: Words) -> Self {
        // SAFETY: by this function's condition.
        unsafe {
            let path = CStr::from_ptr(path).to_str().unwrap().into();
            Self { path, arguments: copy_words(arguments), environment: copy_words(environment) }
        }
    }
}

impl Process {
    fn new(parent: pid_t, machine: String) -> Rc<Self> {
        let processes = &kernel().processes;
        let process = Rc::new(Self {
            id: processes.next_id.replace(processes.next_id.get() + 1),
            parent,
            image: RefCell::default(),
            machine,
            standard: Cell::new([0, 1, 2]),
            threads: RefCell::default(),
            is_stopped: Cell::new(false),
            status: Cell::new(None),
            statics: RefCell::new(Statics::new()),
            environment: Cell::new(std::ptr::null()),
            handlers: RefCell::default(),
            parents: Waiters::default(),
        });
        processes.all.borrow_mut().insert(process.id, process.clone());
        process
    }

    pub fn is_first(&self) -> bool {
        self.id == FIRST_ID
    }

    /// Prepares a turn of one of its threads.
    pub fn load(&self) {
        self.statics.borrow().load();
        // SAFETY: no thread is running.
        unsafe { memory::environ = self.environment.get() };
    }

    fn run(self: &Rc<Self>, main: fn() -> ExitCode, image: Image) {
        self.image.replace(image.clone());
        let leak = |words: Vec<CString>| {
            let pointers = words.into_iter().map(|word| word.into_raw().cast_const());
            &*Vec::from_iter(pointers.chain([std::ptr::null()])).leak()
        };
        let (arguments, environment) = (leak(image.arguments), leak(image.environment).as_ptr());
        self.environment.set(environment);
        Thread::spawn(self, move || {
            // SAFETY: both lists were made so.
            unsafe { memory::initialize(arguments, environment) };
            clock::delay(START_NS);
            let code = std::panic::catch_unwind(main).unwrap_or(ExitCode::from(101));
            let _ = std::io::stdout().flush();
            let number = (0..=u8::MAX).find(|number| ExitCode::from(*number) == code).unwrap();
            end_own(c_int::from(number) << 8);
        });
    }

    /// Returns only if it is not the calling process.
    fn end(&self, status: c_int) {
        self.status.set(Some(status));
        self.threads.take().iter().for_each(Thread::kill);
        descriptors::close_all(self.id, &[]);
        self.parents.wake();
        let parent = kernel().processes.get(self.parent).filter(|parent| parent.status.get().is_none());
        parent.inspect(|parent| parent.signal(libc::SIGCHLD));
        if kernel().current().process.id == self.id {
            threads::wait(None);
        }
    }

    fn signal(self: &Rc<Self>, signal: c_int) {
        let handler = self.handlers.borrow().get(&signal).map_or(libc::SIG_DFL, |action| action.sa_sigaction);
        match (signal, handler) {
            (0, _) | (_, libc::SIG_IGN) | (libc::SIGCHLD, libc::SIG_DFL) => {}
            (libc::SIGSTOP, _) => self.is_stopped.set(true),
            (libc::SIGCONT, _) => {
                self.is_stopped.set(false);
                self.threads.borrow().iter().for_each(Thread::wake);
            }
            (_, libc::SIG_DFL) => self.end(signal),
            (_, handler) => {
                type Handler = extern "C" fn(c_int, &mut libc::siginfo_t, *mut c_void);
                // SAFETY: a handler takes these arguments, or the first alone. Zeros are a valid `siginfo_t`.
                let (handler, mut facts) =
                    unsafe { (std::mem::transmute::<usize, Handler>(handler), std::mem::zeroed()) };
                Thread::spawn(self, move || handler(signal, &mut facts, std::ptr::null_mut()));
            }
        }
    }
}

/// The strings of a list that ends with a null pointer.
///
/// # Safety
/// The list is valid.
pub unsafe fn copy_words(words: Words) -> Vec<CString> {
    // SAFETY: by this function's condition.
    let word =
        |index| unsafe { words.add(index).read().as_ref().map(|word| CStr::from_ptr(word).to_owned()) };
    (0..).map_while(word).collect()
}

#[unsafe(no_mangle)]
extern "C" fn posix_spawn_file_actions_init(redirections: &mut Redirections) -> c_int {
    *redirections = [0, 1, 2];
    0
}

#[unsafe(no_mangle)]
extern "C" fn posix_spawn_file_actions_adddup2(
    redirections: &mut Redirections,
    from: c_int,
    to: c_int,
) -> c_int {
    redirections[to as usize] = from;
    0
}

/// All processes have one working directory.
#[unsafe(no_mangle)]
unsafe extern "C" fn posix_spawn_file_actions_addchdir(_: &mut Redirections, path: *const c_char) -> c_int {
    // SAFETY: the caller passes a path.
    unsafe { real::call(libc::SYS_chdir, [path as usize]) }.err().unwrap_or(0)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn posix_spawn_file_actions_addchdir_np(
    actions: &mut Redirections,
    path: *const c_char,
) -> c_int {
    // SAFETY: the conditions are the same.
    unsafe { posix_spawn_file_actions_addchdir(actions, path) }
}

#[unsafe(no_mangle)]
extern "C" fn posix_spawn_file_actions_destroy(_: &mut Redirections) -> c_int {
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn posix_spawnp(
    id: &mut pid_t,
    path: *const c_char,
    redirections: &Redirections,
    _: *const libc::posix_spawnattr_t,
    arguments: Words,
    environment: Words,
) -> c_int {
    // SAFETY: the caller passes a path and two lists.
    let image = unsafe { Image::new(path, arguments, environment) };
    let main = match kernel().processes.find(&image) {
        Ok(main) => main,
        Err(error) => return error,
    };
    let machine =
        image.environment.iter().find_map(|variable| variable.to_str().ok()?.strip_prefix("HOSTNAME="));
    let process = Process::new(getpid(), machine.unwrap_or_default().to_owned());
    process
        .standard
        .set(redirections.map(|inherited| descriptors::duplicate(inherited, process.id).unwrap()));
    process.run(main, image);
    *id = process.id;
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn execvp(path: *const c_char, arguments: Words) -> c_int {
    // SAFETY: the caller passes a path and a list, and has set the environment.
    let image = unsafe { Image::new(path, arguments, memory::environ) };
    let outcome = kernel().processes.find(&image).map(|main| {
        let process = kernel().current().process.clone();
        process.threads.take().iter().for_each(Thread::kill);
        descriptors::close_all(process.id, &process.standard.get());
        process.handlers.take();
        process.statics.replace(Statics::new());
        process.run(main, image);
        threads::wait(None);
        unreachable!("a killed thread gets no turn")
    });
    answer(outcome) as c_int
}

#[unsafe(no_mangle)]
extern "C" fn fork() -> pid_t {
    answer(Err(libc::ENOENT)) as pid_t
}

#[unsafe(no_mangle)]
extern "C" fn waitpid(id: pid_t, status: &mut c_int, options: c_int) -> pid_t {
    let processes = &kernel().processes;
    let Some(child) = processes.get(id) else { return answer(Err(libc::ECHILD)) as pid_t };
    let deadline_ns = (options & libc::WNOHANG != 0).then_some(0);
    let Some(ended) = child.parents.wait_for(deadline_ns, || child.status.get()) else { return 0 };
    processes.all.borrow_mut().remove(&id);
    *status = ended;
    id
}

#[unsafe(no_mangle)]
extern "C" fn kill(id: pid_t, signal: c_int) -> c_int {
    let Some(process) = kernel().processes.get(id) else { return answer(Err(libc::ESRCH)) as c_int };
    if process.status.get().is_none() {
        process.signal(signal);
    }
    0
}

#[unsafe(no_mangle)]
extern "C" fn sigaction(
    signal: c_int,
    new: Option<&libc::sigaction>,
    old: Option<&mut libc::sigaction>,
) -> c_int {
    let thread = kernel().current();
    let mut handlers = thread.process.handlers.borrow_mut();
    if let Some(old) = old {
        // SAFETY: zeros are the default action.
        *old = handlers.get(&signal).copied().unwrap_or(unsafe { std::mem::zeroed() });
    }
    handlers.extend(new.map(|new| (signal, *new)));
    0
}

#[unsafe(no_mangle)]
extern "C" fn getpid() -> pid_t {
    kernel().current().process.id
}

#[unsafe(no_mangle)]
unsafe extern "C" fn readlink(path: *const c_char, room: *mut u8, length: usize) -> isize {
    // SAFETY: the caller passes a path, and room for `length` bytes.
    unsafe {
        if CStr::from_ptr(path) != c"/proc/self/exe" {
            return answer(real::call(libc::SYS_readlink, [path as usize, room as usize, length]));
        }
        let program = kernel().current().process.image.borrow().path.clone();
        let bytes = program.as_os_str().as_bytes();
        room.copy_from(bytes.as_ptr(), bytes.len().min(length));
        bytes.len().min(length).cast_signed()
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn exit(code: c_int) -> ! {
    end_own(code << 8)
}

#[unsafe(no_mangle)]
extern "C" fn abort() -> ! {
    end_own(libc::SIGABRT)
}

fn end_own(status: c_int) -> ! {
    kernel().current().process.end(status);
    unreachable!("a killed thread gets no turn")
}

/// Above the IDs of Linux, so that no real process can be meant.
const FIRST_ID: pid_t = 5_000_000;
const START_NS: std::ops::Range<u64> = 2_000_000..10_000_000;
