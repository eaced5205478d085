//! The identities of a logical unit and its initiators: the names in INQUIRY pages, transport IDs and reservations.

/// The identity of a logical unit, which is the same on every node that presents it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Human-readable name of the volume.
    pub volume: String,
    /// The volume's UUID, which no other volume ever has.
    pub uuid: [u8; 16],
    /// iSCSI name of the target that the logical unit belongs to.
    pub target_name: String,
    /// All target ports, of all nodes, ascending by their identifier; never empty.
    pub target_ports: Vec<TargetPort>,
    /// Product revision level, four ASCII characters.
    pub revision: [u8; 4],
    /// The physical block size in READ CAPACITY, in bytes: 4096, or 512 for hosts that do not support more.
    pub physical_block_bytes: u32,
    /// Whether the underlying disks are solid-state.
    pub non_rotating: bool,
}

impl Identity {
    /// The NAA 6 designator (SPC-4 section 7.8.6.6.5), from the UUID's random part. The company identifier has the
    /// locally administered bit set, so it cannot collide with an assigned one.
    pub fn naa(&self) -> [u8; 16] {
        naa(self.uuid)
    }

    /// The serial number: the UUID in hexadecimal.
    pub(crate) fn serial_number(&self) -> String {
        hex::encode(self.uuid)
    }
}

/// [`Identity::naa`] of the volume with this UUID.
pub fn naa(uuid: [u8; 16]) -> [u8; 16] {
    let mut naa = uuid;
    let last = uuid[15] ^ uuid[0] ^ uuid[1] ^ uuid[2] ^ uuid[3];
    naa[0] = 0x60 | LOCAL_COMPANY[0] >> 4;
    naa[1] = LOCAL_COMPANY[0] << 4 | LOCAL_COMPANY[1] >> 4;
    naa[2] = LOCAL_COMPANY[1] << 4 | LOCAL_COMPANY[2] >> 4;
    naa[3] = LOCAL_COMPANY[2] << 4 | uuid[3] & 0x0f;
    naa[15] = last;
    naa
}

/// An I_T nexus: one initiator port and one target port (SAM-5 section 4.7).
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Nexus {
    pub initiator: InitiatorPort,
    /// The target port that it came in through.
    pub target_port: TargetPort,
}

/// An iSCSI initiator port: name and ISID together (RFC 7143 section 4.4).
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct InitiatorPort {
    /// iSCSI name of the initiator node.
    pub name: String,
    /// Initiator part of the session identifier.
    pub isid: [u8; 6],
}

/// A target port: a portal group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TargetPort {
    /// RELATIVE TARGET PORT IDENTIFIER, unique among the target's ports on all nodes.
    pub relative_id: u16,
    /// iSCSI target portal group tag; also the target port group of ALUA.
    pub portal_group: u16,
}

/// The relative identifier that all NVMe paths share. No iSCSI port has it.
pub const ALL_PORTS: u16 = 0x8000;

/// A nexus that is attached to a logical unit: a handle, never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NexusId(pub(super) u64);

/// T10 VENDOR IDENTIFICATION.
pub(crate) const VENDOR: &[u8; 8] = b"GEMEL   ";
/// PRODUCT IDENTIFICATION.
pub(crate) const PRODUCT: &[u8; 16] = b"VOLUME          ";

const LOCAL_COMPANY: [u8; 3] = [0x02, 0x67, 0x6d];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn naa_has_type_6_and_tells_volumes_apart() {
        let identity = |uuid| Identity {
            volume: "v".into(),
            uuid,
            target_name: "iqn.2026-11.io.gemel:demo:v".into(),
            target_ports: vec![TargetPort { relative_id: 1, portal_group: 1 }],
            revision: *b"0001",
            physical_block_bytes: 4096,
            non_rotating: true,
        };
        let naa = identity([7; 16]).naa();
        assert_eq!(naa[0], 0x60);
        assert_eq!(naa[1], 0x26);
        for byte in 0..16 {
            let mut other = [7; 16];
            other[byte] ^= 1;
            assert_ne!(identity(other).naa(), naa, "byte {byte} of the UUID is lost");
        }
    }
}
