//! Runs the handshake of rustls, one record at a time, so that nothing beyond its end is read.

use std::io;

use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::CertificateDer;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::records::{HEADER_BYTES, KeySchedule, Records, payload_length};
use super::{Transport, invalid};
use crate::socket::Socket;

/// An established connection, and the certificates that the peer has proven.
pub(crate) type Established = (Transport, Vec<CertificateDer<'static>>);

pub(crate) async fn connect(
    mut connection: UnbufferedClientConnection,
    mut socket: Socket,
) -> io::Result<Established> {
    run(&mut socket, |input, output| advance(connection.process_tls_records(input), output)).await?;
    let certificates = connection.peer_certificates().unwrap_or_default().to_vec();
    let (secrets, schedule) = connection.dangerous_into_kernel_connection().map_err(invalid)?;
    Ok((
        Transport::new(socket, Records::new(secrets, KeySchedule::Client(schedule)).map_err(invalid)?),
        certificates,
    ))
}

pub(crate) async fn accept(
    mut connection: UnbufferedServerConnection,
    mut socket: Socket,
) -> io::Result<Established> {
    run(&mut socket, |input, output| advance(connection.process_tls_records(input), output)).await?;
    let certificates = connection.peer_certificates().unwrap_or_default().to_vec();
    // This fails unless the handshake is complete.
    let (secrets, schedule) = connection.dangerous_into_kernel_connection().map_err(invalid)?;
    Ok((
        Transport::new(socket, Records::new(secrets, KeySchedule::Server(schedule)).map_err(invalid)?),
        certificates,
    ))
}

enum Step {
    Again,
    Read,
    Done,
}

/// The bytes of input that were consumed, and what comes next.
type Advanced = (usize, io::Result<Step>);

async fn run(
    socket: &mut Socket,
    mut advance: impl FnMut(&mut [u8], &mut Vec<u8>) -> Advanced,
) -> io::Result<()> {
    let (mut input, mut output) = (Vec::new(), Vec::new());
    loop {
        let (consumed, step) = advance(&mut input, &mut output);
        input.drain(..consumed);
        match step {
            Ok(Step::Again) => continue,
            Ok(_) => socket.write_all(&std::mem::take(&mut output)).await?,
            Err(_) => {
                // An alert tells the peer why.
                drop(advance(&mut input, &mut output));
                drop(socket.write_all(&output).await);
            }
        }
        if matches!(step?, Step::Done) {
            return if input.is_empty() { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) };
        }
        let mut header = [0; HEADER_BYTES];
        socket.read_exact(&mut header).await?;
        let (start, length) = (input.len() + HEADER_BYTES, payload_length(&header).map_err(invalid)?);
        if start + length > MAX_INPUT_BYTES {
            return Err(invalid(rustls::Error::PeerSentOversizedRecord));
        }
        input.extend(header);
        input.resize(start + length, 0);
        socket.read_exact(&mut input[start..]).await?;
    }
}

fn advance<Side>(status: UnbufferedStatus<'_, '_, Side>, output: &mut Vec<u8>) -> Advanced {
    let step = match status.state {
        Ok(ConnectionState::EncodeTlsData(mut data)) => {
            let start = output.len();
            if let Err(EncodeError::InsufficientSize(lack)) = data.encode(&mut []) {
                output.resize(start + lack.required_size, 0);
            }
            data.encode(&mut output[start..]).map(|_| Step::Again).map_err(invalid)
        }
        // The output is sent before the next read.
        Ok(ConnectionState::TransmitTlsData(data)) => {
            data.done();
            Ok(Step::Again)
        }
        Ok(ConnectionState::BlockedHandshake) => Ok(Step::Read),
        Ok(ConnectionState::WriteTraffic(_)) => Ok(Step::Done),
        Ok(_) => Err(io::ErrorKind::ConnectionAborted.into()),
        Err(error) => Err(invalid(error)),
    };
    (status.discard, step)
}

/// The records of one handshake message.
const MAX_INPUT_BYTES: usize = 64 << 10;
