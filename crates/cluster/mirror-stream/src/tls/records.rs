//! The records of an established connection (RFC 8446 sections 4.6 and 5). No I/O.
//!
//! Guarantees: only authenticated bytes are returned, and none after an error. A key is replaced long before its limit.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::ops::Range;

use bytes::{Buf, Bytes};
use rustls::client::ClientConnectionData;
use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, Iv, MessageDecrypter, MessageEncrypter, OutboundChunks,
    OutboundPlainMessage, Tls13AeadAlgorithm,
};
use rustls::kernel::KernelConnection;
use rustls::server::ServerConnectionData;
use rustls::{
    AlertDescription, ConnectionTrafficSecrets, ContentType, Error, ExtractedSecrets, InvalidMessage,
    PeerIncompatible, PeerMisbehaved, ProtocolVersion,
};

/// Derives the next keys.
pub(super) enum KeySchedule {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

/// Both directions of a connection.
pub(super) struct Records {
    schedule: KeySchedule,
    cipher: &'static dyn Tls13AeadAlgorithm,
    pub(super) records_per_key: u64,
    /// Each with the number of its next record.
    decrypter: (u64, Box<dyn MessageDecrypter>),
    encrypter: (u64, Box<dyn MessageEncrypter>),
    input: Vec<u8>,
    /// The parts of `input` that are decrypted and not yet returned, and that are still encrypted.
    plain: Range<usize>,
    encrypted: Range<usize>,
    /// The start of a handshake message that spans records.
    handshake: Vec<u8>,
    /// Why nothing more is received.
    end: Option<Result<(), Error>>,
    /// The peer has asked for a new key.
    owes_update: bool,
    has_closed: bool,
    output: VecDeque<Bytes>,
    output_bytes: usize,
}

pub(super) enum Received<'a> {
    Data(&'a [u8]),
    /// More has to be read into [`Records::room`].
    Incomplete,
    Closed,
}

impl Records {
    pub(super) fn new(secrets: ExtractedSecrets, schedule: KeySchedule) -> Result<Self, Error> {
        let suite = match &schedule {
            KeySchedule::Client(own) => own.negotiated_cipher_suite(),
            KeySchedule::Server(own) => own.negotiated_cipher_suite(),
        };
        let suite = suite.tls13().ok_or(PeerIncompatible::Tls12NotOfferedOrEnabled)?;
        let (cipher, (received, receiving), (sent, sending)) =
            (suite.aead_alg, key_of(secrets.rx)?, key_of(secrets.tx)?);
        Ok(Self {
            schedule,
            cipher,
            records_per_key: suite.common.confidentiality_limit / 2,
            decrypter: (received, cipher.decrypter(receiving.0, receiving.1)),
            encrypter: (sent, cipher.encrypter(sending.0, sending.1)),
            input: vec![0; MAX_RECORD_BYTES],
            plain: 0..0,
            encrypted: 0..0,
            handshake: Vec::new(),
            end: None,
            owes_update: false,
            has_closed: false,
            output: VecDeque::new(),
            output_bytes: 0,
        })
    }

    /// Makes room to read `bytes` more than a record at a time.
    pub(super) fn enlarge(&mut self, bytes: usize) {
        self.input.resize(MAX_RECORD_BYTES + bytes, 0);
    }

    /// Up to `max_bytes` of the next record that has data.
    pub(super) fn receive(&mut self, max_bytes: usize) -> Result<Received<'_>, Error> {
        while self.plain.is_empty() {
            if let Some(end) = &self.end {
                return end.clone().map(|()| Received::Closed);
            }
            match self.decrypt_next() {
                Ok(true) => {}
                Ok(false) => return Ok(Received::Incomplete),
                Err(error) => self.end = Some(Err(error)),
            }
        }
        let taken = self.plain.start..self.plain.end.min(self.plain.start + max_bytes);
        self.plain.start = taken.end;
        Ok(Received::Data(&self.input[taken]))
    }

    /// Where the next bytes from the socket go, after [`Received::Incomplete`].
    pub(super) fn room(&mut self) -> &mut [u8] {
        if self.encrypted.is_empty() || self.input.len() - self.encrypted.start < MAX_RECORD_BYTES {
            self.input.copy_within(self.encrypted.clone(), 0);
            self.encrypted = 0..self.encrypted.len();
        }
        &mut self.input[self.encrypted.end..]
    }

    pub(super) fn fill(&mut self, bytes: usize) {
        self.encrypted.end += bytes;
    }

    /// Returns false if the record is incomplete.
    fn decrypt_next(&mut self) -> Result<bool, Error> {
        let Some((header, rest)) = self.input[self.encrypted.clone()].split_first_chunk_mut() else {
            return Ok(false);
        };
        let length = payload_length(header)?;
        // The cipher authenticates these values, not the ones that were received.
        if header[..3] != ENCRYPTED_HEADER {
            return Err(InvalidMessage::InvalidContentType.into());
        }
        let Some(payload) = rest.get_mut(..length) else { return Ok(false) };
        let record =
            InboundOpaqueMessage::new(ContentType::ApplicationData, ProtocolVersion::TLSv1_2, payload);
        let plain = self.decrypter.1.decrypt(record, self.decrypter.0)?;
        let start = self.encrypted.start + HEADER_BYTES;
        (self.decrypter.0, self.encrypted.start) = (self.decrypter.0 + 1, start + length);
        match (plain.typ, plain.payload) {
            (ContentType::Handshake, part) if !part.is_empty() && self.handshake.len() < MAX_RECORD_BYTES => {
                self.handshake.extend_from_slice(part);
                self.handle_messages()?;
            }
            (_, _) if !self.handshake.is_empty() => {
                return Err(PeerMisbehaved::MessageInterleavedWithHandshakeMessage.into());
            }
            (ContentType::ApplicationData, data) => self.plain = start..start + data.len(),
            (ContentType::Alert, &[_, alert]) => match AlertDescription::from(alert) {
                AlertDescription::CloseNotify => self.end = Some(Ok(())),
                alert => return Err(Error::AlertReceived(alert)),
            },
            _ => return Err(InvalidMessage::InvalidContentType.into()),
        }
        Ok(true)
    }

    /// Session tickets are dropped.
    fn handle_messages(&mut self) -> Result<(), Error> {
        while let Some((&[kind, high, middle, low], rest)) = self.handshake.split_first_chunk() {
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;
            match (kind, rest) {
                _ if rest.len() < length => break,
                (NEW_SESSION_TICKET, _) if matches!(self.schedule, KeySchedule::Client(_)) => {}
                // Nothing may follow it under the old key.
                (KEY_UPDATE, &[is_requested @ (0 | 1)]) if length == 1 => {
                    let (number, (key, nonce)) = key_of(match &mut self.schedule {
                        KeySchedule::Client(own) => own.update_rx_secret()?,
                        KeySchedule::Server(own) => own.update_rx_secret()?,
                    })?;
                    self.decrypter = (number, self.cipher.decrypter(key, nonce));
                    self.owes_update |= is_requested == 1;
                }
                _ => return Err(InvalidMessage::UnexpectedMessage("after the handshake").into()),
            }
            self.handshake.drain(..4 + length);
        }
        Ok(())
    }

    /// Encrypts up to `max_bytes` of the pieces, and returns the number of bytes taken.
    pub(super) fn send(&mut self, pieces: &[&[u8]], max_bytes: usize) -> Result<usize, Error> {
        let (all, _) = OutboundChunks::new(pieces).split_at(max_bytes);
        let mut rest = all.clone();
        while !rest.is_empty() {
            if self.owes_update || self.encrypter.0 >= self.records_per_key {
                self.update_key()?;
            }
            let (first, others) = rest.split_at(MAX_PLAIN_BYTES);
            self.encrypt(ContentType::ApplicationData, first)?;
            rest = others;
        }
        Ok(all.len())
    }

    /// Tells the peer that nothing more is sent.
    pub(super) fn close(&mut self) -> Result<(), Error> {
        if std::mem::replace(&mut self.has_closed, true) {
            Ok(())
        } else {
            self.encrypt(ContentType::Alert, CLOSE_NOTIFY.into())
        }
    }

    fn update_key(&mut self) -> Result<(), Error> {
        self.encrypt(ContentType::Handshake, [KEY_UPDATE, 0, 0, 1, 0].as_slice().into())?;
        let (number, (key, nonce)) = key_of(match &mut self.schedule {
            KeySchedule::Client(own) => own.update_tx_secret()?,
            KeySchedule::Server(own) => own.update_tx_secret()?,
        })?;
        (self.encrypter, self.owes_update) = ((number, self.cipher.encrypter(key, nonce)), false);
        Ok(())
    }

    fn encrypt(&mut self, typ: ContentType, payload: OutboundChunks<'_>) -> Result<(), Error> {
        let number = self.encrypter.0;
        self.encrypter.0 += 1;
        let record = self
            .encrypter
            .1
            .encrypt(OutboundPlainMessage { typ, version: ProtocolVersion::TLSv1_2, payload }, number)?
            .encode();
        self.output_bytes += record.len();
        self.output.push_back(record.into());
        Ok(())
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.output_bytes
    }

    /// Fills `slices` with what is to be sent next, and returns their number.
    pub(super) fn unsent<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        slices.iter_mut().zip(&self.output).map(|(slice, record)| *slice = IoSlice::new(record)).count()
    }

    pub(super) fn mark_sent(&mut self, mut bytes: usize) {
        self.output_bytes -= bytes;
        while let Some(record) = self.output.front_mut() {
            if bytes < record.len() {
                return record.advance(bytes);
            }
            bytes -= record.len();
            self.output.pop_front();
        }
    }
}

/// The number of bytes that follow a record's header.
pub(super) fn payload_length(&[.., high, low]: &[u8; HEADER_BYTES]) -> Result<usize, Error> {
    let length = usize::from(u16::from_be_bytes([high, low]));
    if HEADER_BYTES + length <= MAX_RECORD_BYTES { Ok(length) } else { Err(Error::PeerSentOversizedRecord) }
}

fn key_of((number, secrets): (u64, ConnectionTrafficSecrets)) -> Result<(u64, (AeadKey, Iv)), Error> {
    match secrets {
        ConnectionTrafficSecrets::Aes128Gcm { key, iv }
        | ConnectionTrafficSecrets::Aes256Gcm { key, iv }
        | ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => Ok((number, (key, iv))),
        _ => Err(PeerIncompatible::NoCipherSuitesInCommon.into()),
    }
}

pub(super) const HEADER_BYTES: usize = 5;
const MAX_PLAIN_BYTES: usize = 16 << 10;
const MAX_RECORD_BYTES: usize = HEADER_BYTES + MAX_PLAIN_BYTES + 256;
/// The type and version of every encrypted record.
const ENCRYPTED_HEADER: [u8; 3] = [23, 3, 3];
const CLOSE_NOTIFY: &[u8] = &[1, 0];
const NEW_SESSION_TICKET: u8 = 4;
const KEY_UPDATE: u8 = 24;
