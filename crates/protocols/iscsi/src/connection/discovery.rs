//! SendTargets and the other keys of text negotiation in full feature phase (RFC 7143 appendix C and
//! section 13).

use super::Channel;
use super::full_feature::FullFeature;
use crate::login::SessionKind;
use crate::login::negotiation::{IRRELEVANT, NOT_UNDERSTOOD, OperationalKey, REJECT, receive_length};
use crate::names::IscsiName;
use crate::text::{KeyValue, TextError, TextWriter, parse_keys};

/// Answers a complete text request.
///
/// # Errors
/// If the text is malformed.
pub(super) fn answer(
    session: &mut FullFeature,
    channel: &Channel,
    text: &[u8],
) -> Result<Vec<u8>, TextError> {
    let mut reply = TextWriter::default();
    for KeyValue { key, value } in parse_keys(text)? {
        match key {
            "SendTargets" => send_targets(session, channel, value, &mut reply),
            // The only operational parameter that may change after login. It is a declaration.
            "MaxRecvDataSegmentLength" => match receive_length(value) {
                Ok(length) => session.parameters.send_data_segment_length = length,
                Err(_) => reply.push(key, REJECT),
            },
            "InitiatorAlias" => {}
            // Ignore answers to offers that we never made.
            _ if matches!(value, NOT_UNDERSTOOD | IRRELEVANT | REJECT) => {}
            "InitiatorName" | "TargetName" | "SessionType" | "AuthMethod" => reply.push(key, REJECT),
            _ if OperationalKey::of_name(key).is_some_and(|key| !key.is_declaration()) => {
                reply.push(key, REJECT);
            }
            _ => reply.push(key, NOT_UNDERSTOOD),
        }
    }
    Ok(reply.into_bytes())
}

/// Lists the targets that this initiator may see: all of them, one by name, or the session's own.
fn send_targets(session: &FullFeature, channel: &Channel, value: &str, reply: &mut TextWriter) {
    let wanted = match (&session.session.kind, value) {
        (SessionKind::Discovery, "All") => None,
        // A normal session sees only its own target. "All" is not valid here, but answering it helps the initiators
        // that send it more than a rejection would.
        (SessionKind::Normal { target }, "" | "All") => Some(target.clone()),
        (SessionKind::Discovery, "") => return reply.push("SendTargets", REJECT),
        (kind, name) => match (IscsiName::new(name), kind) {
            (Ok(name), SessionKind::Normal { target }) if name != *target => return,
            (Ok(name), _) => Some(name),
            (Err(_), _) => return reply.push("SendTargets", REJECT),
        },
    };
    let policy = channel.policy.0.as_ref().expect("text requests wait for the policy");
    for target in policy.targets(&session.session.initiator, &session.basis.portal) {
        if wanted.as_ref().is_some_and(|wanted| *wanted != target.name) {
            continue;
        }
        reply.push("TargetName", target.name.as_str());
        for portal in &target.portals {
            reply.push("TargetAddress", &format!("{},{}", portal.address, portal.group_tag));
        }
    }
}
