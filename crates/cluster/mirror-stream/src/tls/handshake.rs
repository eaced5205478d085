//! The TLS handshake. rustls gets one record at a time, so that it holds no data when it hands over its keys.

use std::io;
use std::ops::Deref;
use std::sync::Arc;

use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeTlsData, UnbufferedConnectionCommon, UnbufferedStatus};
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{HEADER_BYTES, Tls, record_bytes};

/// A connection, and the certificates of its other end.
type Established = (Tls, Option<Vec<CertificateDer<'static>>>);

impl Tls {
    pub(crate) async fn connect(
        mut stream: TcpStream,
        mut config: ClientConfig,
        name: ServerName<'static>,
    ) -> io::Result<Established> {
        config.enable_secret_extraction = true;
        let mut client = UnbufferedClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
        exchange(&mut stream, &mut client, |client, input| client.process_tls_records(input)).await?;
        let certificates = client.peer_certificates().map(<[_]>::to_vec);
        Ok((Self::new(stream, client.dangerous_into_kernel_connection())?, certificates))
    }

    pub(crate) async fn accept(mut stream: TcpStream, mut config: ServerConfig) -> io::Result<Established> {
        config.enable_secret_extraction = true;
        let mut server = UnbufferedServerConnection::new(Arc::new(config)).map_err(io::Error::other)?;
        exchange(&mut stream, &mut server, |server, input| server.process_tls_records(input)).await?;
        let certificates = server.peer_certificates().map(<[_]>::to_vec);
        Ok((Self::new(stream, server.dangerous_into_kernel_connection())?, certificates))
    }
}

async fn exchange<Data, End: Deref<Target = UnbufferedConnectionCommon<Data>>>(
    stream: &mut TcpStream,
    end: &mut End,
    process: for<'c, 'i> fn(&'c mut End, &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Data>,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (mut input, mut output) = (Vec::new(), Vec::new());
    loop {
        let UnbufferedStatus { discard, state } = process(end, &mut input);
        let is_waiting =
            matches!(state, Ok(ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_)));
        let handled = state.map_err(io::Error::other).and_then(|state| match state {
            ConnectionState::EncodeTlsData(record) => encode(record, &mut output),
            ConnectionState::TransmitTlsData(transmission) => {
                transmission.done();
                Ok(())
            }
            _ if is_waiting => Ok(()),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        });
        input.drain(..discard);
        if handled.is_err() {
            // The alert tells the other end why.
            while end.wants_write()
                && let Ok(ConnectionState::EncodeTlsData(record)) = process(end, &mut input).state
            {
                encode(record, &mut output)?;
            }
            let _ = linger(stream, &output).await;
            return handled;
        }
        if is_waiting {
            stream.write_all(&std::mem::take(&mut output)).await?;
            if !end.is_handshaking() {
                return Ok(());
            }
            read_record(stream, &mut input).await?;
        }
    }
}

fn encode<Data>(mut record: EncodeTlsData<'_, Data>, output: &mut Vec<u8>) -> io::Result<()> {
    let start = output.len();
    output.resize(start + super::MAX_RECORD_BYTES, 0);
    let length = record.encode(&mut output[start..]).map_err(io::Error::other)?;
    output.truncate(start + length);
    Ok(())
}

async fn read_record(stream: &mut TcpStream, input: &mut Vec<u8>) -> io::Result<()> {
    let (start, mut header) = (input.len(), [0; HEADER_BYTES]);
    stream.read_exact(&mut header).await?;
    if start > MAX_HANDSHAKE_BYTES {
        return Err(io::Error::other(rustls::Error::PeerSentOversizedRecord));
    }
    input.extend(header);
    input.resize(start + record_bytes(header)?, 0);
    stream.read_exact(&mut input[start + HEADER_BYTES..]).await.map(drop)
}

/// Sends the last records. Closing with unread input would reset the connection before the other end has read them.
async fn linger(stream: &mut TcpStream, output: &[u8]) -> io::Result<()> {
    stream.write_all(output).await?;
    stream.shutdown().await?;
    let (mut rest, mut nowhere) = (stream.take(MAX_HANDSHAKE_BYTES as u64), tokio::io::sink());
    tokio::time::timeout(LINGER, tokio::io::copy(&mut rest, &mut nowhere)).await?.map(drop)
}

/// The limit on a handshake message that spans records.
pub(super) const MAX_HANDSHAKE_BYTES: usize = 64 << 10;
const LINGER: std::time::Duration = std::time::Duration::from_millis(100);
