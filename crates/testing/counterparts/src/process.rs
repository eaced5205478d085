//! The processes of a benchmark: starting and stopping them, CPU affinity, and resource usage.

use std::io;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

pub const TARGET_CPU: usize = 0;
pub const LOAD_CPU: usize = 1;

/// A child on the targets' CPU that is killed when it goes out of scope.
pub struct Server {
    child: Child,
}

impl Server {
    /// Starts `program` with its output in `log`, and waits until it listens on `port` of 127.0.0.1.
    pub fn start(
        program: &str,
        arguments: &[&str],
        environment: &[(&str, &str)],
        log: &Path,
        port: u16,
    ) -> Result<Self, Box<dyn std::error::Error>> {
        let output = std::fs::File::create(log)?;
        // The child is also killed if the benchmark is.
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "taskset", "-c", &TARGET_CPU.to_string(), program])
            .args(arguments)
            .envs(environment.iter().copied())
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()?;
        let mut server = Self { child };
        let deadline = Instant::now() + Duration::from_secs(30);
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            if server.child.try_wait()?.is_some() || Instant::now() > deadline {
                let said = std::fs::read_to_string(log)?;
                return Err(format!("{program} does not serve port {port}:\n{said}").into());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(server)
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // tgtd ignores SIGTERM while it has targets, and its data is discarded anyway.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A process's resource usage so far, over all threads.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub cpu_ns: u64,
    /// The part of `cpu_ns` outside the kernel, which samples it.
    pub user_ns: u64,
    /// The part of `cpu_ns` that gemeld's ordering thread used.
    pub ordering_ns: u64,
    pub disk_read_bytes: u64,
    pub disk_write_bytes: u64,
}

impl Usage {
    pub fn of(processes: &[u32]) -> io::Result<Self> {
        let mut sum = Self::default();
        for process in processes {
            let usage = Self::of_one(*process)?;
            sum.cpu_ns += usage.cpu_ns;
            sum.user_ns += usage.user_ns;
            sum.ordering_ns += usage.ordering_ns;
            sum.disk_read_bytes += usage.disk_read_bytes;
            sum.disk_write_bytes += usage.disk_write_bytes;
        }
        Ok(sum)
    }

    fn of_one(process: u32) -> io::Result<Self> {
        let mut usage = Self {
            cpu_ns: cpu_ns(process)?,
            user_ns: user_ns(process)?,
            ordering_ns: thread_cpu_ns(process, "data")?,
            ..Self::default()
        };
        for line in std::fs::read_to_string(format!("/proc/{process}/io"))?.lines() {
            match line.split_once(": ") {
                Some(("read_bytes", value)) => usage.disk_read_bytes = value.parse().unwrap_or(0),
                Some(("write_bytes", value)) => usage.disk_write_bytes = value.parse().unwrap_or(0),
                _ => {}
            }
        }
        Ok(usage)
    }

    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            cpu_ns: self.cpu_ns.saturating_sub(earlier.cpu_ns),
            user_ns: self.user_ns.saturating_sub(earlier.user_ns),
            ordering_ns: self.ordering_ns.saturating_sub(earlier.ordering_ns),
            disk_read_bytes: self.disk_read_bytes.saturating_sub(earlier.disk_read_bytes),
            disk_write_bytes: self.disk_write_bytes.saturating_sub(earlier.disk_write_bytes),
        }
    }
}

fn user_ns(process: u32) -> io::Result<u64> {
    let facts = std::fs::read_to_string(format!("/proc/{process}/stat"))?;
    let ticks =
        facts.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(11)?.parse::<u64>().ok());
    Ok(ticks.ok_or(io::ErrorKind::InvalidData)? * (1_000_000_000 / rustix::param::clock_ticks_per_second()))
}

/// The CPU time of a process. Unlike a sum over its threads, it includes io_uring's workers that have exited.
fn cpu_ns(process: u32) -> io::Result<u64> {
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: the call writes one clock ID, for which there is room.
    let error = unsafe { libc::clock_getcpuclockid(process.cast_signed(), &mut clock) };
    if error != 0 {
        return Err(io::Error::from_raw_os_error(error));
    }
    // SAFETY: the call writes one timespec, for which there is room.
    if unsafe { libc::clock_gettime(clock, &mut time) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64)
}

/// The CPU time of a process's threads of this name.
fn thread_cpu_ns(process: u32, name: &str) -> io::Result<u64> {
    // Threads may exit meanwhile.
    let time = |thread: io::Result<std::fs::DirEntry>| {
        let folder = thread.ok()?.path();
        let read = |file| std::fs::read_to_string(folder.join(file)).ok();
        read("comm").filter(|found| found.trim_end() == name)?;
        read("schedstat")?.split(' ').next()?.parse::<u64>().ok()
    };
    Ok(std::fs::read_dir(format!("/proc/{process}/task"))?.filter_map(time).sum())
}

/// Waits until the processes have almost no disk traffic. Returns false if they still have some after half a minute.
pub fn wait_for_idle_disks(processes: &[u32]) -> io::Result<bool> {
    let (deadline, mut before) = (Instant::now() + Duration::from_secs(30), Usage::of(processes)?);
    while Instant::now() < deadline {
        check_interrupt()?;
        std::thread::sleep(Duration::from_millis(250));
        let now = Usage::of(processes)?;
        let moved = now.since(&before);
        if moved.disk_read_bytes + moved.disk_write_bytes < 256 << 10 {
            return Ok(true);
        }
        before = now;
    }
    Ok(false)
}

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Makes SIGINT and SIGTERM fail [`check_interrupt`] instead of ending the process, so that its files are removed.
pub fn catch_interrupts() {
    extern "C" fn handle(_: libc::c_int) {
        IS_INTERRUPTED.store(true, Ordering::Relaxed);
    }
    for signal in [libc::SIGINT, libc::SIGTERM] {
        // SAFETY: the handler only stores to an atomic, which is async-signal-safe.
        unsafe { libc::signal(signal, handle as *const () as libc::sighandler_t) };
    }
}

pub fn check_interrupt() -> io::Result<()> {
    if IS_INTERRUPTED.load(Ordering::Relaxed) { Err(io::Error::other("interrupted")) } else { Ok(()) }
}

/// While it exists, the calling thread and the processes that it starts may use all CPUs.
pub struct Unpinned(());

impl Unpinned {
    pub fn begin() -> io::Result<Self> {
        set_affinity(0..libc::CPU_SETSIZE as usize).map(Self)
    }
}

impl Drop for Unpinned {
    fn drop(&mut self) {
        // The same call succeeded when the benchmark started.
        let _ = pin_to(LOAD_CPU);
    }
}

/// Keeps the calling thread on one CPU.
pub fn pin_to(cpu: usize) -> io::Result<()> {
    set_affinity(cpu..cpu + 1)
}

/// Runs `start`. The threads and processes that it starts run only while their CPU is otherwise idle.
pub fn at_idle_priority<T>(start: impl FnOnce() -> T) -> io::Result<T> {
    let set_policy = |policy| {
        // SAFETY: the parameters live through the call.
        match unsafe { libc::sched_setscheduler(0, policy, &libc::sched_param { sched_priority: 0 }) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    };
    set_policy(libc::SCHED_IDLE)?;
    let started = start();
    set_policy(libc::SCHED_OTHER).map(|()| started)
}

fn set_affinity(cpus: std::ops::Range<usize>) -> io::Result<()> {
    // SAFETY: a zeroed cpu_set_t is an empty set.
    let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    for cpu in cpus {
        // SAFETY: CPU_SET writes inside the set that it is given, for CPU numbers below CPU_SETSIZE.
        unsafe { libc::CPU_SET(cpu, &mut set) };
    }
    // SAFETY: the pointer and the size are those of one set that lives through the call.
    match unsafe { libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &set) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// A TCP port that is free now.
pub fn free_port() -> io::Result<u16> {
    Ok(std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

/// Writes every byte of a new file of `size` bytes, in whole MiB, so that its extents are allocated and no longer "unwritten".
pub fn prewrite(path: &Path, size: u64) -> io::Result<()> {
    use std::io::Write;
    let mut file = std::fs::File::create(path)?;
    let chunk = vec![0xa5u8; 1 << 20];
    for _ in 0..size / chunk.len() as u64 {
        file.write_all(&chunk)?;
    }
    file.sync_all()?;
    drop_cache(path)
}

/// Removes a synced file from the page cache, whose pages each direct write would otherwise have to invalidate.
pub fn drop_cache(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::fadvise(std::fs::File::open(path)?, 0, None, rustix::fs::Advice::DontNeed)?)
}
