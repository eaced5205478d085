//! Warnings about a call that has succeeded, as English sentences in the response's metadata.

use gemel_message::Message;
use tonic::Response;
use tonic::metadata::MetadataValue;

/// Adds the first few of `warnings` to a response.
pub fn attach<T>(response: &mut Response<T>, mut warnings: Vec<Message>) {
    warnings.truncate(MAX_WARNINGS);
    for warning in &warnings {
        response.metadata_mut().append_bin(KEY, MetadataValue::from_bytes(warning.as_bytes()));
    }
    response.extensions_mut().get_or_insert_default::<Attached>().0.extend(warnings);
}

/// The warnings of a response. Those that this process attached can be translated.
pub fn messages<T>(response: &Response<T>) -> Vec<Message> {
    let own = response.extensions().get::<Attached>().map_or(&[][..], |attached| &attached.0);
    let all = of(response);
    let received = &all[..all.len().saturating_sub(own.len())];
    received.iter().map(Message::plain).chain(own.iter().cloned()).collect()
}

#[derive(Clone, Default)]
struct Attached(Vec<Message>);

/// The same in English.
pub fn of<T>(response: &Response<T>) -> Vec<String> {
    let values = response.metadata().get_all_bin(KEY);
    values.iter().filter_map(|value| String::from_utf8(value.to_bytes().ok()?.to_vec()).ok()).collect()
}

const KEY: &str = "gemel-warning-bin";
/// Clients limit the size of headers, commonly to 8 KiB.
const MAX_WARNINGS: usize = 4;
