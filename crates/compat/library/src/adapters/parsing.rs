//! Parsers of times and requests, with errors as text.

use std::time::{Duration, SystemTime};

use serde_json::{Map, Value};

use crate::convert::{convert, counterparts};
use crate::message::ToMessage;
use crate::rpc::time::DefaultTime;

pub fn parse(text: &str, day: DefaultTime) -> Result<SystemTime, String> {
    gemel_rpc::time::parse(text, day).map_err(convert)
}

pub fn parse_duration(text: &str) -> Result<Duration, String> {
    gemel_rpc::time::parse_duration(text).map_err(convert)
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ReadError {
    Unknown(String),
    Value { field: String, reason: String },
}

counterparts!(enum ReadError = gemel_rpc::schema::ReadError, {
    Unknown(a), Value { field, reason },
});

impl ToMessage for ReadError {
    fn to_message(&self) -> gemel_message::Message {
        gemel_rpc::schema::ReadError::to_message(&convert(self.clone()))
    }
}

pub fn read<'a>(
    name: &str,
    fields: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<Map<String, Value>, ReadError> {
    gemel_rpc::schema::read(name, fields).map_err(convert)
}

pub fn read_strings(name: &str, object: &mut Map<String, Value>) -> Result<(), ReadError> {
    gemel_rpc::schema::read_strings(name, object).map_err(convert)
}
