//! Registers the node service with the kubelet, which calls `GetInfo` and then `NotifyRegistrationStatus`.
//!
//! The kubelet sends the socket's path as the `:authority`, which the `h2` crate refuses. So this reads HTTP/2 frames itself
//! (RFC 9113) and skips the headers: the first call has an empty message, and the second never has.

use std::time::Duration;

use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixListener;

use crate::{DRIVER, Failure};

#[derive(Clone, PartialEq, Message)]
struct PluginInfo {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, tag = "3")]
    endpoint: String,
    #[prost(string, repeated, tag = "4")]
    supported_versions: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    is_registered: bool,
    #[prost(string, tag = "2")]
    error: String,
}

/// Answers the kubelet, also after it has restarted. It tries again by itself after a failure.
pub(crate) async fn serve(listener: UnixListener, endpoint: &str) -> Result<(), Failure> {
    let info = PluginInfo {
        kind: "CSIPlugin".to_owned(),
        name: DRIVER.to_owned(),
        endpoint: endpoint.to_owned(),
        supported_versions: vec!["1.0.0".to_owned()],
    };
    loop {
        let ((stream, _), info) = (listener.accept().await?, info.encode_to_vec());
        tokio::spawn(async move { tokio::time::timeout(TIMEOUT, converse(stream, &info)).await });
    }
}

async fn converse(mut stream: impl AsyncRead + AsyncWrite + Unpin, info: &[u8]) -> std::io::Result<()> {
    stream.write_all(&frame(SETTINGS, 0, 0, &[])).await?;
    stream.read_exact(&mut [0; PREFACE_BYTES]).await?;
    let mut request = Vec::new();
    loop {
        let [high, middle, low, kind] = stream.read_u32().await?.to_be_bytes();
        let (flags, id) = (stream.read_u8().await?, stream.read_u32().await?);
        if high > 0 || request.len() > MAX_REQUEST_BYTES {
            return Err(std::io::ErrorKind::InvalidData.into());
        }
        let mut payload = vec![0; u16::from_be_bytes([middle, low]).into()];
        stream.read_exact(&mut payload).await?;
        match kind {
            SETTINGS if flags & ACK == 0 => stream.write_all(&frame(SETTINGS, ACK, 0, &[])).await?,
            PING if flags & ACK == 0 => stream.write_all(&frame(PING, ACK, 0, &payload)).await?,
            DATA if flags & END_STREAM == 0 => request.extend(payload),
            DATA => {
                request.extend(payload);
                let message = request.get(GRPC_PREFIX_BYTES..).unwrap_or_default();
                match RegistrationStatus::decode(message).ok().filter(|_| !message.is_empty()) {
                    Some(status) if status.is_registered => tracing::info!("registered with the kubelet"),
                    Some(status) => {
                        tracing::warn!(reason = status.error, "the kubelet has refused the registration")
                    }
                    None => {}
                }
                stream.write_all(&response(id, if message.is_empty() { info } else { &[] })).await?;
                request.clear();
            }
            _ => {}
        }
    }
}

fn response(id: u32, message: &[u8]) -> Vec<u8> {
    // In HPACK (RFC 7541): `:status: 200` and `content-type` from the static table, and one literal field.
    let (head, trailer) = (b"\x88\x0f\x10\x10application/grpc", b"\x00\x0bgrpc-status\x010");
    let body = [&[0][..], &length(message).to_be_bytes(), message].concat();
    [
        frame(HEADERS, END_HEADERS, id, head),
        frame(DATA, 0, id, &body),
        frame(HEADERS, END_HEADERS | END_STREAM, id, trailer),
    ]
    .concat()
}

fn frame(kind: u8, flags: u8, id: u32, payload: &[u8]) -> Vec<u8> {
    [&length(payload).to_be_bytes()[1..], &[kind, flags], &id.to_be_bytes(), payload].concat()
}

fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PREFACE_BYTES: usize = 24;
const GRPC_PREFIX_BYTES: usize = 5;
const MAX_REQUEST_BYTES: usize = 16 << 10;
/// The kubelet calls the node service between its two calls.
const TIMEOUT: Duration = Duration::from_secs(300);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_grpc_client_gets_both_answers() {
        let place = tempfile::tempdir().unwrap();
        let socket = place.path().join("socket");
        let listener = UnixListener::bind(&socket).unwrap();
        tokio::spawn(async move { serve(listener, "/csi.sock").await.is_ok() });
        let endpoint = tonic::transport::Endpoint::try_from(format!("unix://{}", socket.display())).unwrap();
        let mut client = tonic::client::Grpc::new(endpoint.connect().await.unwrap());
        for (is_registered, name) in [(false, DRIVER), (true, "")] {
            let request = tonic::Request::new(RegistrationStatus { is_registered, error: String::new() });
            client.ready().await.unwrap();
            let answer =
                client.unary(request, "/any/Call".parse().unwrap(), tonic_prost::ProstCodec::default()).await;
            let info: PluginInfo = answer.unwrap().into_inner();
            assert_eq!(info.name, name);
        }
    }
}
