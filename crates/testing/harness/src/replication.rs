//! Two single nodes that replicate to each other, and data for them.

use rand::{Rng, SeedableRng};

use crate::ports::free_port;
use crate::service::Service;

/// A node whose replication port is on the loopback address.
pub fn third_site() -> Service {
    let (mut third, port) = (Service::new(4), free_port());
    third.extra = format!("[replication]\nlisten = [\"127.0.0.1:{port}\"]\n");
    third.configure();
    third.format();
    third.start();
    assert!(
        std::net::TcpStream::connect(("127.0.0.1", port)).is_err(),
        "the port is closed until it is needed"
    );
    third
}

/// A source, and a destination that it knows as `dr`. There it is called `test`.
pub fn paired(token_options: &[&str]) -> (Service, Service) {
    let (source, third) = (Service::serving(), third_site());
    let token = third.json(&[&["remote", "token", "--address", "localhost"], token_options].concat());
    let token = token[0]["token"].as_str().unwrap();
    assert!(third.refuse(&["remote", "add", "self", token]).1.contains("this cluster issued the token"));
    source.succeed(&["remote", "add", "dr", token]);
    assert!(source.refuse(&["remote", "add", "dr", token]).1.contains("has been used"));
    (source, third)
}

pub fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut data = vec![0; bytes];
    rand_chacha::ChaCha8Rng::seed_from_u64(seed).fill_bytes(&mut data);
    data
}
