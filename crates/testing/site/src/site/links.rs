//! Links that can be cut, as proxies on loopback. A cut link is silent; what was under way arrives when it returns.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

/// The connections from one member to one port of another.
pub struct Link {
    pub ends: [&'static str; 2],
    address: SocketAddr,
    is_cut: Arc<AtomicBool>,
}

impl Link {
    pub fn new(ends: [&'static str; 2], address: SocketAddr, destination: SocketAddr) -> Self {
        let (listener, is_cut) = (TcpListener::bind(address).unwrap(), Arc::new(AtomicBool::new(false)));
        let link = Arc::downgrade(&is_cut);
        thread::spawn(move || {
            for near in listener.incoming().flatten().take_while(|_| link.strong_count() > 0) {
                let Ok(far) = TcpStream::connect(destination) else { continue };
                for (from, to) in [(near.try_clone().unwrap(), far.try_clone().unwrap()), (far, near)] {
                    let link = link.clone();
                    thread::spawn(move || {
                        carry(from, to, || link.upgrade().is_some_and(|is_up| is_up.load(Ordering::Relaxed)))
                    });
                }
            }
        });
        Self { ends, address, is_cut }
    }

    pub fn is_cut(&self) -> bool {
        self.is_cut.load(Ordering::Relaxed)
    }

    pub fn set_cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::Relaxed);
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        // The listener's thread ends at its next connection.
        self.is_cut = Arc::default();
        let _ = TcpStream::connect(self.address);
    }
}

fn carry(mut from: TcpStream, mut to: TcpStream, is_cut: impl Fn() -> bool) {
    let _ = to.set_nodelay(true);
    let mut buffer = vec![0; 64 << 10];
    loop {
        let count = from.read(&mut buffer).unwrap_or(0);
        while is_cut() {
            thread::sleep(Duration::from_millis(100));
        }
        if count == 0 || to.write_all(&buffer[..count]).is_err() {
            let _ = to.shutdown(Shutdown::Both);
            return;
        }
    }
}
