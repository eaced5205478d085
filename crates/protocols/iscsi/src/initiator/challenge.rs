//! The initiator's credentials for CHAP (RFC 1994 and RFC 7143 section 12.1.3).

/// A name and the secret that proves it. The secret is never shown.
#[derive(Clone)]
pub struct ChapSecret {
    /// CHAP_N.
    pub name: String,
    pub secret: Vec<u8>,
}

impl std::fmt::Debug for ChapSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ChapSecret({})", self.name)
    }
}
