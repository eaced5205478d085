//! Warnings about a call that has succeeded, as English sentences in the response's metadata.

use gemel_message::Message;
use tonic::Response;
use tonic::metadata::MetadataValue;

/// Adds the first few of `warnings` to a response.
pub fn attach<T>(response: &mut Response<T>, warnings: Vec<Message>) {
    for warning in warnings.into_iter().take(MAX_WARNINGS) {
        response.metadata_mut().append_bin(KEY, MetadataValue::from_bytes(String::from(warning).as_bytes()));
    }
}

/// The warnings of a response.
#[must_use]
pub fn of<T>(response: &Response<T>) -> Vec<String> {
    let values = response.metadata().get_all_bin(KEY);
    values.iter().filter_map(|value| String::from_utf8(value.to_bytes().ok()?.to_vec()).ok()).collect()
}

const KEY: &str = "gemel-warning-bin";
/// Clients limit the size of headers, commonly to 8 KiB.
const MAX_WARNINGS: usize = 4;
