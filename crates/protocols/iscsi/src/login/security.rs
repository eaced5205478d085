//! The security negotiation stage (RFC 7143 sections 6.3.2 and 12).
//!
//! Guarantees: no initiator leaves this stage without meeting the policy's [`Authentication`]. Each step of CHAP is
//! accepted once, in order.

use super::chap::{Algorithm, Challenge, MAXIMUM_CHALLENGE_LENGTH, MAXIMUM_RESPONSE_LENGTH};
use super::negotiation::{NOT_UNDERSTOOD, OperationalKey, REJECT};
use super::{LoginFailure, LoginFault, LoginRandom};
use crate::policy::{Authentication, Credentials};
use crate::text::{KeyValue, TextWriter, binary_text, parse_binary, parse_number};

/// The security stage, with the progress of authentication.
#[derive(Debug)]
pub(super) struct SecurityStage {
    proof: Proof,
    /// Accepted beside the present credentials.
    former: Vec<Credentials>,
}

/// The steps of authentication. A step is left only when it succeeds.
#[derive(Debug)]
enum Proof {
    /// AuthMethod has not been agreed on.
    Method(Authentication),
    /// CHAP was agreed on; CHAP_A is awaited.
    Algorithm(Credentials),
    /// A challenge is out; CHAP_N and CHAP_R are awaited.
    Response(Credentials, Challenge),
    /// Authentication is complete, with the credentials that were used.
    Complete(Option<Credentials>),
}

impl SecurityStage {
    pub(super) fn new(authentication: Authentication, former: Vec<Credentials>) -> Self {
        Self { proof: Proof::Method(authentication), former }
    }

    pub(super) fn into_used_credentials(self) -> Option<Credentials> {
        if let Proof::Complete(used) = self.proof { used } else { None }
    }

    /// Whether the initiator may go on to the next stage now.
    pub(super) fn may_leave(&self) -> bool {
        matches!(self.proof, Proof::Complete(_) | Proof::Method(Authentication::None))
    }

    /// Handles the keys of one request, except those that `login` has consumed, and returns the next state.
    pub(super) fn handle_keys(
        self,
        keys: &[KeyValue<'_>],
        random: &LoginRandom,
        reply: &mut TextWriter,
    ) -> Result<Self, LoginFailure> {
        let keys = SecurityKeys::collect(keys, reply)?;
        let proof = match self.proof {
            Proof::Method(authentication) => agree_on_method(authentication, &keys, reply)?,
            Proof::Algorithm(credentials) => agree_on_algorithm(credentials, &keys, random, reply)?,
            Proof::Response(credentials, challenge) => {
                check_response([&credentials].into_iter().chain(&self.former), &challenge, &keys, reply)?
            }
            complete @ Proof::Complete(_) => {
                keys.expect_none()?;
                complete
            }
        };
        Ok(Self { proof, former: self.former })
    }
}

fn agree_on_method(
    authentication: Authentication,
    keys: &SecurityKeys<'_>,
    reply: &mut TextWriter,
) -> Result<Proof, LoginFailure> {
    let Some(methods) = keys.method else {
        keys.expect_none()?;
        return Ok(Proof::Method(authentication));
    };
    keys.expect_no_chap()?;
    let offers = |method: &str| methods.split(',').any(|offered| offered == method);
    match authentication {
        Authentication::None if offers("None") => {
            reply.push("AuthMethod", "None");
            Ok(Proof::Complete(None))
        }
        Authentication::Chap { incoming, outgoing } if offers("CHAP") => {
            reply.push("AuthMethod", "CHAP");
            Ok(Proof::Algorithm(Credentials { incoming, outgoing }))
        }
        _ => Err(LoginFault::NoCommonMethod.into()),
    }
}

fn agree_on_algorithm(
    credentials: Credentials,
    keys: &SecurityKeys<'_>,
    random: &LoginRandom,
    reply: &mut TextWriter,
) -> Result<Proof, LoginFailure> {
    let SecurityKeys { method: None, algorithms: Some(list), name: None, response: None, .. } = keys else {
        return Err(LoginFault::OutOfOrder.into());
    };
    if keys.identifier.is_some() || keys.challenge.is_some() {
        return Err(LoginFault::OutOfOrder.into());
    }
    let algorithm = list
        .split(',')
        .find_map(|number| Algorithm::of_number(parse_number(number)?))
        .ok_or(LoginFault::NoCommonMethod)?;
    let bytes = random.challenge[..algorithm.length()].to_vec();
    let challenge = Challenge { algorithm, identifier: random.identifier, bytes };
    reply.push("CHAP_A", &(algorithm as u8).to_string());
    reply.push("CHAP_I", &challenge.identifier.to_string());
    reply.push("CHAP_C", &binary_text(&challenge.bytes));
    Ok(Proof::Response(credentials, challenge))
}

fn check_response<'a>(
    mut accepted: impl Iterator<Item = &'a Credentials>,
    challenge: &Challenge,
    keys: &SecurityKeys<'_>,
    reply: &mut TextWriter,
) -> Result<Proof, LoginFailure> {
    let SecurityKeys { method: None, algorithms: None, name: Some(name), response: Some(response), .. } =
        keys
    else {
        return Err(LoginFault::OutOfOrder.into());
    };
    let response = parse_binary(response, MAXIMUM_RESPONSE_LENGTH).ok_or(LoginFault::ValueInvalid)?;
    // The name is not secret, but both are always checked, so that a failure does not reveal which was wrong.
    let is_proved = |credentials: &&Credentials| {
        (*name == credentials.incoming.name) & challenge.accepts(&credentials.incoming.secret, &response)
    };
    let credentials = accepted.find(is_proved).ok_or(LoginFault::WrongResponse)?;
    match (keys.identifier, keys.challenge) {
        (None, None) => {}
        (Some(identifier), Some(theirs)) => {
            answer_challenge(credentials, challenge, identifier, theirs, &response, reply)?;
        }
        _ => return Err(LoginFault::OutOfOrder.into()),
    }
    let outgoing = keys.challenge.and(credentials.outgoing.clone());
    Ok(Proof::Complete(Some(Credentials { incoming: credentials.incoming.clone(), outgoing })))
}

/// Answers the initiator's challenge (mutual CHAP), unless it is a reflection of our own.
fn answer_challenge(
    credentials: &Credentials,
    challenge: &Challenge,
    identifier: &str,
    theirs: &str,
    received_response: &[u8],
    reply: &mut TextWriter,
) -> Result<(), LoginFailure> {
    let outgoing = credentials.outgoing.as_ref().ok_or(LoginFault::NoMutualSecret)?;
    let identifier = parse_number(identifier).and_then(|number| u8::try_from(number).ok());
    let identifier = identifier.ok_or(LoginFault::ValueInvalid)?;
    let theirs = parse_binary(theirs, MAXIMUM_CHALLENGE_LENGTH).ok_or(LoginFault::ValueInvalid)?;
    if theirs == challenge.bytes || challenge.accepts(&outgoing.secret, received_response) {
        // The second case is one secret for both directions, which would let an initiator answer
        // with our own responses (sections 9.2.1 and 12.1.3).
        return Err(LoginFault::Reflection.into());
    }
    let response = challenge.algorithm.response(identifier, &outgoing.secret, &theirs);
    reply.push("CHAP_N", &outgoing.name);
    reply.push("CHAP_R", &binary_text(&response));
    Ok(())
}

/// The keys of the security stage that one request holds.
#[derive(Default)]
struct SecurityKeys<'a> {
    method: Option<&'a str>,
    algorithms: Option<&'a str>,
    name: Option<&'a str>,
    response: Option<&'a str>,
    identifier: Option<&'a str>,
    challenge: Option<&'a str>,
}

impl<'a> SecurityKeys<'a> {
    /// Collects the security keys, and answers unknown ones.
    fn collect(keys: &[KeyValue<'a>], reply: &mut TextWriter) -> Result<Self, LoginFailure> {
        let mut collected = Self::default();
        for pair in keys {
            let place = match pair.key {
                "AuthMethod" => &mut collected.method,
                "CHAP_A" => &mut collected.algorithms,
                "CHAP_N" => &mut collected.name,
                "CHAP_R" => &mut collected.response,
                "CHAP_I" => &mut collected.identifier,
                "CHAP_C" => &mut collected.challenge,
                other => {
                    match OperationalKey::of_name(other) {
                        None => reply.push(other, NOT_UNDERSTOOD),
                        // Operational keys belong to the next stage (section 6.3).
                        Some(key) if !key.is_declaration() => reply.push(other, REJECT),
                        Some(_) => {}
                    }
                    continue;
                }
            };
            // The text parser rejects duplicate keys.
            *place = Some(pair.value);
        }
        Ok(collected)
    }

    fn expect_none(&self) -> Result<(), LoginFailure> {
        match self.method {
            None => self.expect_no_chap(),
            Some(_) => Err(LoginFault::OutOfOrder.into()),
        }
    }

    fn expect_no_chap(&self) -> Result<(), LoginFailure> {
        let chap = [self.algorithms, self.name, self.response, self.identifier, self.challenge];
        match chap.iter().any(Option::is_some) {
            true => Err(LoginFault::OutOfOrder.into()),
            false => Ok(()),
        }
    }
}
