//! Network namespaces: one for each member and one for a host, with links between them that can be cut.
//!
//! ```text
//!   a ====== b     two links between the rooms
//!    \  h   /      a host with a link to each node
//!      \ w /       the witness, with a link to each node
//! ```
//!
//! A cut link behaves like a dead switch: frames are dropped, and neither end is notified. Each direction is cut
//! separately, by setting the neighbour entry to an unused MAC address.

use std::os::fd::AsRawFd;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// The namespaces. They are removed on drop.
pub struct Rooms {
    prefix: String,
}

/// Two ends, by name, and the number of the link between them.
const LINKS: [(&str, &str, u8); 6] =
    [("a", "b", 1), ("a", "b", 2), ("a", "w", 3), ("b", "w", 4), ("a", "h", 5), ("b", "h", 6)];
const ALL: [&str; 4] = ["a", "b", "w", "h"];

impl Rooms {
    /// Creates the namespaces, or returns why this machine does not allow it.
    pub fn build() -> Result<Self, String> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let rooms = Self { prefix: format!("gemel-{}-{number}", std::process::id()) };
        for member in ALL {
            ip(&["netns", "add", &rooms.name(member)])?;
            ip(&["-n", &rooms.name(member), "link", "set", "lo", "up"])?;
        }
        for (one, other, link) in LINKS {
            let (first, second) = (rooms.name(one), rooms.name(other));
            let device = device(link);
            let (first_mac, second_mac) = (mac(one, link), mac(other, link));
            ip(&[
                "link",
                "add",
                &device,
                "netns",
                &first,
                "address",
                &first_mac,
                "type",
                "veth",
                "peer",
                "name",
                &device,
                "netns",
                &second,
                "address",
                &second_mac,
            ])?;
            for (end, namespace) in [(one, &first), (other, &second)] {
                ip(&["-n", namespace, "addr", "add", &format!("{}/24", address(end, link)), "dev", &device])?;
                ip(&["-n", namespace, "link", "set", &device, "up"])?;
            }
            rooms.set(one, other, link, &second_mac)?;
            rooms.set(other, one, link, &first_mac)?;
        }
        Ok(rooms)
    }

    /// Creates the namespaces, or reports the test as skipped.
    pub fn build_or_skip() -> Option<Self> {
        Self::build()
            .map_err(|reason| gemel_test_support::skip(&format!("no network namespaces here: {reason}")))
            .ok()
    }

    /// Connects both nodes and the host by one more network, on interfaces called [`LAN`].
    pub fn build_lan(&self) -> Result<(), String> {
        let host = self.name("h");
        ip(&["-n", &host, "link", "add", LAN, "type", "bridge"])?;
        for node in ["a", "b"] {
            let (namespace, port) = (self.name(node), format!("{LAN}-{node}"));
            ip(&[
                "link", "add", LAN, "netns", &namespace, "type", "veth", "peer", "name", &port, "netns",
                &host,
            ])?;
            ip(&["-n", &host, "link", "set", &port, "master", LAN, "up"])?;
            ip(&["-n", &namespace, "link", "set", LAN, "up"])?;
        }
        ip(&["-n", &host, "addr", "add", "10.77.9.9/24", "dev", LAN])?;
        ip(&["-n", &host, "link", "set", LAN, "up"])
    }

    /// Name of a member's namespace.
    pub fn name(&self, member: &str) -> String {
        format!("{}-{member}", self.prefix)
    }

    /// Where hosts reach a node.
    pub fn portal(node: &str) -> &'static str {
        if node == "a" { "10.77.5.1" } else { "10.77.6.2" }
    }

    /// The addresses at which one member reaches another, one per link.
    pub fn addresses(from: &str, to: &str) -> Vec<String> {
        let links = LINKS
            .iter()
            .filter(|(one, other, _)| [*one, *other] == [from, to] || [*other, *one] == [from, to]);
        links.map(|(.., link)| address(to, *link)).collect()
    }

    /// Cuts all links between two members.
    pub fn cut(&self, one: &str, other: &str) {
        self.cut_from_to(one, other);
        self.cut_from_to(other, one);
    }

    /// Cuts only the direction from one member to another.
    pub fn cut_from_to(&self, from: &str, to: &str) {
        links(from, to).for_each(|link| self.set(from, to, link, UNUSED_MAC).expect("a link can be cut"));
    }

    /// Cuts one of the two links between the rooms.
    pub fn cut_link(&self, link: u8) {
        self.set("a", "b", link, UNUSED_MAC).expect("a link can be cut");
        self.set("b", "a", link, UNUSED_MAC).expect("a link can be cut");
    }

    /// Restores all links between two members.
    pub fn restore(&self, one: &str, other: &str) {
        for link in links(one, other) {
            self.set(one, other, link, &mac(other, link)).expect("a link can be restored");
            self.set(other, one, link, &mac(one, link)).expect("a link can be restored");
        }
    }

    /// Drops those packets that reach a member over a link and match an expression of nftables.
    pub fn drop_arriving(&self, member: &str, link: u8, expression: &str) -> Result<(), String> {
        let rule = format!("iifname {} {expression} drop", device(link));
        let table =
            format!("table inet faults {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}");
        ip(&["netns", "exec", &self.name(member), "nft", &table])
    }

    pub fn stop_dropping(&self, member: &str) {
        ip(&["netns", "exec", &self.name(member), "nft", "delete table inet faults"])
            .expect("there is a table");
    }

    /// How many of a member's connections over a link keep sending. Probes do not last, and idle connections rarely ping.
    pub fn connections(&self, member: &str, link: u8) -> usize {
        let has_just_sent = |line: &&str| {
            let idle_ms =
                line.split_whitespace().find_map(|word| word.strip_prefix("lastsnd:")?.parse().ok());
            idle_ms.unwrap_or(0) < 1000
        };
        let ends = |line: &str| line.split_whitespace().skip(2).take(2).collect::<String>();
        let list = || {
            let mut command = Command::new("ip");
            command.args(["netns", "exec", &self.name(member), "ss", "-HOtni", "state", "established"]);
            let output = command.args(["src", &address(member, link)]).output().expect("ip can be run");
            Vec::from_iter(String::from_utf8_lossy(&output.stdout).lines().filter(has_just_sent).map(ends))
        };
        let before = list();
        std::thread::sleep(std::time::Duration::from_millis(2500));
        list().iter().filter(|ends| before.contains(ends)).count()
    }

    /// A function that moves the calling thread into the host's namespace, for the sockets that it opens afterwards.
    pub fn host_namespace_switch(&self) -> impl Fn() + Clone + Send + 'static {
        self.namespace_switch("h")
    }

    /// The same for a member's namespace.
    pub fn namespace_switch(&self, member: &str) -> impl Fn() + Clone + Send + use<> {
        let path = format!("/run/netns/{}", self.name(member));
        move || {
            let namespace = std::fs::File::open(&path).expect("the namespace is there");
            // SAFETY: the descriptor is open, and the call changes the calling thread's namespace alone.
            let entered = unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) };
            assert_eq!(entered, 0, "{}", std::io::Error::last_os_error());
        }
    }

    /// Sets the MAC address to which one end sends frames for the other.
    fn set(&self, from: &str, to: &str, link: u8, mac: &str) -> Result<(), String> {
        let (namespace, device) = (self.name(from), device(link));
        let neighbour = address(to, link);
        ip(&[
            "-n",
            &namespace,
            "neigh",
            "replace",
            &neighbour,
            "lladdr",
            mac,
            "dev",
            &device,
            "nud",
            "permanent",
        ])
    }
}

impl Drop for Rooms {
    fn drop(&mut self) {
        ALL.iter().for_each(|member| drop(ip(&["netns", "del", &self.name(member)])));
    }
}

/// The interface of the network that [`Rooms::build_lan`] makes.
pub const LAN: &str = "lan";

const UNUSED_MAC: &str = "02:00:00:00:00:00";

fn links(one: &str, other: &str) -> impl Iterator<Item = u8> {
    let ends = [one.to_owned(), other.to_owned()];
    LINKS
        .iter()
        .filter(move |(a, b, _)| ends.iter().any(|end| end == a) && ends.iter().any(|end| end == b))
        .map(|(.., link)| *link)
}

fn device(link: u8) -> String {
    format!("link{link}")
}

fn member_number(member: &str) -> usize {
    1 + ALL.iter().position(|known| *known == member).expect("a member")
}

fn address(member: &str, link: u8) -> String {
    format!("10.77.{link}.{}", member_number(member))
}

fn mac(member: &str, link: u8) -> String {
    format!("02:00:00:00:{link:02x}:{:02x}", member_number(member))
}

pub(super) fn ip(arguments: &[&str]) -> Result<(), String> {
    let output = Command::new("ip").args(arguments).output().map_err(|error| format!("ip: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => {
            Err(format!("ip {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim()))
        }
    }
}
