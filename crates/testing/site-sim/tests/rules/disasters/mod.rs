//! Searches through the ways in which machines go to the third site and come back.

mod act_pairs;
mod platform_changes;
mod switch_steps;

use std::net::SocketAddr;
use std::ops::Index;
use std::process::Output;
use std::time::Duration;

use gemel_iscsi::initiator::LoginSettings;
use serde_json::Value;

use crate::recovery_by_label::{by_label, run};
use crate::support::cluster::holds_within;
use crate::support::initiator::Session;
use crate::support::service::Service;
use crate::{HOST, words};

struct Sites([Service; 2]);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Place {
    Campus,
    Third,
}

const PLACES: [Place; 2] = [Place::Campus, Place::Third];
const SWITCH: &str = "switch:platform=pve";

impl Place {
    fn other(self) -> Self {
        PLACES[1 - self as usize]
    }

    /// Its name for the other site.
    fn remote(self) -> &'static str {
        ["dr", "test"][self as usize]
    }
}

impl Index<Place> for Sites {
    type Output = Service;

    fn index(&self, place: Place) -> &Service {
        &self.0[place as usize]
    }
}

impl Sites {
    fn kill(&mut self, place: Place) {
        self.0[place as usize].end("-KILL");
    }

    fn restart(&mut self, place: Place) {
        self.kill(place);
        self.0[place as usize].start();
    }

    /// Frees their memory, which the simulator does not do for a killed process.
    fn stop(mut self) {
        self.0.iter_mut().filter(|node| node.is_running()).for_each(|node| _ = node.end("-TERM"));
    }

    fn attempt(&self, place: Place, line: &str) -> Output {
        self[place].gemel(&words(line))
    }

    fn names(&self, place: Place) -> Vec<String> {
        let disks = run(&self[place], "volume list --label platform=pve");
        disks.iter().map(|disk| text(disk, "name").to_owned()).collect()
    }

    /// Writes one block as a host does. Returns its session, or `None` if the volume takes no writes.
    fn write(&self, place: Place, name: &str, block: u64, byte: u8) -> Option<Session> {
        let node = &self[place];
        node.gemel(&["access", "allow", name, HOST]).status.success().then_some(())?;
        let target = run(node, &format!("volume show {name}")).remove(0);
        let settings = LoginSettings::normal(HOST, text(&target, "target"));
        let mut session = Session::open(SocketAddr::from(([127, 0, 0, 1], node.iscsi)), settings).ok()?;
        let mut write =
            || session.write(0, block * 8, vec![byte; 4096].into()).is_ok_and(|outcome| outcome.is_good());
        (0..4).any(|_| write()).then_some(session)
    }

    /// Writes to each disk of the platform, and returns the sessions.
    fn write_all(&self, place: Place, byte: u8) -> Vec<Session> {
        let write = |name: &String| {
            self.write(place, name, byte.into(), byte).unwrap_or_else(|| panic!("{name} takes no writes"))
        };
        self.names(place).iter().map(write).collect()
    }

    fn agree_to_switch(&self, place: Place, old: Place) {
        let way = if place == old { "to" } else { "from" };
        by_label(&self[place], &format!("switch --{way} {}", place.remote()));
    }

    fn switch_job(&self, place: Place) -> Value {
        serde_json::from_slice(&self.attempt(place, &format!("--json job show {SWITCH}")).stdout)
            .unwrap_or_default()
    }
}

fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object[key].as_str().unwrap_or_default()
}

/// For what takes longer than the harness allows a step.
#[track_caller]
fn wait_long(what: &str, condition: impl FnMut() -> bool) {
    assert!(holds_within(Duration::from_secs(300), condition), "timed out waiting until {what}");
}
