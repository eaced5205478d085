//! Bandwidth limits as text: `80Mbit, 07:00-19:00=2M`.

use gemel_cluster::state::remote::BandwidthLimit;
use gemel_message::{Message, message};
use gemel_rpc::size;

/// Parses limits that are separated by commas.
pub(super) fn parse(text: &str) -> Result<Vec<BandwidthLimit>, Message> {
    let one = |text: &str| {
        let (hours, rate) = text.split_once('=').unwrap_or(("0-0", text));
        let (from, to) = hours.split_once(['-', '–'])?;
        Some(BandwidthLimit {
            from_minute: minute(from)?,
            to_minute: minute(to)?,
            bytes_per_second: parse_rate(rate)?,
        })
    };
    let parts = text.split([',', ';']).map(str::trim).filter(|part| !part.is_empty());
    let limits =
        parts.map(|part| one(part).ok_or_else(|| message!("bandwidth-invalid", text = part.escape_debug())));
    let limits: Vec<_> = limits.collect::<Result<_, _>>()?;
    Ok(if limits.iter().all(|limit| limit.bytes_per_second == 0) { Vec::new() } else { limits })
}

/// The text that [`parse`] reads back as these limits.
pub fn show(limits: &[BandwidthLimit]) -> String {
    let one = |limit: &BandwidthLimit| {
        let rate = match limit.bytes_per_second {
            0 => "none".to_owned(),
            rate if rate.is_multiple_of(125_000) => format!("{}Mbit", rate / 125_000),
            rate if size::parse(&size::show(rate)).ok() == Some(rate) => size::show(rate),
            rate => rate.to_string(),
        };
        let time = |minute: u32| format!("{:02}:{:02}", minute / 60, minute % 60);
        match limit.from_minute == limit.to_minute {
            true => rate,
            false => format!("{}-{}={rate}", time(limit.from_minute), time(limit.to_minute)),
        }
    };
    limits.iter().map(one).collect::<Vec<_>>().join(", ")
}

fn minute(text: &str) -> Option<u32> {
    let text = text.trim().trim_end_matches('h');
    let (hours, minutes) = text.split_once([':', 'h']).unwrap_or((text, "0"));
    let (hours, minutes): (u32, u32) = (hours.parse().ok()?, minutes.parse().ok()?);
    (hours < 24 && minutes < 60 || (hours, minutes) == (24, 0)).then(|| hours % 24 * 60 + minutes)
}

/// Bytes count in powers of two, as all sizes do. Bits count in powers of ten, as links are sold.
fn parse_rate(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let text = text.trim_end_matches("/s");
    if ["none", "off", "unlimited"].contains(&text) {
        return Some(0);
    }
    let Some(bits) = text.strip_suffix("bit").or_else(|| text.strip_suffix("bps")) else {
        return size::parse(text).ok();
    };
    let units = [('k', 1e3), ('m', 1e6), ('g', 1e9)];
    let (number, factor) =
        units.iter().find_map(|(unit, factor)| Some((bits.strip_suffix(*unit)?, *factor)))?;
    let number = number.trim().parse::<f64>().ok().filter(|number| (0.0..1e6).contains(number))?;
    Some((number * factor / 8.0).ceil() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::state::remote::RemotePolicy;

    #[test]
    fn the_last_limit_that_covers_a_minute_applies() {
        let bandwidth = parse("100 Mbit/s, 7h-19h=2M; 22:30–6=none").unwrap();
        assert_eq!(show(&bandwidth), "100Mbit, 07:00-19:00=2M, 22:30-06:00=none");
        assert_eq!(parse(&show(&bandwidth)).unwrap(), bandwidth);
        let policy = RemotePolicy { bandwidth, ..RemotePolicy::default() };
        let rates = [0, 6, 7, 18, 19, 23].map(|hour| policy.bytes_per_second_at(hour * 60));
        assert_eq!(rates, [None, Some(12_500_000), Some(2 << 20), Some(2 << 20), Some(12_500_000), None]);
    }

    #[test]
    fn mistakes_are_refused_and_none_clears() {
        assert_eq!(parse("none"), Ok(Vec::new()));
        for text in ["fast", "25:00-3=1M", "7-19", "7:60-8=1M", "-1Mbit", "07:00=1M"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
