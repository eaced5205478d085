//! DH-HMAC-CHAP (NVMe 2.0 section 8.13.5), for one queue. It uses the group ffdhe2048 if the host offers it.

use crypto_bigint::modular::{FixedMontyForm, FixedMontyParams};
use crypto_bigint::{Odd, U256, U2048};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256, Sha384, Sha512};
use subtle::ConstantTimeEq;

use crate::fields::{Fields, Put};
use gemel_base::dhchap_key::DhchapKey;

/// The keys of a host.
#[derive(Clone)]
pub struct Keys {
    /// Authenticates the host.
    pub host: DhchapKey,
    /// Authenticates the controller, if the host asks for that.
    pub controller: Option<DhchapKey>,
}

/// Why an authentication has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The host has another key.
    WrongKey,
    /// The host wants the controller to authenticate, which has no key.
    NoControllerKey,
    /// The host has rejected the controller.
    Rejected,
    /// A message is invalid or out of order, or offers nothing that is supported. The value is the explanation code.
    Protocol(u8),
}

/// The controller's side. A host may begin again at any time.
pub(crate) struct Authentication {
    /// Accepted beside the present keys, newest first.
    former: Vec<Keys>,
    keys: Keys,
    /// The keys of the last transaction that succeeded.
    used: Option<Keys>,
    /// As the host has spelled them.
    host: String,
    subsystem: String,
    transaction: u16,
    stage: Stage,
    /// The message that the host fetches next.
    outgoing: Option<Vec<u8>>,
}

enum Stage {
    Idle,
    Challenged {
        hash: Hash,
        challenge: Vec<u8>,
        sequence: u32,
        exponent: Option<U256>,
    },
    /// The host has proven its key, and may still reject the controller.
    Answered(Keys),
    Done,
    Failed(Failure),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Hash(pub(crate) u8);

impl Authentication {
    pub(crate) fn new(keys: Keys, host: &str, subsystem: &str) -> Self {
        let (host, subsystem) = (host.to_owned(), subsystem.to_owned());
        Self {
            keys,
            former: Vec::new(),
            used: None,
            host,
            subsystem,
            transaction: 0,
            stage: Stage::Idle,
            outgoing: None,
        }
    }

    /// Replaces the keys, unless the host has none any more.
    pub(crate) fn set_keys(&mut self, keys: Option<Keys>, former: Vec<Keys>) {
        self.former = former;
        keys.into_iter().for_each(|keys| self.keys = keys);
    }

    pub(crate) fn used_keys(&self) -> Option<Keys> {
        self.used.clone()
    }

    /// Handles the data of Authentication Send.
    pub(crate) fn handle(&mut self, message: &[u8], random: [u8; RANDOM_BYTES]) {
        let next = match (message, std::mem::replace(&mut self.stage, Stage::Idle)) {
            (_, Stage::Failed(failure)) => Err(failure),
            _ if message.len() < 8 => Err(Failure::Protocol(INCORRECT_PAYLOAD)),
            ([0, 0, ..], Stage::Idle | Stage::Done) => self.negotiate(message, random),
            _ if message.u16_at(4) != self.transaction => Err(Failure::Protocol(INCORRECT_PAYLOAD)),
            // Linux takes two new keys one after the other, and authenticates again in between.
            ([0, 0xf0, ..], Stage::Answered(_)) if self.used.is_some() => Ok(Stage::Idle),
            ([0, 0xf0, ..], _) => Err(Failure::Rejected),
            ([1, 2, ..], Stage::Challenged { hash, challenge, sequence, exponent }) => {
                self.check_reply(message, (hash, &challenge, sequence), exponent)
            }
            ([1, 4, ..], Stage::Answered(keys)) => {
                self.used = Some(keys);
                Ok(Stage::Done)
            }
            ([1, 4, ..], Stage::Done) => Ok(Stage::Done),
            _ => Err(Failure::Protocol(INCORRECT_MESSAGE)),
        };
        self.stage = next.unwrap_or_else(|failure| {
            let mut message = self.message([0, 0xf1], 8);
            message.put(6, [1, if let Failure::Protocol(code) = failure { code } else { 1 }]);
            self.outgoing = (failure != Failure::Rejected).then_some(message);
            Stage::Failed(failure)
        });
    }

    /// The data of Authentication Receive.
    pub(crate) fn take_message(&mut self) -> Option<Vec<u8>> {
        self.outgoing.take()
    }

    /// The result, once the host has been told.
    pub(crate) fn outcome(&self) -> Option<Result<(), Failure>> {
        match (&self.stage, &self.outgoing) {
            (Stage::Done, None) => Some(Ok(())),
            (Stage::Failed(failure), None) => Some(Err(*failure)),
            _ => None,
        }
    }

    /// Why it has failed, even if the host has not been told.
    pub(crate) fn failure(&self) -> Option<Failure> {
        if let Stage::Failed(failure) = self.stage { Some(failure) } else { None }
    }

    fn negotiate(&mut self, message: &[u8], random: [u8; RANDOM_BYTES]) -> Result<Stage, Failure> {
        self.transaction = message.u16_at(4);
        let unusable = |code| Failure::Protocol(code);
        (message[6] == 0).then_some(()).ok_or(unusable(CONCATENATION_MISMATCH))?;
        let mut offers = message[8..].as_chunks::<64>().0.iter().take(message[7].into());
        let offer = offers.find(|offer| offer[0] == 1).ok_or(unusable(PROTOCOL_UNUSABLE))?;
        let (hashes, groups) =
            (&offer[4..][..offer[2].min(30).into()], &offer[34..][..offer[3].min(30).into()]);
        let hash = [self.keys.host.hash, 1, 2, 3].into_iter().find(|id| *id != 0 && hashes.contains(id));
        let hash = Hash(hash.ok_or(unusable(HASH_UNUSABLE))?);
        let group =
            [FFDHE2048, 0].into_iter().find(|id| groups.contains(id)).ok_or(unusable(GROUP_UNUSABLE))?;
        let (challenge, sequence) = (random[..hash.bytes()].to_vec(), random.u32_at(64).max(1));
        let exponent = (group == FFDHE2048).then(|| U256::from_be_slice(&random[68..]));
        let public = exponent.map_or_else(Vec::new, |exponent| power(&U2048::from_u8(2), &exponent));
        let mut answer = self.message([1, 1], 16);
        answer.put(6, [hash.bytes() as u8, 0, hash.0, group]);
        answer.put(10, (public.len() as u16).to_le_bytes());
        answer.put(12, sequence.to_le_bytes());
        self.outgoing = Some([answer, challenge.clone(), public].concat());
        Ok(Stage::Challenged { hash, challenge, sequence, exponent })
    }

    fn check_reply(
        &mut self,
        message: &[u8],
        (hash, challenge, sequence): (Hash, &[u8], u32),
        exponent: Option<U256>,
    ) -> Result<Stage, Failure> {
        let (length, public_bytes, invalid) =
            (hash.bytes(), exponent.map_or(0, |_| U2048::BYTES), Failure::Protocol(INCORRECT_PAYLOAD));
        let values = message.get(16..16 + 2 * length + public_bytes).ok_or(invalid)?;
        if (usize::from(message[6]), usize::from(message.u16_at(10))) != (length, public_bytes) {
            return Err(invalid);
        }
        let (response, own_challenge, public) =
            (&values[..length], &values[length..2 * length], &values[2 * length..]);
        let secret = exponent.map(|exponent| shared_secret(public, &exponent).ok_or(invalid)).transpose()?;
        let round = Round { hash, transaction: self.transaction, secret };
        let is_proven = |keys: &&Keys| {
            let names = ["HostHost", &self.host, &self.subsystem];
            bool::from(round.response(&keys.host, (challenge, sequence), names).ct_eq(response))
        };
        let keys =
            [&self.keys].into_iter().chain(&self.former).find(is_proven).ok_or(Failure::WrongKey)?.clone();
        let (mut answer, is_mutual) = (self.message([1, 3], 16), message[8] == 1);
        answer.put(6, [length as u8, 0, is_mutual.into()]);
        if is_mutual {
            let key = keys.controller.as_ref().ok_or(Failure::NoControllerKey)?;
            (own_challenge != challenge).then_some(()).ok_or(invalid)?;
            answer.extend(round.response(
                key,
                (own_challenge, message.u32_at(12)),
                ["Controller", &self.subsystem, &self.host],
            ));
        }
        self.outgoing = Some(answer);
        if is_mutual {
            return Ok(Stage::Answered(keys));
        }
        self.used = Some(Keys { controller: None, ..keys });
        Ok(Stage::Done)
    }

    fn message(&self, kind: [u8; 2], length: usize) -> Vec<u8> {
        let mut message = vec![0; length];
        message.put(0, kind);
        message.put(4, self.transaction.to_le_bytes());
        message
    }
}

/// What both responses of a transaction share.
pub(crate) struct Round {
    pub(crate) hash: Hash,
    pub(crate) transaction: u16,
    pub(crate) secret: Option<Vec<u8>>,
}

impl Round {
    /// The response of the side named `own` to the side named `other`.
    pub(crate) fn response(
        &self,
        key: &DhchapKey,
        (challenge, sequence): (&[u8], u32),
        [role, own, other]: [&str; 3],
    ) -> Vec<u8> {
        let key = match key.hash {
            0 => key.bytes.clone(),
            id => Hash(id).mac(&key.bytes, &[own.as_bytes(), b"NVMe-over-Fabrics"]),
        };
        let augmented =
            self.secret.as_ref().map(|secret| self.hash.mac(&self.hash.digest(secret), &[challenge]));
        let (challenge, sequence, transaction) = (
            augmented.as_deref().unwrap_or(challenge),
            sequence.to_le_bytes(),
            self.transaction.to_le_bytes(),
        );
        self.hash.mac(
            &key,
            &[
                challenge,
                &sequence,
                &transaction,
                &[0],
                role.as_bytes(),
                own.as_bytes(),
                &[0],
                other.as_bytes(),
            ],
        )
    }
}

impl Hash {
    fn bytes(self) -> usize {
        16 + 16 * usize::from(self.0)
    }

    fn digest(self, data: &[u8]) -> Vec<u8> {
        match self.0 {
            1 => Sha256::digest(data).to_vec(),
            2 => Sha384::digest(data).to_vec(),
            _ => Sha512::digest(data).to_vec(),
        }
    }

    fn mac(self, key: &[u8], parts: &[&[u8]]) -> Vec<u8> {
        fn with<M: Mac + KeyInit>(key: &[u8], parts: &[&[u8]]) -> Vec<u8> {
            let mac = M::new_from_slice(key).expect("HMAC takes keys of any length");
            parts.iter().fold(mac, Mac::chain_update).finalize().into_bytes().to_vec()
        }
        match self.0 {
            1 => with::<Hmac<Sha256>>(key, parts),
            2 => with::<Hmac<Sha384>>(key, parts),
            _ => with::<Hmac<Sha512>>(key, parts),
        }
    }
}

/// `None` if the other side's value would force the result (RFC 7919 section 5.1).
fn shared_secret(public: &[u8], exponent: &U256) -> Option<Vec<u8>> {
    let public = U2048::from_be_slice(public);
    (public > U2048::ONE && public < PRIME.wrapping_sub(&U2048::ONE)).then(|| power(&public, exponent))
}

fn power(base: &U2048, exponent: &U256) -> Vec<u8> {
    let group = FixedMontyParams::new_vartime(Odd::new(PRIME).expect("the prime is odd"));
    FixedMontyForm::new(base, &group).pow(exponent).retrieve().to_be_bytes().to_vec()
}

/// A challenge, a sequence number and an exponent.
pub(crate) const RANDOM_BYTES: usize = 64 + 4 + 32;

const PROTOCOL_UNUSABLE: u8 = 2;
const CONCATENATION_MISMATCH: u8 = 3;
const HASH_UNUSABLE: u8 = 4;
const GROUP_UNUSABLE: u8 = 5;
const INCORRECT_PAYLOAD: u8 = 6;
const INCORRECT_MESSAGE: u8 = 7;

const FFDHE2048: u8 = 1;
/// RFC 7919 appendix A.1.
const PRIME: U2048 = U2048::from_be_hex(concat!(
    "FFFFFFFFFFFFFFFFADF85458A2BB4A9AAFDC5620273D3CF1D8B9C583CE2D3695A9E13641146433FBCC939DCE249B3EF9",
    "7D2FE363630C75D8F681B202AEC4617AD3DF1ED5D5FD65612433F51F5F066ED0856365553DED1AF3B557135E7F57C935",
    "984F0C70E0E68B77E2A689DAF3EFE8721DF158A136ADE73530ACCA4F483A797ABC0AB182B324FB61D108A94BB2C8E3FB",
    "B96ADAB760D7F4681D4F42A3DE394DF4AE56EDE76372BB190B07A7C8EE0A6D709E02FCE1CDF7E2ECC03404CD28342F61",
    "9172FE9CE98583FF8E4F1232EEF28183C3FE3B1B4C6FAD733BB5FCBC2EC22005C58EF1837D1683B2C6F34A26C1B2EFFA",
    "886B423861285C97FFFFFFFFFFFFFFFF",
));
