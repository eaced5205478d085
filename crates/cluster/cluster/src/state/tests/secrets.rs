//! Sealed secrets: setting them, and replacing unencrypted ones.

use super::*;
use crate::state::alert::{AlertTarget, Channel, Level};
use crate::state::secret::SecretWithContext;

const HOST: &str = "iqn.2026-01.org:host";
const OTHER: &str = "iqn.2026-01.org:other";

/// A stand-in for sealing, which is enough because the state never opens secrets.
fn seal((_, secret): SecretWithContext<'_>) -> Result<(), std::convert::Infallible> {
    let text = secret.clear().map(|text| text.chars().rev().collect());
    if let Some(sealed) = text {
        *secret = Secret::Sealed { sealed };
    }
    Ok(())
}

/// The command as a node would propose it.
fn sealed(mut command: Command) -> Command {
    command.seal_secrets(seal).unwrap();
    command
}

fn alert(token: &str) -> Command {
    let channel = Channel::Webhook {
        url: Secret::new("http://pager/its-path".to_owned()),
        token: (!token.is_empty()).then_some(Secret::new(token.to_owned())),
    };
    let target = AlertTarget { channel, least: Level::Error, repeat_hours: 0, summary_minute: None };
    Command::SetAlert { name: "pager".parse().unwrap(), target }
}

fn with_clear_secrets() -> Machine {
    let mut machine = Machine::with_nodes(&["a", "b"]);
    machine.must(chap(HOST, "long enough 1", Some("long enough 2")));
    machine.must(chap(OTHER, "long enough 3", None));
    machine.must(alert("a token"));
    machine
}

fn sealing(machine: &Machine) -> Command {
    machine.state.seal_secrets(seal).unwrap()
}

#[test]
fn clear_secrets_are_replaced_by_sealed_ones() {
    let mut machine = with_clear_secrets();
    assert!(machine.state.has_secrets_to_seal());
    let command = sealing(&machine);
    assert_eq!(machine.apply(command.clone()), Ok(Outcome::Changed));
    assert!(!machine.state.has_secrets_to_seal());
    assert_eq!(machine.apply(command), Ok(Outcome::Unchanged));
    let text = String::from_utf8(machine.state.encode()).unwrap();
    assert!(!text.contains("long enough") && !text.contains("a token") && text.contains("nekot a"), "{text}");
    assert_eq!(ControlState::decode(text.as_bytes()).unwrap(), machine.state);
    let host = machine.state.chap(&HOST.parse().unwrap()).unwrap();
    assert_eq!((host.incoming.user.as_str(), host.mutual.as_ref().unwrap().user.as_str()), ("host", "array"));
    assert_eq!(machine.apply(sealed(chap(HOST, "long enough 1", None))), Ok(Outcome::Changed));
    assert_eq!(machine.apply(sealed(alert(""))), Ok(Outcome::Changed));
    assert!(!machine.state.has_secrets_to_seal());
}

#[test]
fn the_url_of_a_sealed_token_is_sealed_too() {
    let token_only = |token: &str| {
        let mut command = alert(token);
        let seal_token = |placed: SecretWithContext<'_>| match placed.1.clear() == Some(token) {
            true => seal(placed),
            false => Ok(()),
        };
        command.seal_secrets(seal_token).unwrap();
        command
    };
    let mut machine = Machine::with_nodes(&["a", "b"]);
    machine.must(token_only("new"));
    let command = sealing(&machine);
    machine.must(token_only("newer"));
    assert_eq!(machine.apply(command), Err(Category::Conflict.because(message!("secrets-stale"))));
    assert_eq!(machine.apply(sealing(&machine)), Ok(Outcome::Changed));
    assert!(!machine.state.has_secrets_to_seal());
    let text = String::from_utf8(machine.state.encode()).unwrap();
    assert!(!text.contains("its-path") && text.contains("htap-sti") && text.contains("rewen"), "{text}");
    assert_eq!(machine.apply(sealed(alert("new"))), Ok(Outcome::Changed));
}

#[test]
fn sealing_keeps_concurrent_changes() {
    let mut machine = with_clear_secrets();
    let command = sealing(&machine);
    machine.must(chap(OTHER, "long enough 5", None));
    assert_eq!(machine.apply(command), Err(Category::Conflict.because(message!("secrets-stale"))));
    let command = sealing(&machine);
    let newer = sealed(chap(HOST, "long enough 6", None));
    machine.must(newer.clone());
    machine.must(Command::ClearChap { initiator: OTHER.parse().unwrap() });
    machine.must(Command::RemoveAlert { name: "pager".parse().unwrap() });
    assert_eq!(machine.apply(command), Ok(Outcome::Unchanged));
    assert_eq!(machine.apply(newer), Ok(Outcome::Unchanged), "it is still there");
    assert!(machine.state.chap(&OTHER.parse().unwrap()).is_none() && machine.state.alerts().count() == 0);
}

#[test]
fn sealed_text_has_a_limit_of_its_own() {
    let mut machine = Machine::with_nodes(&["a"]);
    let with_length = |length: usize| {
        let mut command = chap(HOST, "long enough 1", None);
        let set = |(_, secret): SecretWithContext<'_>| {
            *secret = Secret::Sealed { sealed: "s".repeat(length) };
            Ok::<_, std::convert::Infallible>(())
        };
        command.seal_secrets(set).unwrap();
        command
    };
    for length_bytes in [0, 1537] {
        assert_eq!(
            machine.apply(with_length(length_bytes)),
            Err(Category::Invalid.because(message!("chap-secret-length-invalid", length_bytes)))
        );
    }
    machine.must(with_length(1536));
}
