//! TLS 1.3 on a socket, with one copy of each byte in each direction.
//!
//! rustls does the handshake, and derives all keys through its interface for an external record layer. Records (RFC 8446,
//! section 5) are encrypted in the buffer that is sent, and decrypted in the one that was received into.
//!
//! Guarantees: only authenticated data is passed on. A key is replaced before its limit. The connection must not be used
//! after an error. It sends no `close_notify`, because HTTP/2 marks its own end.

mod handshake;

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use ring::aead::{self, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use rustls::kernel::KernelConnection;
use rustls::{ConnectionTrafficSecrets as Secrets, Error, ExtractedSecrets, InvalidMessage, ProtocolVersion};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// An established connection.
pub(crate) struct Tls {
    stream: TcpStream,
    schedule: Box<dyn KeySchedule>,
    sending: Key,
    receiving: Key,
    /// The records that one key encrypts.
    pub(crate) max_records: u64,
    input: Vec<u8>,
    /// The parts of `input` that are decrypted and not consumed, and not decrypted yet.
    plain: Range<usize>,
    encrypted: Range<usize>,
    /// The start of a handshake message.
    message: Vec<u8>,
    pub(crate) received_bytes: u64,
    output: Vec<u8>,
    /// How much of `output` is sent, and how much is encrypted. The rest is the record that is being filled.
    sent: usize,
    sealed: usize,
}

/// The key of one direction.
struct Key {
    cipher: LessSafeKey,
    iv: [u8; NONCE_LEN],
    sequence: u64,
}

/// The same for a client and a server.
trait KeySchedule: Send {
    fn next_sending(&mut self) -> io::Result<Key>;
    fn next_receiving(&mut self) -> io::Result<Key>;
}

impl Tls {
    fn new<Data: Send + 'static>(
        stream: TcpStream,
        keys: Result<(ExtractedSecrets, KernelConnection<Data>), Error>,
    ) -> io::Result<Self> {
        let (secrets, schedule) = keys.map_err(io::Error::other)?;
        if schedule.protocol_version() != ProtocolVersion::TLSv1_3 {
            return Err(io::Error::other("TLS 1.3 is required"));
        }
        Ok(Self {
            stream,
            schedule: Box::new(schedule),
            sending: Key::new(secrets.tx)?,
            receiving: Key::new(secrets.rx)?,
            max_records: MAX_RECORDS,
            input: vec![0; MAX_RECORD_BYTES],
            plain: 0..0,
            encrypted: 0..0,
            message: Vec::new(),
            received_bytes: 0,
            output: Vec::new(),
            sent: 0,
            sealed: 0,
        })
    }

    /// Moves the socket to the calling thread's event loop, and gives it the buffer of an admitted peer.
    pub(crate) fn adopt(mut self) -> io::Result<Self> {
        self.input.resize(READ_BUFFER_BYTES, 0);
        Ok(Self { stream: TcpStream::from_std(self.stream.into_std()?)?, ..self })
    }

    pub(crate) fn socket(&self) -> &TcpStream {
        &self.stream
    }

    /// Received data that has not been consumed.
    #[inline]
    pub(crate) fn plain(&self) -> &[u8] {
        &self.input[self.plain.clone()]
    }

    #[inline]
    pub(crate) fn consume(&mut self, bytes: usize) {
        self.plain.start += bytes;
    }

    /// Ready when [`Self::plain`] is not empty.
    #[inline]
    pub(crate) fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.plain.is_empty() {
            match self.input[self.encrypted.clone()].first_chunk() {
                Some(header) if record_bytes(*header)? <= self.encrypted.len() => self.decrypt(*header)?,
                _ => ready!(self.poll_receive(context))?,
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.encrypted.start > 0 {
            self.input.copy_within(self.encrypted.clone(), 0);
            self.encrypted = 0..self.encrypted.len();
        }
        let mut room = ReadBuf::new(&mut self.input[self.encrypted.end..]);
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut room))?;
        let bytes = room.filled().len();
        self.encrypted.end += bytes;
        self.received_bytes += bytes as u64;
        Poll::Ready(if bytes == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) })
    }

    fn decrypt(&mut self, header: [u8; HEADER_BYTES]) -> io::Result<()> {
        let body = self.encrypted.start + HEADER_BYTES..self.encrypted.start + record_bytes(header)?;
        self.encrypted.start = body.end;
        let nonce = self.receiving.next_nonce();
        let opened =
            self.receiving.cipher.open_in_place(nonce, Aad::from(header), &mut self.input[body.clone()]);
        let padded = opened.map_err(|_| io::Error::other(Error::DecryptError))?;
        let length = padded.iter().rposition(|byte| *byte != 0).ok_or_else(unexpected)?;
        match (padded[length], &padded[..length]) {
            (APPLICATION_DATA, _) if self.message.is_empty() => self.plain = body.start..body.start + length,
            (HANDSHAKE, part) if self.message.len() <= handshake::MAX_HANDSHAKE_BYTES => {
                self.message.extend(part);
                self.handle_messages()?;
            }
            (ALERT, [_, CLOSE_NOTIFY]) => return Err(io::ErrorKind::UnexpectedEof.into()),
            (ALERT, [_, alert]) => return Err(io::Error::other(Error::AlertReceived((*alert).into()))),
            _ => return Err(unexpected()),
        }
        Ok(())
    }

    /// Handles the complete ones of the messages that may follow the handshake.
    #[cold]
    fn handle_messages(&mut self) -> io::Result<()> {
        while let [kind, high, middle, low, ref rest @ ..] = self.message[..] {
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;
            match (kind, rest) {
                _ if rest.len() < length => break,
                (NEW_SESSION_TICKET, _) => {}
                // It must end its record.
                (KEY_UPDATE, &[is_requested @ (0 | 1)]) if length == 1 => {
                    self.receiving = self.schedule.next_receiving()?;
                    if is_requested == 1 {
                        self.end_record()?;
                        // A key that is unused answers any number of requests.
                        if self.sending.sequence > 0 {
                            self.update_key()?;
                        }
                    }
                }
                _ => return Err(unexpected()),
            }
            self.message.drain(..4 + length);
        }
        Ok(())
    }

    /// Queues data until [`Self::poll_flush`].
    #[inline]
    pub(crate) fn write(&mut self, mut data: &[u8]) -> io::Result<()> {
        while !data.is_empty() {
            if self.output.len() == self.sealed {
                self.output.extend([0; HEADER_BYTES]);
            }
            let room = self.sealed + HEADER_BYTES + MAX_PLAIN_BYTES - self.output.len();
            let part;
            (part, data) = data.split_at(room.min(data.len()));
            self.output.extend_from_slice(part);
            if part.len() == room {
                self.end_record()?;
            }
        }
        Ok(())
    }

    /// The bytes that were queued since it was last flushed.
    #[inline]
    pub(crate) fn queued_bytes(&self) -> usize {
        self.output.len()
    }

    #[inline]
    pub(crate) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.end_record()?;
        while self.sent < self.sealed {
            self.sent += ready!(Pin::new(&mut self.stream).poll_write(context, &self.output[self.sent..]))?;
        }
        self.output.clear();
        (self.sent, self.sealed) = (0, 0);
        Poll::Ready(Ok(()))
    }

    #[inline]
    fn end_record(&mut self) -> io::Result<()> {
        if self.output.len() > self.sealed {
            self.encrypt(APPLICATION_DATA)?;
            if self.sending.sequence >= self.max_records {
                self.update_key()?;
            }
        }
        Ok(())
    }

    #[cold]
    fn update_key(&mut self) -> io::Result<()> {
        self.output.extend([0; HEADER_BYTES]);
        self.output.extend([KEY_UPDATE, 0, 0, 1, 0]);
        self.encrypt(HANDSHAKE)?;
        self.sending = self.schedule.next_sending()?;
        Ok(())
    }

    fn encrypt(&mut self, kind: u8) -> io::Result<()> {
        self.output.push(kind);
        let (header, body) = self.output[self.sealed..].split_at_mut(HEADER_BYTES);
        let [high, low] = ((body.len() + aead::MAX_TAG_LEN) as u16).to_be_bytes();
        header.copy_from_slice(&[APPLICATION_DATA, 3, 3, high, low]);
        let nonce = self.sending.next_nonce();
        let tag = self.sending.cipher.seal_in_place_separate_tag(nonce, Aad::from(header), body);
        self.output.extend_from_slice(tag.map_err(|_| io::Error::other(Error::EncryptError))?.as_ref());
        self.sealed = self.output.len();
        Ok(())
    }
}

impl Key {
    fn new((sequence, secrets): (u64, Secrets)) -> io::Result<Self> {
        let unusable = || io::Error::other("the TLS cipher is not supported");
        let (algorithm, key, iv) = match secrets {
            Secrets::Aes128Gcm { key, iv } => (&aead::AES_128_GCM, key, iv),
            Secrets::Aes256Gcm { key, iv } => (&aead::AES_256_GCM, key, iv),
            Secrets::Chacha20Poly1305 { key, iv } => (&aead::CHACHA20_POLY1305, key, iv),
            _ => return Err(unusable()),
        };
        let cipher = LessSafeKey::new(UnboundKey::new(algorithm, key.as_ref()).map_err(|_| unusable())?);
        Ok(Self { cipher, iv: iv.as_ref().try_into().map_err(|_| unusable())?, sequence })
    }

    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = self.iv;
        nonce[NONCE_LEN - 8..]
            .iter_mut()
            .zip(self.sequence.to_be_bytes())
            .for_each(|(iv, count)| *iv ^= count);
        self.sequence += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

impl<Data: Send> KeySchedule for KernelConnection<Data> {
    fn next_sending(&mut self) -> io::Result<Key> {
        Key::new(self.update_tx_secret().map_err(io::Error::other)?)
    }

    fn next_receiving(&mut self) -> io::Result<Key> {
        Key::new(self.update_rx_secret().map_err(io::Error::other)?)
    }
}

/// The length of a record, with its header.
fn record_bytes([.., high, low]: [u8; HEADER_BYTES]) -> io::Result<usize> {
    match HEADER_BYTES + usize::from(u16::from_be_bytes([high, low])) {
        bytes @ ..=MAX_RECORD_BYTES => Ok(bytes),
        _ => Err(io::Error::other(Error::PeerSentOversizedRecord)),
    }
}

fn unexpected() -> io::Error {
    io::Error::other(Error::InvalidMessage(InvalidMessage::InvalidContentType))
}

const HEADER_BYTES: usize = 5;
const MAX_PLAIN_BYTES: usize = 1 << 14;
const MAX_RECORD_BYTES: usize = HEADER_BYTES + MAX_PLAIN_BYTES + 256;
/// Half of the limit that rustls sets for AES-GCM.
const MAX_RECORDS: u64 = 1 << 23;
const READ_BUFFER_BYTES: usize = 8 * MAX_RECORD_BYTES;

const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const APPLICATION_DATA: u8 = 23;
const CLOSE_NOTIFY: u8 = 0;
const NEW_SESSION_TICKET: u8 = 4;
const KEY_UPDATE: u8 = 24;
