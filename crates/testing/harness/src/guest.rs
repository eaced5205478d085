//! One session of a host with a volume of a demo pair.

use bytes::Bytes;
use gemel_iscsi::initiator::{Command, LoginSettings, Outcome};

use super::initiator::{Session, read_command, write_command};
use super::pair::Pair;
use super::service::wait_until;

pub const CONFLICT: u8 = 0x18;
const BUSY: u8 = 0x08;

pub struct Guest(Session);

impl Guest {
    /// Logs in at `node`, as soon as that node knows of the access entry.
    pub fn open(pair: &Pair, initiator: &str, volume: &str, node: &str) -> Self {
        let mut target = None;
        wait_until("the volume exists", || {
            let shown = serde_json::from_slice::<serde_json::Value>(
                &pair.gemel(node, &["volume", "show", volume]).stdout,
            );
            target = shown.ok().and_then(|volume| volume["target"].as_str().map(str::to_owned));
            target.is_some()
        });
        let settings = LoginSettings::normal(initiator, &target.unwrap());
        let mut session = None;
        wait_until("the host is logged in", || {
            session = Session::open(pair.portal_of(node), settings.clone()).ok();
            session.is_some()
        });
        Self(session.unwrap())
    }

    /// Repeats a command after unit attentions, and while the unit is not ready.
    pub fn execute(&mut self, command: &Command) -> Outcome {
        let mut last = None;
        wait_until("the unit is ready", || {
            let outcome = last.insert(self.0.execute(command.clone()).unwrap());
            outcome.status != BUSY && !matches!(outcome.sense_codes(), Some((2 | 6, ..)))
        });
        last.unwrap()
    }

    /// Fills a 4 KiB block with one byte.
    pub fn write(&mut self, block: u64, byte: u8) -> Outcome {
        self.execute(&write_command(0, block * 8, 8, Bytes::from(vec![byte; 4096])))
    }

    /// The byte that fills a block.
    pub fn read(&mut self, block: u64) -> u8 {
        let outcome = self.execute(&read_command(0, block * 8, 8, 4096));
        assert!(outcome.is_good() && outcome.data == [outcome.data[0]; 4096], "{:?}", outcome.sense_codes());
        outcome.data[0]
    }

    /// Registers `key`, and takes a write-exclusive persistent reservation.
    pub fn reserve(&mut self, key: u64) {
        for (action, kind, keys) in [(0, 0, [0, key]), (1, 1, [key, 0])] {
            let list = [keys[0].to_be_bytes(), keys[1].to_be_bytes(), [0; 8]].concat();
            let command =
                Command::new(&[0x5f, action, kind, 0, 0, 0, 0, 0, 24, 0]).with_data_out(list.into());
            assert!(self.execute(&command).is_good());
        }
    }

    /// The device identification page, in hexadecimal.
    pub fn identification(&mut self) -> String {
        let page = self.execute(&Command::new(&[0x12, 1, 0x83, 2, 0, 0]).with_data_in(512)).data;
        page.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}
