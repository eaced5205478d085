//! Human-readable sizes. `512M`, `10G` and `2T` use powers of two.

use gemel_message::{Message, ToMessage, message};

/// The text is not a valid size.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub struct SizeError(String);

impl ToMessage for SizeError {
    fn to_message(&self) -> Message {
        message!("value-not-a-size", text = self.0.escape_debug())
    }
}

const UNITS: [(char, u32); 5] = [('K', 10), ('M', 20), ('G', 30), ('T', 40), ('P', 50)];

/// Parses a size in bytes. `K` to `P` are powers of 1024, optionally followed by `B` or `iB` (in French `o` or `io`). A
/// fraction is rounded up to whole 4 KiB blocks. `1,500G` is refused, because the comma could be a decimal or a
/// thousands separator.
pub fn parse(text: &str) -> Result<u64, SizeError> {
    bytes_of(text.trim()).ok_or_else(|| SizeError(text.to_owned()))
}

fn bytes_of(text: &str) -> Option<u64> {
    let end = text.find(|letter: char| !matches!(letter, '0'..='9' | '.' | ',')).unwrap_or(text.len());
    let (number, unit) = (&text[..end], text[end..].trim_start().to_ascii_uppercase());
    let shift = match unit.as_str() {
        "" | "B" | "O" | "BYTES" => 0,
        _ => UNITS.iter().find_map(|(name, shift)| {
            matches!(unit.strip_prefix(*name)?, "" | "B" | "I" | "IB" | "O" | "IO").then_some(*shift)
        })?,
    };
    let Some((whole, fraction)) = number.split_once(['.', ',']) else {
        return number.parse::<u64>().ok()?.checked_mul(1 << shift);
    };
    let may_be_thousands = number.contains(',') && fraction.len() == 3;
    if shift == 0 || may_be_thousands || !(1..=9).contains(&fraction.len()) {
        return None;
    }
    let scaled: u128 = format!("{whole}{fraction}").parse().ok()?;
    let bytes = scaled.checked_mul(1 << shift)?.div_ceil(10u128.pow(fraction.len() as u32));
    let grain = if shift > 10 { 4096 } else { 1 };
    u64::try_from(bytes).ok()?.checked_next_multiple_of(grain)
}

/// Formats a size: exactly if it is a whole number of a unit, otherwise with one decimal.
pub fn show(bytes: u64) -> String {
    let Some((name, shift)) = UNITS.iter().rev().find(|(_, shift)| bytes >> shift > 0) else {
        return format!("{bytes}B");
    };
    let unit = 1u64 << shift;
    if bytes.is_multiple_of(unit) {
        return format!("{}{name}", bytes / unit);
    }
    let tenths = u128::from(bytes) * 10 / u128::from(unit);
    format!("{}.{}{name}", tenths / 10, tenths % 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_powers_of_two() {
        let cases = [
            ("0", 0),
            ("4096", 4096),
            ("512M", 512 << 20),
            ("10g", 10 << 30),
            ("2TiB", 2 << 40),
            ("1KB", 1024),
            ("1.5T", 3 << 39),
            ("1,5 To", 3 << 39),
            ("10 GiB", 10 << 30),
            (" 2\u{a0}GB ", 2 << 30),
            ("10Gi", 10 << 30),
            ("0.1G", 26_215 * 4096),
        ];
        for (text, bytes) in cases {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn invalid_sizes_are_refused() {
        for text in [
            "",
            "G",
            "-1",
            "1.5",
            "1,500G",
            "1.2.3G",
            "1.G",
            "10X",
            "1 0G",
            "iB",
            "1iB",
            "99999999999999999999",
            "20000000T",
            "1Gé",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn shows_what_it_parses() {
        assert_eq!(show(10 << 30), "10G");
        assert_eq!(show(512), "512B");
        assert_eq!(show((1 << 30) + (1 << 29)), "1.5G");
        assert_eq!(show(u64::MAX), "16383.9P");
    }
}
