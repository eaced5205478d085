//! The released errors hold their reason as a `String`, and still yield its identifier and arguments.

use std::path::Path;
use std::time::Duration;

use gemel_library::cluster::name::VolumeName;
use gemel_library::daemon::accounts::SignInError;
use gemel_library::daemon::control::Refusal;
use gemel_library::daemon::control::images::refuse_in_use;
use gemel_library::daemon::data::pool::PoolError;
use gemel_library::daemon::engine::EngineError;
use gemel_library::message::{Catalog, Message, ToMessage};
use gemel_library::peer::joining::token::Secret;
use gemel_library::peer::joining::token_store::{Seat, TokenStore};
use gemel_library::rpc::error::{code, status};

#[test]
fn a_refusal_has_its_code_and_its_translation() {
    static FRENCH: Catalog = Catalog::new("fr", &[include_str!("../../../../../locales/fr/control.ftl")]);
    let name: VolumeName = "data".parse().unwrap();
    let original = gemel_control::control::images::refuse_in_use(&name, 2).unwrap_err().to_message();
    let refusal = refuse_in_use(&name, 2).unwrap_err();
    assert_eq!(refusal.to_message(), original);
    assert!(FRENCH.translate(&refusal.to_message()).is_some_and(|french| french != refusal.to_string()));
    assert_eq!(code(&status(tonic::Code::FailedPrecondition, refusal.to_message())), original.id());
    #[cfg(not(clippy))] // which compiles `Message` without its conversions from text
    assert_eq!(code(&status(tonic::Code::FailedPrecondition, refusal.to_string())), original.id());
    assert_eq!(SignInError::from(refusal).to_message(), original);
}

#[test]
fn a_message_survives_the_conversions_between_errors() {
    let arguments = vec![("disk".to_owned(), Message::plain("sdb"))];
    let original = Message::from_parts("sdb is gone".to_owned(), "disk-gone".to_owned(), arguments);
    let pool = PoolError::from(original.clone());
    assert_eq!(pool.to_message(), original);
    let engine = EngineError::from(pool);
    assert_eq!(engine.to_message(), original);
    assert_eq!(Refusal::from(engine).to_message(), original);
}

#[test]
fn a_nested_reason_keeps_the_number_of_its_os_error() {
    let seat = Seat { name: "b".parse().unwrap(), kind: gemel_library::cluster::quorum::SeatKind::Node };
    let store = TokenStore::of(Path::new("/dev/null/state"));
    let error = store.enter(&seat, &Secret([1; 16]), 0, Duration::from_secs(1)).unwrap_err();
    assert_eq!(error.to_message().os_error(), Some("20"), "{error:?}");
}

#[test]
fn other_text_stays_plain() {
    assert_eq!(Refusal::Invalid("my own words".to_owned()).to_message(), Message::plain("my own words"));
}
