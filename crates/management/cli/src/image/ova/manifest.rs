//! The manifest of an OVA: a digest for each file (DMTF DSP0243, "OVF package structure"). A signature is not checked.

use std::io::{self, Read};

use sha2::Digest;

use crate::image::blocks::PIECE_BYTES;
use crate::image::progress::Progress;
use crate::image::refused;

/// One line of a manifest.
pub struct Entry {
    /// The file, relative to the descriptor.
    pub name: String,
    digest: Vec<u8>,
    compute: fn(&mut dyn Read) -> io::Result<Vec<u8>>,
}

impl Entry {
    /// Parses a manifest. A line that cannot be read is an error, because it might be the disk's.
    pub(crate) fn parse_all(text: &str) -> io::Result<Vec<Self>> {
        let lines = (1..)
            .zip(text.lines())
            .flat_map(|(number, line)| line.split('\r').map(move |part| (number, part)));
        let parse = |(number, line): (usize, &str)| {
            let expected = "is not of the form SHA256(FILE)= DIGEST";
            Self::parse(line.trim())
                .ok_or_else(|| refused(format!("line {number} of its manifest {expected}")))
        };
        lines.filter(|(_, line)| !line.trim().is_empty() && !line.starts_with('#')).map(parse).collect()
    }

    /// Fails unless `contents` has the digest.
    pub fn verify(&self, mut contents: impl Read) -> io::Result<()> {
        if (self.compute)(&mut contents)? == self.digest {
            return Ok(());
        }
        Err(refused(format!(
            "{:?} does not match the checksum in the manifest: it was damaged or edited; get the appliance again",
            self.name
        )))
    }

    /// Takes the standard's form with any spacing, and the output of `sha256sum`. Exporters spell the algorithm in many
    /// ways, so the length of the digest selects it.
    fn parse(line: &str) -> Option<Self> {
        let standard = || {
            let (file, digest) = line.rsplit_once('=')?;
            Some((file.split_once('(')?.1.trim_end().strip_suffix(')')?, hex::decode(digest.trim()).ok()?))
        };
        let plain = || {
            let (digest, name) = line.split_once(char::is_whitespace)?;
            Some((name.trim_start().trim_start_matches('*'), hex::decode(digest).ok()?))
        };
        let (name, digest) = standard().or_else(plain)?;
        let compute = match digest.len() {
            20 => digest_of::<sha1::Sha1>,
            32 => digest_of::<sha2::Sha256>,
            48 => digest_of::<sha2::Sha384>,
            64 => digest_of::<sha2::Sha512>,
            _ => return None,
        };
        Some(Self { name: name.trim().to_owned(), digest, compute })
    }
}

fn digest_of<D: Digest>(input: &mut dyn Read) -> io::Result<Vec<u8>> {
    let (mut digest, mut buffer) = (D::new(), vec![0; PIECE_BYTES as usize]);
    let mut progress = Progress::new("verifying:", 0);
    loop {
        let count = input.read(&mut buffer)?;
        if count == 0 {
            progress.done();
            return Ok(digest.finalize().to_vec());
        }
        digest.update(&buffer[..count]);
        progress.at(0, count as u64);
    }
}
