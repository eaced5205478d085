//! Sealed secrets: setting them, and replacing unencrypted ones.

use super::*;
use crate::state::alert::{AlertTarget, Channel, Level};
use crate::state::secret::{SEALING_FORMAT, SecretWithContext, URL_SEALING_FORMAT};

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

/// The command as a node would propose it to a cluster of this format.
fn sealed_in(format: u32, mut command: Command) -> Command {
    command.seal_secrets(format, seal).unwrap();
    command
}

fn sealed(command: Command) -> Command {
    sealed_in(SEALING_FORMAT, command)
}

fn alert(token: &str) -> Command {
    let channel = Channel::Webhook {
        url: Secret::new("http://pager/its-path".to_owned()),
        token: Some(Secret::new(token.to_owned())).filter(|_| !token.is_empty()),
    };
    let target = AlertTarget { channel, least: Level::Error, repeat_hours: 0, summary_minute: None };
    Command::SetAlert { name: "pager".parse().unwrap(), target }
}

/// A cluster of an older release, with secrets.
fn with_clear_secrets() -> Machine {
    let mut machine = Machine::with_nodes(&["a", "b"]);
    machine.state.format = SEALING_FORMAT - 1;
    machine.must(chap(HOST, "long enough 1", Some("long enough 2")));
    machine.must(chap(OTHER, "long enough 3", None));
    machine.must(alert("a token"));
    machine
}

fn sealing(machine: &Machine) -> Command {
    machine.state.seal_secrets(seal).unwrap()
}

#[test]
fn clear_secrets_are_replaced_by_sealed_ones_once_the_format_has_them() {
    let mut machine = with_clear_secrets();
    let refused = Err(Rejection::NewerFormat { needed: SEALING_FORMAT, present: SEALING_FORMAT - 1 });
    assert!(!machine.state.has_secrets_to_seal());
    for command in [sealing(&machine), sealed(chap(HOST, "long enough 4", None)), sealed(alert("new"))] {
        assert_eq!(machine.apply(command), refused);
    }
    machine.must(Command::RaiseFormat { format: SEALING_FORMAT });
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
    assert_eq!(machine.apply(alert("")), Ok(Outcome::Changed), "it has no secret");
    assert!(!machine.state.has_secrets_to_seal());
}

#[test]
fn urls_are_sealed_once_the_format_has_that() {
    let mut machine = with_clear_secrets();
    machine.must(Command::RaiseFormat { format: SEALING_FORMAT });
    machine.must(sealing(&machine));
    let both_sealed = sealed_in(URL_SEALING_FORMAT, alert("new"));
    let refused = Rejection::NewerFormat { needed: URL_SEALING_FORMAT, present: SEALING_FORMAT };
    assert_eq!(machine.apply(both_sealed.clone()), Err(refused));
    machine.must(sealed(alert("new")));
    assert!(!machine.state.has_secrets_to_seal());
    machine.must(Command::RaiseFormat { format: URL_SEALING_FORMAT });
    let command = sealing(&machine);
    assert_eq!(command.format(), URL_SEALING_FORMAT);
    // Proposed before the format was raised, with its URL in clear text.
    machine.must(sealed(alert("newer")));
    assert_eq!(machine.apply(command), Err(Rejection::StaleSecrets));
    assert_eq!(machine.apply(sealing(&machine)), Ok(Outcome::Changed));
    assert!(!machine.state.has_secrets_to_seal());
    let text = String::from_utf8(machine.state.encode()).unwrap();
    assert!(!text.contains("its-path") && text.contains("htap-sti") && text.contains("rewen"), "{text}");
    assert_eq!(machine.apply(both_sealed), Ok(Outcome::Changed));
}

#[test]
fn sealing_keeps_concurrent_changes() {
    let mut machine = with_clear_secrets();
    machine.must(Command::RaiseFormat { format: SEALING_FORMAT });
    let command = sealing(&machine);
    // One that was proposed before the format was raised, in clear text.
    machine.must(chap(OTHER, "long enough 5", None));
    assert_eq!(machine.apply(command), Err(Rejection::StaleSecrets));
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
        command.seal_secrets(SEALING_FORMAT, set).unwrap();
        command
    };
    for length_bytes in [0, 1537] {
        assert_eq!(machine.apply(with_length(length_bytes)), Err(Rejection::SecretLength { length_bytes }));
    }
    machine.must(with_length(1536));
}
