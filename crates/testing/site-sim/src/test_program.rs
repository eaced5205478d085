//! Runs a test program as the first process, with the tools that the system tests' harness starts.

use std::ffi::{CString, c_char, c_void};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::OnceLock;
use std::time::Duration;
use std::{env, fs, thread};

use libc::c_int;

use crate::kernel::{self, Image, Program};
use crate::machines::PROGRAMS;

/// The `main` of a C program.
pub type Main = extern "C" fn(c_int, *const *const c_char) -> c_int;

/// The test program's own `main`, its arguments, and a folder for the programs' files.
static TESTS: OnceLock<(Main, Vec<CString>, &str)> = OnceLock::new();

/// Makes the tests of this program run on the simulated kernel.
#[macro_export]
macro_rules! simulate_tests {
    () => {
        #[unsafe(no_mangle)]
        unsafe extern "C" fn __libc_start_main(
            main: $crate::Main,
            count: std::ffi::c_int,
            arguments: *const *const std::ffi::c_char,
        ) -> std::ffi::c_int {
            // SAFETY: the program's entry point passes these.
            unsafe { $crate::start_tests(main, count, arguments, env!("CARGO_TARGET_TMPDIR")) }
        }
    };
}

/// Starts the program as libc does, but with the kernel in the place of its `main`.
///
/// # Safety
/// Call it from the program's entry point, with its arguments.
pub unsafe fn start_tests(
    main: Main,
    count: c_int,
    arguments: *const *const c_char,
    folder: &'static str,
) -> c_int {
    type Start =
        extern "C" fn(Main, c_int, *const *const c_char, usize, usize, usize, *const c_void) -> c_int;
    // SAFETY: the list is valid, and glibc's function has this type.
    let (words, start) = unsafe {
        let start = libc::dlsym(libc::RTLD_NEXT, c"__libc_start_main".as_ptr());
        (kernel::copy_words(arguments), std::mem::transmute::<*mut c_void, Start>(start))
    };
    TESTS.get_or_init(|| (main, words, folder));
    start(run_kernel, count, arguments, 0, 0, 0, arguments.cast())
}

extern "C" fn run_kernel(_: c_int, _: *const *const c_char) -> c_int {
    let variables = env::vars().map(|(key, value)| format!("{key}={value}"));
    let environment =
        variables.chain(["GEMEL_SIMULATED=1".to_owned()]).map(|text| CString::new(text).unwrap());
    let (_, arguments, folder) = TESTS.get().unwrap();
    let path = Path::new(folder).join("simulated-programs/tests");
    let image = Image { path, arguments: arguments.clone(), environment: environment.collect() };
    kernel::run(run_tests, image, [PROGRAMS, TOOLS].concat().leak())
}

fn run_tests() -> ExitCode {
    kernel::reseed(gemel_site::variable("SEED").unwrap_or(0));
    // Programs look for each other beside their own file.
    let own = env::current_exe().unwrap();
    fs::create_dir_all(own.parent().unwrap()).unwrap();
    PROGRAMS.iter().for_each(|(name, _)| fs::write(own.with_file_name(name), "").unwrap());
    // SAFETY: zeros are a valid `sigaction`.
    unsafe {
        // The standard library then leaves out its handler for stack overflows, which needs real threads.
        let ignore = libc::sigaction { sa_sigaction: libc::SIG_IGN, ..std::mem::zeroed() };
        for signal in [libc::SIGSEGV, libc::SIGBUS] {
            libc::sigaction(signal, &ignore, std::ptr::null_mut());
        }
    }
    let (main, arguments, _) = TESTS.get().unwrap();
    let pointers = Vec::from_iter(arguments.iter().map(|word| word.as_ptr()).chain([std::ptr::null()]));
    ExitCode::from(main(arguments.len() as c_int, pointers.as_ptr()) as u8)
}

const TOOLS: &[Program] = &[("cp", cp), ("kill", kill), ("setpriv", setpriv), ("timeout", timeout)];

/// `kill [-SIGNAL] PROCESS`
fn kill() -> ExitCode {
    let signal = match env::args().nth(1).unwrap().as_str() {
        "-KILL" | "-9" => libc::SIGKILL,
        "-INT" => libc::SIGINT,
        "-STOP" => libc::SIGSTOP,
        "-CONT" => libc::SIGCONT,
        word if word == "-TERM" || !word.starts_with('-') => libc::SIGTERM,
        other => panic!("the signal {other} is not simulated"),
    };
    // SAFETY: no memory is passed.
    let result = unsafe { libc::kill(env::args().next_back().unwrap().parse().unwrap(), signal) };
    if result == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// `setpriv --pdeathsig KILL PROGRAM…`. All processes end with the test anyway.
fn setpriv() -> ExitCode {
    panic!("{}", Command::new(env::args().nth(3).unwrap()).args(env::args().skip(4)).exec())
}

/// `timeout --signal KILL SECONDS PROGRAM…`
fn timeout() -> ExitCode {
    let limit = Duration::from_secs(env::args().nth(3).unwrap().parse().unwrap());
    let mut child = Command::new(env::args().nth(4).unwrap()).args(env::args().skip(5)).spawn().unwrap();
    let id = child.id().cast_signed();
    thread::spawn(move || {
        thread::sleep(limit);
        // SAFETY: no memory is passed.
        unsafe { libc::kill(id, libc::SIGKILL) };
    });
    ExitCode::from(child.wait().unwrap().code().unwrap_or(128 + libc::SIGKILL) as u8)
}

/// `cp -a FROM TO`, with any further options first.
fn cp() -> ExitCode {
    fn copy(from: &Path, to: &Path) {
        if !from.is_dir() {
            return fs::copy(from, to).map(drop).unwrap();
        }
        fs::create_dir(to).unwrap();
        fs::read_dir(from)
            .unwrap()
            .flatten()
            .for_each(|entry| copy(&entry.path(), &to.join(entry.file_name())));
    }
    let [.., from, to] = &Vec::from_iter(env::args())[..] else { panic!("cp needs two paths") };
    copy(from.as_ref(), to.as_ref());
    ExitCode::SUCCESS
}
