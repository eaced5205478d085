//! What makes one program into many: each process has a copy of its static variables, and each thread of its thread-local ones.
//!
//! The heap is shared. What a process has not freed at its end stays allocated, so a simulator runs only one walk.

use std::arch::asm;
use std::cell::{OnceCell, RefCell};
use std::ffi::{c_char, c_void};
use std::rc::Rc;

use libc::c_int;

use super::kernel;

#[derive(Default)]
pub struct Memory {
    /// The static variables before any program has run.
    initial: OnceCell<Box<[u8]>>,
    /// The copy that is in place, and out of date.
    loaded: RefCell<Option<Statics>>,
    locals: OnceCell<LocalsLayout>,
}

/// The static variables of a process.
#[derive(Clone)]
pub struct Statics(Rc<RefCell<Box<[u8]>>>);

/// The thread-local variables of a thread, followed by glibc's description of it (ELF TLS, variant II).
pub struct Locals {
    memory: Box<[Page]>,
}

#[derive(Clone, Copy)]
#[repr(align(4096))]
struct Page(#[expect(dead_code, reason = "only its address is used")] [u8; PAGE]);

struct LocalsLayout {
    /// The thread pointer of the real thread.
    real: usize,
    /// The variables of the program and its libraries, up to the thread pointer. Those of libc are the real thread's, so all
    /// threads share one cache of the allocator.
    initial: Vec<u8>,
}

unsafe extern "C" {
    static mut __data_start: u8;
    static mut _end: u8;
    static __init_array_start: Initializer;
    static __init_array_end: Initializer;
    pub static mut environ: *const *const c_char;
}

type Initializer = extern "C" fn(c_int, *const *const c_char, *const *const c_char);

impl Statics {
    pub fn new() -> Self {
        // SAFETY: nothing changes them during the copy.
        let initial = kernel().memory.initial.get_or_init(|| unsafe { Box::from(&*in_place()) });
        Self(Rc::new(RefCell::new(initial.clone())))
    }

    /// Puts this copy in place. Call it between turns.
    pub fn load(&self) {
        let mut loaded = kernel().memory.loaded.borrow_mut();
        if loaded.as_ref().is_some_and(|loaded| Rc::ptr_eq(&loaded.0, &self.0)) {
            return;
        }
        // SAFETY: no thread is running, and each will see its own process's copy again.
        let in_place = unsafe { &mut *in_place() };
        if let Some(last) = loaded.replace(self.clone()) {
            last.0.borrow_mut().copy_from_slice(in_place);
        }
        in_place.copy_from_slice(&self.0.borrow());
    }
}

fn in_place() -> *mut [u8] {
    let (start, end) = (&raw mut __data_start, &raw mut _end);
    std::ptr::slice_from_raw_parts_mut(start, end.addr() - start.addr())
}

/// Runs the program's constructors, as the loader does. One of them gives the standard library its arguments.
///
/// # Safety
/// Both lists end with a null pointer, and live as long as the process.
pub unsafe fn initialize(arguments: &[*const c_char], environment: *const *const c_char) {
    let (start, end) = (&raw const __init_array_start, &raw const __init_array_end);
    // SAFETY: the linker puts the constructors between these two symbols.
    let constructors =
        unsafe { std::slice::from_raw_parts(start, (end.addr() - start.addr()) / size_of::<Initializer>()) };
    for constructor in constructors {
        constructor(arguments.len() as c_int - 1, arguments.as_ptr(), environment);
    }
}

impl Locals {
    pub fn new() -> Self {
        let layout = kernel().memory.locals.get_or_init(LocalsLayout::of_real_thread);
        let pages = layout.initial.len().div_ceil(PAGE) + 1;
        let mut locals = Self { memory: vec![Page([0; PAGE]); pages].into() };
        let pointer = locals.memory.as_mut_ptr().wrapping_add(pages - 1).cast::<u8>();
        // SAFETY: there is room for the variables below the pointer, and a page from it on. The real thread's description
        // is longer than what is copied. Its first and third word point to itself.
        unsafe {
            pointer.sub(layout.initial.len()).copy_from(layout.initial.as_ptr(), layout.initial.len());
            pointer.copy_from(layout.real as *const u8, THREAD_HEADER_BYTES);
            [0, 2].into_iter().for_each(|word| pointer.cast::<*mut u8>().add(word).write(pointer));
        }
        locals
    }

    /// The thread pointer, which is also the `pthread_t`.
    pub fn pointer(&self) -> usize {
        self.memory.as_ptr().wrapping_add(self.memory.len() - 1) as usize
    }

    /// Makes these the variables of the real thread during `turn`.
    pub fn enter<T>(&self, turn: impl FnOnce() -> T) -> T {
        let real = kernel().memory.locals.get().expect("these were made from it").real;
        // SAFETY: both are valid thread pointers. The scheduler has no thread-local variables.
        let set = |pointer: usize| unsafe { asm!("wrfsbase {}", in(reg) pointer, options(nostack)) };
        set(self.pointer());
        let result = turn();
        set(real);
        result
    }
}

impl LocalsLayout {
    fn of_real_thread() -> Self {
        unsafe extern "C" fn lower(module: *mut libc::dl_phdr_info, _: usize, lowest: *mut c_void) -> c_int {
            // SAFETY: glibc passes a module, and the caller a number.
            let (variables, lowest) = unsafe { ((*module).dlpi_tls_data, &mut *lowest.cast::<usize>()) };
            if !variables.is_null() {
                *lowest = variables.addr().min(*lowest);
            }
            0
        }
        // SAFETY: the call has no preconditions.
        let real = unsafe { libc::pthread_self() } as usize;
        let mut lowest = real;
        // SAFETY: the variables of all modules that were loaded at the start lie directly below the thread pointer. The program
        // has not changed its own yet.
        let initial = unsafe {
            libc::dl_iterate_phdr(Some(lower), (&raw mut lowest).cast());
            std::slice::from_raw_parts(lowest as *const u8, real - lowest).to_vec()
        };
        Self { real, initial }
    }
}

const PAGE: usize = 4096;
/// The start of glibc's `struct pthread`, up to the thread's ID.
const THREAD_HEADER_BYTES: usize = 0x2d4;
