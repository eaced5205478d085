//! Reads UPS status from `upsd` of Network UPS Tools, using its text protocol (RFC 9271).
//!
//! The server is not trusted: input is bounded, and any unexpected response is an error.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use gemel_message::{Message, ToMessage, message};

/// The state of a room's power supply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supply {
    /// On mains power.
    Online,
    OnBattery,
    /// The battery is low.
    Low,
    /// The UPS does not report its state.
    Unknown,
}

impl Supply {
    /// Classifies a UPS reading.
    pub fn of(reading: Reading, limits: Limits) -> Self {
        let is_at_most =
            |value: Option<u64>, limit: u64| limit > 0 && value.is_some_and(|value| value <= limit);
        let is_empty = is_at_most(reading.charge_percent.map(u64::from), limits.charge_percent.into())
            || is_at_most(reading.runtime_seconds, limits.runtime_seconds);
        match reading {
            Reading { is_forced: true, .. } => Self::Low,
            Reading { is_on_battery: true, is_low, .. } if is_low || is_empty => Self::Low,
            Reading { is_on_battery: true, .. } => Self::OnBattery,
            Reading { is_on_line: true, .. } => Self::Online,
            _ => Self::Unknown,
        }
    }

    /// The state to assume if the UPS last reported `self` and has not responded since. A battery that cannot be
    /// monitored counts as low.
    #[must_use]
    pub fn after_silence(self, silent_for: Duration) -> Self {
        match self {
            Self::OnBattery if silent_for < SILENCE_ON_BATTERY => Self::OnBattery,
            Self::OnBattery | Self::Low => Self::Low,
            Self::Online | Self::Unknown => Self::Unknown,
        }
    }

    /// The state's name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Online => "online",
            Self::OnBattery => "on-battery",
            Self::Low => "low",
            Self::Unknown => "unknown",
        }
    }

    /// Parses a state's name.
    pub fn named(name: &str) -> Self {
        let all = [Self::Online, Self::OnBattery, Self::Low];
        all.into_iter().find(|supply| supply.name() == name).unwrap_or(Self::Unknown)
    }
}

/// Thresholds at which a battery counts as low, even if the UPS does not report that yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Battery charge.
    pub charge_percent: u32,
    /// Remaining runtime.
    pub runtime_seconds: u64,
}

/// Matches `DEADTIME` of NUT's upsmon.
pub const SILENCE_ON_BATTERY: Duration = Duration::from_secs(15);

/// The port of `upsd` (RFC 9271 section 4).
const PORT: u16 = 3493;
/// Timeout of a complete query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of bytes read in one query.
const MAX_RESPONSE_BYTES: u64 = 16 << 10;

/// A UPS as NUT names it: `NAME@HOST` or `NAME@HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct UpsAddress {
    ups: String,
    host: String,
    port: u16,
}

/// The status that a UPS reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// It is on mains power.
    pub is_on_line: bool,
    /// It is running on battery.
    pub is_on_battery: bool,
    /// The battery is low.
    pub is_low: bool,
    /// A forced shutdown is in progress.
    pub is_forced: bool,
    /// Battery charge.
    pub charge_percent: Option<u32>,
    /// Remaining battery runtime.
    pub runtime_seconds: Option<u64>,
}

/// Failure to read the UPS status.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum UpsdError {
    /// The connection failed.
    Io(#[from] std::io::Error),
    /// The query timed out.
    Silent,
    /// `upsd` returned an error (RFC 9271 section 4.1), such as `DATA-STALE` if it has lost contact with the UPS.
    Refused(String),
    /// `upsd` sent an invalid response.
    Nonsense(String),
}

impl ToMessage for UpsdError {
    fn to_message(&self) -> Message {
        match self {
            Self::Io(error) => Message::plain(error),
            Self::Silent => message!("upsd-timed-out"),
            Self::Refused(error) => message!("upsd-returned-error", error),
            Self::Nonsense(line) => message!("upsd-response-invalid", line = line.escape_debug()),
        }
    }
}

impl Reading {
    /// Queries the UPS.
    ///
    /// # Errors
    /// [`UpsdError`].
    pub async fn take(address: &UpsAddress) -> Result<Self, UpsdError> {
        tokio::time::timeout(QUERY_TIMEOUT, query(address)).await.unwrap_or(Err(UpsdError::Silent))
    }

    fn of_status(status: &str) -> Self {
        let has = |word: &str| status.split_whitespace().any(|part| part == word);
        // A calibration drains the battery on purpose while mains power is present.
        let is_calibrating = has("CAL");
        Self {
            is_on_line: has("OL") || is_calibrating,
            is_on_battery: has("OB") && !is_calibrating,
            is_low: has("LB"),
            is_forced: has("FSD"),
            ..Self::default()
        }
    }
}

async fn query(address: &UpsAddress) -> Result<Reading, UpsdError> {
    let stream = TcpStream::connect((address.host.as_str(), address.port)).await?;
    let (reader, mut writer) = stream.into_split();
    let mut reader = BufReader::new(reader.take(MAX_RESPONSE_BYTES));
    let mut values = Vec::new();
    for variable in ["ups.status", "battery.charge", "battery.runtime"] {
        writer.write_all(format!("GET VAR {} {variable}\n", address.ups).as_bytes()).await?;
        let mut line = String::new();
        reader.read_line(&mut line).await?;
        values.push(value(&line, &address.ups, variable)?);
    }
    // If the logout is lost, the server still sees the connection close.
    let _ = writer.write_all(b"LOGOUT\n").await;
    let status = values[0].clone().ok_or_else(|| UpsdError::Refused("VAR-NOT-SUPPORTED".to_owned()))?;
    let number = |text: &Option<String>| {
        let number = text.as_ref()?.parse::<f64>().ok().filter(|number| (0.0..1e9).contains(number))?;
        Some(number as u64)
    };
    Ok(Reading {
        charge_percent: number(&values[1]).and_then(|percent| u32::try_from(percent).ok()),
        runtime_seconds: number(&values[2]),
        ..Reading::of_status(&status)
    })
}

/// Parses the value of a variable. `None` if the UPS does not support the variable.
fn value(line: &str, ups: &str, variable: &str) -> Result<Option<String>, UpsdError> {
    let line = line.trim_end();
    if let Some(error) = line.strip_prefix("ERR ") {
        return match error {
            "VAR-NOT-SUPPORTED" => Ok(None),
            error => Err(UpsdError::Refused(error.chars().take(64).collect())),
        };
    }
    let quoted =
        line.strip_prefix(&format!("VAR {ups} {variable} \"")).and_then(|rest| rest.strip_suffix('"'));
    match quoted {
        Some(value) => Ok(Some(value.replace("\\\"", "\"").replace("\\\\", "\\"))),
        None => Err(UpsdError::Nonsense(line.chars().take(64).collect())),
    }
}

impl FromStr for UpsAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad = || format!("{text:?} is not a UPS name: use NAME@HOST or NAME@HOST:PORT, as in `upsc -l`");
        let (ups, place) = text.split_once('@').ok_or_else(bad)?;
        let (host, port) = match place.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            Some((host, "")) => (host, PORT),
            Some((host, port)) => {
                (host, port.strip_prefix(':').and_then(|port| port.parse().ok()).ok_or_else(bad)?)
            }
            None => match place.split_once(':') {
                Some((host, port)) => (host, port.parse().map_err(|_| bad())?),
                None => (place, PORT),
            },
        };
        let is_word =
            |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'"');
        if is_word(ups) && is_word(host) {
            Ok(Self { ups: ups.to_owned(), host: host.to_owned(), port })
        } else {
            Err(bad())
        }
    }
}

impl TryFrom<String> for UpsAddress {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for UpsAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { ups, host, port } = self;
        match (*port == PORT, host.contains(':')) {
            (true, _) => write!(f, "{ups}@{host}"),
            (false, true) => write!(f, "{ups}@[{host}]:{port}"),
            (false, false) => write!(f, "{ups}@{host}:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_read_and_others_refused() {
        let read = |line: &str| value(line, "ups", "ups.status").map_err(|error| error.to_string());
        assert_eq!(read("VAR ups ups.status \"OB LB\"\n"), Ok(Some("OB LB".to_owned())));
        assert_eq!(read("ERR VAR-NOT-SUPPORTED\n"), Ok(None));
        assert_eq!(read("ERR DATA-STALE\n"), Err("upsd returned DATA-STALE".to_owned()));
        for nonsense in ["", "VAR other ups.status \"OL\"", "VAR ups ups.status \"OL", "OK"] {
            assert!(read(nonsense).unwrap_err().contains("upsd sent"), "{nonsense}");
        }
        assert_eq!(value("VAR ups x \"a\\\"b\"", "ups", "x").unwrap().unwrap(), "a\"b");
    }

    #[test]
    fn status_flags_are_parsed() {
        let low = Reading::of_status("OB DISCHRG LB");
        assert_eq!(
            (low.is_on_line, low.is_on_battery, low.is_low, low.is_forced),
            (false, true, true, false)
        );
        assert!(Reading::of_status("FSD OB LB").is_forced);
        let calibrating = Reading::of_status("OB DISCHRG CAL LB");
        assert!(calibrating.is_on_line && !calibrating.is_on_battery);
        assert_eq!(Reading::of_status("OLB"), Reading::default(), "another word");
    }

    #[test]
    fn a_ups_is_named_as_by_its_own_tools() {
        let shown = |text: &str| text.parse::<UpsAddress>().map(|address| address.to_string());
        for text in ["ups@localhost", "a@192.0.2.1:3494", "a@[2001:db8::1]:9"] {
            assert_eq!(shown(text), Ok(text.to_owned()));
        }
        assert_eq!("a@[::1]".parse::<UpsAddress>().unwrap().port, 3493);
        for wrong in ["", "ups", "@x", "ups@", "ups@x:y", "u s@x", "u\"@x", "ups@[::1"] {
            assert!(shown(wrong).is_err(), "{wrong}");
        }
    }
}
