//! The client side of joining: contacts the node that issued the token.

use std::time::Duration;

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tonic::Request;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint};

use super::JOINING_PROTOCOL;
use super::protection::PoolProtection;
use super::token::JoinToken;
use crate::authority::MemberKey;
use crate::link::{HANDSHAKE_TIMEOUT, root_cause};
use crate::messages::joining_client::JoiningClient;
use crate::messages::{JoinRequest, JoinResponse, SeatKind as WireKind};
use crate::settings::PeerAddress;
use crate::tls::{any_node_name, is_distrust, server_name};
use gemel_cluster::name::{ClusterName, NodeName};
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::state::ClusterUuid;

/// What a machine receives when it joins.
pub struct Joined {
    pub cluster: ClusterName,
    pub uuid: ClusterUuid,
    /// The CA certificate.
    pub authority_certificate: String,
    /// Certificate of this machine.
    pub certificate: String,
    /// The CA key; only nodes receive it.
    pub authority_key: Option<String>,
    /// This member.
    pub own: PeerAddress,
    /// The other members.
    pub peers: Vec<PeerAddress>,
    /// How the pool of the node that answered is protected.
    pub protection: PoolProtection,
}

/// Why a machine could not join. The text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The node is unreachable.
    #[error(
        "cannot reach {0}; check that gemeld is running there (systemctl status gemeld) and that no firewall blocks \
         the port, then run this command again"
    )]
    Unreachable(String),
    /// A machine from a different cluster responded.
    #[error(
        "{0} does not belong to the cluster that issued the join token (its certificate is from a different CA); \
         nothing was sent to it. Check the address, and that the token is for this cluster"
    )]
    OtherCluster(String),
    /// The node rejected the request.
    #[error("{0}")]
    Refused(String),
    /// The node's response is invalid.
    #[error("invalid response from the node: {0}; use the same version of gemel on both machines")]
    BadAnswer(&'static str),
}

/// Presents the token to the node that issued it, at the first of its addresses that responds.
///
/// # Errors
/// [`JoinError`].
pub async fn join(token: &JoinToken, key: &MemberKey) -> Result<Joined, JoinError> {
    let mut client = JoiningClient::new(connect(token).await?).max_decoding_message_size(MAX_ANSWER_BYTES);
    let kind = match token.kind {
        SeatKind::Node => WireKind::Node,
        SeatKind::Witness => WireKind::Witness,
    };
    let mut request = Request::new(JoinRequest {
        protocol_version: JOINING_PROTOCOL,
        secret: token.secret.0.to_vec(),
        kind: kind.into(),
        name: token.name.to_string(),
        public_key: key.as_bytes().to_vec(),
        build: env!("CARGO_PKG_VERSION").to_owned(),
    });
    request.set_timeout(RESPONSE_TIMEOUT);
    let answer = tokio::time::timeout(RESPONSE_TIMEOUT, client.join(request)).await;
    let answer = answer.map_err(|_| JoinError::Unreachable(format!("{:?}", token.addresses)))?;
    let answer = answer.map_err(|status| match status.code() {
        tonic::Code::Unavailable | tonic::Code::Cancelled | tonic::Code::DeadlineExceeded => {
            let reason = format!("{} ({})", token.addresses.join(" or "), status.message());
            JoinError::Unreachable(reason)
        }
        _ => JoinError::Refused(status.message().to_owned()),
    })?;
    let protection = PoolProtection::read(answer.metadata());
    read(token, answer.into_inner(), protection)
}

async fn connect(token: &JoinToken) -> Result<Channel, JoinError> {
    let anchor = token.authority.trust_anchor(token.cluster);
    let anchor = anchor.map_err(|_| JoinError::BadAnswer("the CA key in the token is invalid"))?;
    let tls = ClientTlsConfig::new()
        .trust_anchor(anchor)
        .domain_name(any_node_name(token.cluster))
        .timeout(HANDSHAKE_TIMEOUT);
    let (mut failures, mut strangers) = (Vec::new(), Vec::new());
    for address in &token.addresses {
        let endpoint = Endpoint::from_shared(format!("https://{address}"))
            .and_then(|endpoint| endpoint.tls_config(tls.clone()))
            .map_err(|error| JoinError::Unreachable(format!("{address} ({})", root_cause(&error))))?;
        match tokio::time::timeout(RESPONSE_TIMEOUT, endpoint.connect_timeout(HANDSHAKE_TIMEOUT).connect())
            .await
        {
            Ok(Ok(channel)) => return Ok(channel),
            Ok(Err(error)) if is_distrust(&error) => strangers.push(address.clone()),
            Ok(Err(error)) => failures.push(format!("{address} ({})", root_cause(&error))),
            Err(_) => failures.push(format!("{address} (timed out)")),
        }
    }
    match strangers.is_empty() {
        true => Err(JoinError::Unreachable(failures.join(" or "))),
        false => Err(JoinError::OtherCluster(strangers.join(" and "))),
    }
}

/// Validates the response of a node that has been authenticated as part of the cluster.
fn read(token: &JoinToken, answer: JoinResponse, protection: PoolProtection) -> Result<Joined, JoinError> {
    let bad = |what: &'static str| move || JoinError::BadAnswer(what);
    if answer.cluster_uuid != token.cluster.to_string() {
        return Err(JoinError::BadAnswer("it is from a different cluster"));
    }
    check_authority(token, &answer.authority_certificate)
        .ok_or_else(bad("the CA certificate does not match the token"))?;
    check_certificate(token, &answer.certificate).ok_or_else(bad("the certificate is for another member"))?;
    let mut seats = Vec::new();
    for seat in &answer.seats {
        let name: NodeName =
            seat.name.parse().map_err(|_| JoinError::BadAnswer("a member name is invalid"))?;
        let (addresses, mirror) = (seat.addresses.clone(), seat.mirror.clone());
        let witness = seat.kind() == WireKind::Witness;
        seats.push(PeerAddress { name, addresses, mirror, witness });
    }
    let own = seats.iter().position(|seat| seat.name == token.name && seat.kind() == token.kind);
    let own = seats.remove(own.ok_or_else(bad("this machine is not among the members"))?);
    Ok(Joined {
        cluster: answer
            .cluster_name
            .parse()
            .map_err(|_| JoinError::BadAnswer("the cluster name is invalid"))?,
        uuid: token.cluster,
        authority_certificate: answer.authority_certificate,
        certificate: answer.certificate,
        authority_key: Some(answer.authority_key).filter(|key| !key.is_empty()),
        own,
        peers: seats,
        protection,
    })
}

fn check_authority(token: &JoinToken, pem: &str) -> Option<()> {
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let anchor = webpki::anchor_from_trusted_cert(&certificate).ok()?;
    let expected = token.authority.trust_anchor(token.cluster).ok()?;
    let is_same = (&anchor.subject, &anchor.subject_public_key_info)
        == (&expected.subject, &expected.subject_public_key_info);
    is_same.then_some(())
}

fn check_certificate(token: &JoinToken, pem: &str) -> Option<()> {
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let certificate = webpki::EndEntityCert::try_from(&certificate).ok()?;
    let name = server_name(&token.name, token.cluster);
    certificate.valid_dns_names().any(|valid| valid == name).then_some(())
}

/// The timeout for connecting, and for the response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_ANSWER_BYTES: usize = 1 << 20;
