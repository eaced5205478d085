//! The change stream: the differences between two snapshots, in a form that can be piped and applied to a volume that
//! has the contents of the older one.
//!
//! Format 3, little-endian. The header: the 8 bytes `gemelchg`; the format and a zero, each as u32; the volume size in
//! bytes as u64; the CRC sum of the older contents ([`gemel_volume::digest`]) as u64; and their hash, 32 bytes.
//!
//! Records follow in ascending order: the offset in bytes as u64; the length in bytes as u32, a multiple of 4096 except
//! at the end of the volume, and at most 1 MiB for data; and a u32 that is zero for a range of zeros, or one for data,
//! which follows. A long range of zeros takes several records. The last record has the offset 2^64 - 1, and its length
//! is the CRC-32 of everything before it. The SHA-256 of everything up to here ends the stream.
//!
//! Format 1 lacks the CRC sum, the hash and the SHA-256; `--no-base-check` writes it. Format 2, which is only read, has the CRC sum.

use std::io::{self, Read, Write};

use sha2::{Digest, Sha256};

use gemel_image::BaseDigest;

/// Writes a change stream.
pub struct ChangeWriter<W> {
    output: W,
    checks: Checks,
}

impl<W: Write> ChangeWriter<W> {
    /// Writes the header for a volume of this size. Without the hash of a base it has format 1, and otherwise 3.
    ///
    /// # Errors
    /// If writing fails.
    pub fn new(output: W, size_bytes: u64, base: Option<BaseDigest>) -> io::Result<Self> {
        let base = base.and_then(|base| Some((base.crc_sum, base.hash?)));
        let mut writer = Self { output, checks: Checks::new() };
        writer.put(MAGIC)?;
        writer.put(&u32::to_le_bytes(if base.is_some() { 3 } else { 1 }))?;
        writer.put(&0u32.to_le_bytes())?;
        writer.put(&size_bytes.to_le_bytes())?;
        match base {
            Some((crc_sum, hash)) => {
                writer.put(&crc_sum.to_le_bytes())?;
                writer.put(&hash)?;
            }
            None => writer.checks.sha256 = None,
        }
        Ok(writer)
    }

    /// Data at an offset.
    ///
    /// # Errors
    /// If writing fails.
    pub fn data(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.put(&record(offset, data.len() as u32, 1))?;
        self.put(data)
    }

    /// Zeros at an offset.
    ///
    /// # Errors
    /// If writing fails.
    pub fn zeros(&mut self, mut offset: u64, mut length: u64) -> io::Result<()> {
        while length > 0 {
            let part = length.min(MAX_ZEROS);
            self.put(&record(offset, part as u32, 0))?;
            (offset, length) = (offset + part, length - part);
        }
        Ok(())
    }

    /// Writes the final record.
    ///
    /// # Errors
    /// If writing fails.
    pub fn finish(mut self) -> io::Result<()> {
        let checksum = self.checks.crc.clone().finalize();
        self.put(&record(u64::MAX, checksum, 0))?;
        if let Some(sha256) = self.checks.sha256 {
            self.output.write_all(&sha256.finalize())?;
        }
        self.output.flush()
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checks.update(bytes);
        self.output.write_all(bytes)
    }
}

/// Reads a change stream.
pub struct ChangeReader<R> {
    input: R,
    checks: Checks,
    size_bytes: u64,
    base: Option<BaseDigest>,
    through: u64,
}

/// One record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Data at an offset.
    Data(u64, Vec<u8>),
    /// An offset and a length of zeros.
    Zeros(u64, u64),
}

impl<R: Read> ChangeReader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// If the input is not a change stream, or cannot be read.
    pub fn new(input: R) -> io::Result<Self> {
        let mut reader = Self { input, checks: Checks::new(), size_bytes: 0, base: None, through: 0 };
        let head = reader.take::<24>()?;
        if head[..8] != *MAGIC {
            return Err(io::Error::other(
                "it is not a change stream created by `gemel volume export --since`",
            ));
        }
        reader.base = match u64_of(&head[8..12]) {
            1 => None,
            2 => Some(BaseDigest { crc_sum: u64_of(&reader.take::<8>()?), hash: None }),
            3 => Some(BaseDigest { crc_sum: u64_of(&reader.take::<8>()?), hash: Some(reader.take()?) }),
            _ => {
                return Err(io::Error::other(
                    "its format is not supported by this version of gemel: use a newer version",
                ));
            }
        };
        if reader.base.is_none_or(|base| base.hash.is_none()) {
            reader.checks.sha256 = None;
        }
        reader.size_bytes = u64_of(&head[16..]);
        Ok(reader)
    }

    /// The size of the volume.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// The digest of the contents that the stream applies to.
    pub fn base(&self) -> Option<BaseDigest> {
        self.base
    }

    /// The next change, or `None` at the end once the checksum has been verified.
    ///
    /// # Errors
    /// If the stream is damaged or truncated, or cannot be read.
    pub fn next(&mut self) -> io::Result<Option<Change>> {
        let checksum = self.checks.crc.clone().finalize();
        let head = self.take::<16>()?;
        let (offset, length) = (u64_of(&head), u32::from_le_bytes([head[8], head[9], head[10], head[11]]));
        if offset == u64::MAX {
            let is_intact = match self.checks.sha256.take() {
                Some(sha256) => sha256.finalize()[..] == self.take::<32>()?,
                None => true,
            };
            return if is_intact && length == checksum { Ok(None) } else { Err(damaged()) };
        }
        let end = offset.checked_add(u64::from(length)).filter(|end| *end <= self.size_bytes);
        let is_data = head[12..] == 1u32.to_le_bytes();
        let is_known = is_data && length <= MAX_DATA || head[12..] == [0; 4];
        self.through = end.filter(|_| is_known && offset >= self.through).ok_or_else(damaged)?;
        if !is_data {
            return Ok(Some(Change::Zeros(offset, u64::from(length))));
        }
        let mut data = vec![0; length as usize];
        self.input.read_exact(&mut data).map_err(cut_short)?;
        self.checks.update(&data);
        Ok(Some(Change::Data(offset, data)))
    }

    fn take<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes).map_err(cut_short)?;
        self.checks.update(&bytes);
        Ok(bytes)
    }
}

/// The check values of the bytes so far.
struct Checks {
    crc: crc32fast::Hasher,
    sha256: Option<Sha256>,
}

impl Checks {
    fn new() -> Self {
        Self { crc: crc32fast::Hasher::new(), sha256: Some(Sha256::new()) }
    }

    fn update(&mut self, bytes: &[u8]) {
        self.crc.update(bytes);
        if let Some(sha256) = &mut self.sha256 {
            sha256.update(bytes);
        }
    }
}

fn record(offset: u64, length: u32, kind: u32) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&offset.to_le_bytes());
    bytes[8..12].copy_from_slice(&length.to_le_bytes());
    bytes[12..].copy_from_slice(&kind.to_le_bytes());
    bytes
}

fn u64_of(bytes: &[u8]) -> u64 {
    bytes.iter().take(8).rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn cut_short(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::UnexpectedEof { super::file::truncated() } else { error }
}

fn damaged() -> io::Error {
    io::Error::other("the change stream is damaged")
}

const MAGIC: &[u8; 8] = b"gemelchg";
const MAX_DATA: u32 = 1 << 20;
const MAX_ZEROS: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: BaseDigest = BaseDigest { crc_sum: 5, hash: Some([6; 32]) };

    fn stream() -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = ChangeWriter::new(&mut bytes, 8 << 30, Some(BASE)).unwrap();
        writer.data(4096, &[7; 8192]).unwrap();
        writer.zeros(1 << 20, (2 << 30) + 4096).unwrap();
        writer.data((8 << 30) - 4096, &[9; 4096]).unwrap();
        writer.finish().unwrap();
        bytes
    }

    fn read(bytes: &[u8]) -> io::Result<Vec<Change>> {
        let mut reader = ChangeReader::new(bytes)?;
        assert_eq!(reader.size_bytes(), 8 << 30);
        let mut all = Vec::new();
        while let Some(change) = reader.next()? {
            all.push(change);
        }
        Ok(all)
    }

    #[test]
    fn what_was_written_is_read() {
        let expected = [
            Change::Data(4096, vec![7; 8192]),
            Change::Zeros(1 << 20, 1 << 30),
            Change::Zeros((1 << 20) + (1 << 30), 1 << 30),
            Change::Zeros((1 << 20) + (2 << 30), 4096),
            Change::Data((8 << 30) - 4096, vec![9; 4096]),
        ];
        assert_eq!(read(&stream()).unwrap(), expected);
    }

    #[test]
    fn released_formats_are_read() {
        let base = BaseDigest { crc_sum: gemel_volume::digest::of_data(0, &[1; 4096]), hash: None };
        let two_blocks = gemel_volume::digest::Digest::of(0, &[1; 8192]);
        for (fixture, base) in [
            (&include_bytes!("fixtures/changes-1.bin")[..], None),
            (&include_bytes!("fixtures/changes-2.bin")[..], Some(base)),
            (&include_bytes!("fixtures/changes-3.bin")[..], Some(crate::image::base::recorded(&two_blocks))),
        ] {
            assert_eq!(ChangeReader::new(fixture).unwrap().base(), base);
            assert_eq!(read(fixture).unwrap(), [Change::Zeros(0, 4096), Change::Data(8192, vec![7; 4096])]);
            if base.is_some_and(|base| base.hash.is_none()) {
                continue;
            }
            let mut written = Vec::new();
            let mut writer = ChangeWriter::new(&mut written, 8 << 30, base).unwrap();
            writer.zeros(0, 4096).and_then(|()| writer.data(8192, &[7; 4096])).unwrap();
            writer.finish().unwrap();
            assert!(written == fixture);
        }
    }

    #[test]
    fn a_replaced_page_with_the_same_crc_shows() {
        let page = |byte| [&[byte; 4092][..], &crc32fast::hash(&[byte; 4092]).to_le_bytes()].concat();
        let mut bytes = Vec::new();
        let mut writer = ChangeWriter::new(&mut bytes, 8 << 30, Some(BASE)).unwrap();
        writer.data(0, &page(1)).unwrap();
        writer.finish().unwrap();
        let checksum = crc32fast::hash(&bytes);
        bytes[80..][..4096].copy_from_slice(&page(2));
        assert!(crc32fast::hash(&bytes) == checksum && read(&bytes).is_err());
    }

    #[test]
    fn damage_and_a_missing_end_show() {
        let bytes = stream();
        for length in (0..92).chain([bytes.len() - 17, bytes.len() - 1]) {
            assert!(read(&bytes[..length]).is_err(), "{length}");
        }
        for at in (0..16).chain(24..92).chain([5000, bytes.len() - 30, bytes.len() - 6]) {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(read(&damaged).is_err(), "{at}");
        }
    }
}
