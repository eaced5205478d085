//! The hello: the first frame in each direction of every stream between members. It identifies the sender.

use tonic::{Code, Status};

use super::messages::{Hello, SeatKind as WireKind};
use super::settings::PeerAddress;
use crate::status;
use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::raft::MemberId;
use gemel_cluster::state::ClusterUuid;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_cluster::versions::{OLDEST_CONTROL, Protocol, SupportedVersions, Versions};
use gemel_message::message;

/// The identity that this member presents to the others.
#[derive(Clone, Debug)]
pub struct LocalIdentity {
    pub cluster: ClusterUuid,
    /// The member's name.
    pub name: NodeName,
    /// Node or witness.
    pub kind: SeatKind,
    /// The ID of its current incarnation.
    pub member: MemberId,
    /// The protocol versions that it supports.
    pub speaks: SupportedVersions,
}

/// A configured member whose hello has been accepted.
#[derive(Clone, Debug)]
pub struct PeerIdentity {
    /// The member's name.
    pub name: NodeName,
    /// The ID of its current incarnation.
    pub member: MemberId,
    /// Node or witness.
    pub kind: SeatKind,
    /// Its software version.
    pub build: String,
    /// The protocol versions that it supports.
    pub speaks: Versions,
    /// The negotiated protocol version.
    pub version: u32,
    /// The key of its certificate, if it opened the connection.
    pub key: Option<KeyFingerprint>,
}

impl LocalIdentity {
    /// The hello to send.
    pub fn hello(&self, protocol: Protocol) -> Hello {
        let versions = self.speaks.of(protocol);
        let kind = match self.kind {
            SeatKind::Node => WireKind::Node,
            SeatKind::Witness => WireKind::Witness,
        };
        Hello {
            protocol_version: versions.newest(),
            oldest_protocol_version: versions.oldest(),
            cluster_uuid: self.cluster.to_string(),
            name: self.name.to_string(),
            member_id: self.member.0,
            build: env!("CARGO_PKG_VERSION").to_owned(),
            kind: kind.into(),
        }
    }

    /// Validates another member's hello. The caller must check that the member's certificate matches its name.
    ///
    /// # Errors
    /// The status to reject the connection with.
    pub fn check(
        &self,
        hello: &Hello,
        protocol: Protocol,
        known: &[PeerAddress],
    ) -> Result<PeerIdentity, Status> {
        let (own, build) = (self.speaks.of(protocol), sanitize(&hello.build));
        let supported = Versions::new(hello.oldest_protocol_version, hello.protocol_version)
            .ok_or_else(|| status::new(Code::InvalidArgument, message!("hello-no-version")))?;
        if protocol == Protocol::Control && supported.newest() < OLDEST_CONTROL {
            let too_old = message!("hello-release-too-old", peer = sanitize(&hello.name), build);
            return Err(status::new(Code::FailedPrecondition, too_old));
        }
        let version = supported.agree(own).ok_or_else(|| {
            status::new(
                Code::FailedPrecondition,
                message!(
                    "hello-version-mismatch",
                    peer = sanitize(&hello.name),
                    build,
                    supported,
                    protocol,
                    member = self.name,
                    own_build = env!("CARGO_PKG_VERSION"),
                    own,
                ),
            )
        })?;
        if hello.cluster_uuid != self.cluster.to_string() {
            return Err(status::new(
                Code::FailedPrecondition,
                message!(
                    "hello-other-cluster",
                    peer = hello.name,
                    peer_cluster = hello.cluster_uuid,
                    member = self.name,
                    cluster = self.cluster,
                ),
            ));
        }
        let peer = known.iter().find(|peer| peer.name.as_str() == hello.name).ok_or_else(|| {
            let peer = sanitize(&hello.name);
            status::new(Code::PermissionDenied, message!("hello-unknown-member", member = self.name, peer))
        })?;
        let kind = match hello.kind() {
            WireKind::Node => SeatKind::Node,
            WireKind::Witness => SeatKind::Witness,
            WireKind::Unspecified => {
                return Err(status::new(Code::InvalidArgument, message!("member-kind-unspecified")));
            }
        };
        if kind != peer.kind() || hello.member_id == 0 {
            return Err(status::new(
                Code::PermissionDenied,
                message!("hello-kind-mismatch", peer = hello.name),
            ));
        }
        let (name, member) = (peer.name.clone(), MemberId(hello.member_id));
        Ok(PeerIdentity { name, member, kind, build, speaks: supported, version, key: None })
    }
}

/// Makes untrusted text safe to display.
fn sanitize(text: &str) -> String {
    text.chars().filter(|character| !character.is_control()).take(64).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_hello_gets_a_reason() {
        let own = LocalIdentity {
            cluster: ClusterUuid([1; 16]),
            name: "a".parse().unwrap(),
            kind: SeatKind::Node,
            member: MemberId(1),
            speaks: SupportedVersions::default(),
        };
        let known =
            [PeerAddress { name: "b".parse().unwrap(), addresses: vec![], mirror: vec![], witness: false }];
        let other = LocalIdentity { name: "b".parse().unwrap(), member: MemberId(2), ..own.clone() };
        let good = other.hello(Protocol::Control);
        let peer_identity = own.check(&good, Protocol::Control, &known).unwrap();
        let newest = own.speaks.of(Protocol::Control).newest();
        assert_eq!(
            (peer_identity.name.as_str(), peer_identity.member, peer_identity.version),
            ("b", MemberId(2), newest)
        );
        // 1.1.0, while its cluster is still in an old format.
        let previous = Hello { protocol_version: 16, oldest_protocol_version: 8, ..good.clone() };
        assert_eq!(own.check(&previous, Protocol::Control, &known).unwrap().version, 16);
        // A newer release that still supports this release's version.
        let newer = Hello { protocol_version: newest + 1, oldest_protocol_version: 1, ..good.clone() };
        assert_eq!(own.check(&newer, Protocol::Control, &known).unwrap().version, newest);
        let cases = [
            (
                Hello {
                    protocol_version: 99,
                    oldest_protocol_version: 98,
                    build: "9.1".into(),
                    ..good.clone()
                },
                "b (gemel 9.1) supports versions 98 to 99 of the control protocol, but a (gemel",
            ),
            (
                Hello {
                    protocol_version: 15,
                    oldest_protocol_version: 1,
                    build: "1.0.0".into(),
                    ..good.clone()
                },
                "b runs gemel 1.0.0, which is too old for this release: upgrade every member to 1.1.0 first",
            ),
            (Hello { protocol_version: 0, oldest_protocol_version: 0, ..good.clone() }, "no valid protocol"),
            (Hello { protocol_version: 1, oldest_protocol_version: 2, ..good.clone() }, "no valid protocol"),
            (Hello { cluster_uuid: "0".repeat(32), ..good.clone() }, "belongs to cluster 0000"),
            (Hello { name: "x".into(), ..good.clone() }, "has no member"),
            (Hello { kind: WireKind::Witness.into(), ..good.clone() }, "different role"),
            (Hello { kind: 9, ..good.clone() }, "neither"),
            (Hello { member_id: 0, ..good }, "different role"),
        ];
        for (hello, reason) in cases {
            let status = own.check(&hello, Protocol::Control, &known).unwrap_err();
            assert!(status.message().contains(reason), "{status}");
        }
    }
}
