//! The conditions of a room's power, as its UPS reports it.

use crate::attention::Kind;
use crate::facts::Facts;
use gemel_message::{Message, message};
use gemel_node::upsd::{Reading, Supply};
use gemel_rpc::management::{self as messages, Attention, Severity};
use gemel_rpc::time::show_duration;

/// The last known power state of this node's room.
#[derive(Clone, Debug)]
pub struct PowerReport {
    pub ups: String,
    pub supply: Supply,
    pub reading: Reading,
    /// Why the state is unknown.
    pub trouble: Message,
    pub is_silent_for_long: bool,
}

impl Facts {
    pub(super) fn power_alerts(&self) -> Vec<Attention> {
        let (Some(power), node) = (&self.own.power, self.node.as_str()) else { return Vec::new() };
        vec![match power.supply {
            Supply::OnBattery => Kind::OnBattery.item(
                Severity::Warning,
                node,
                power.on_battery(node),
                message!("power-on-battery-action"),
            ),
            Supply::Low => Kind::OnBattery.item(
                Severity::Error,
                node,
                power.battery_low(node),
                message!("no-action-battery-low"),
            ),
            Supply::Unknown if power.is_silent_for_long => {
                let message = message!("power-state-unknown", node, reason = power.trouble);
                Kind::UpsSilent.item(
                    Severity::Warning,
                    node,
                    message,
                    message!("power-state-unknown-action", ups = power.ups, node),
                )
            }
            _ => return Vec::new(),
        }]
    }
}

impl PowerReport {
    /// The report in its API form.
    pub fn message(&self) -> messages::Power {
        messages::Power {
            ups: self.ups.clone(),
            state: self.supply.name().to_owned(),
            charge_percent: self.reading.charge_percent,
            runtime_seconds: self.reading.runtime_seconds,
            trouble: self.trouble.to_string(),
        }
    }

    pub fn on_battery(&self, node: &str) -> Message {
        match self.battery() {
            Some(battery) => message!("power-on-battery-detail", node, battery),
            None => message!("power-on-battery", node),
        }
    }

    pub fn battery_low(&self, node: &str) -> Message {
        match self.battery() {
            Some(battery) => message!("power-battery-low-detail", node, battery),
            None => message!("power-battery-low", node),
        }
    }

    /// The battery's charge and remaining runtime, if the UPS reports either.
    fn battery(&self) -> Option<Message> {
        let charge = self.reading.charge_percent.map(|percent| message!("power-battery-charge", percent));
        let runtime = self.reading.runtime_seconds.map(show_duration);
        let runtime = runtime.map(|time| message!("power-battery-runtime", time));
        Some(Message::list(charge.into_iter().chain(runtime))).filter(|battery| !battery.is_empty())
    }
}
