//! The schema of the management service, for the REST API, its OpenAPI description and the console's forms. It is
//! generated from `proto/management.proto` at build time, so it is never out of date.
//!
//! This is the only place that parses text into request values: [`read`] builds a request's JSON from the fields of a
//! form or a query string.

use gemel_message::{ToMessage, message};
use serde_json::{Map, Value};

include!(concat!(env!("OUT_DIR"), "/schema.rs"));

#[derive(Debug)]
pub struct Message {
    pub name: &'static str,
    /// Its comment in the protocol file.
    pub about: &'static str,
    pub fields: &'static [Field],
}

/// A field of a message.
#[derive(Debug)]
pub struct Field {
    pub name: &'static str,
    /// Its comment in the protocol file.
    pub about: &'static str,
    pub kind: Kind,
    /// Whether it is repeated.
    pub is_list: bool,
    /// Whether absent and empty are distinct.
    pub is_optional: bool,
    /// Whether it is write-only.
    pub is_hidden: bool,
}

/// The type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Text,
    /// True or false.
    YesNo,
    /// An unsigned integer with this maximum.
    Number(u64),
    /// One of these enum values.
    Word(&'static [&'static str]),
    /// A message of this name.
    Message(&'static str),
    /// Text values by text keys.
    Map,
}

/// An RPC method of the service.
#[derive(Debug)]
pub struct Call {
    pub name: &'static str,
    /// Its comment in the protocol file.
    pub about: &'static str,
    /// The name of its request message.
    pub request: &'static str,
    /// The name of its response message.
    pub response: &'static str,
}

/// Why text fields cannot be parsed into a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ReadError {
    /// No such field.
    Unknown(String),
    /// A field has an invalid value.
    Value {
        field: String,
        /// What is wrong.
        reason: gemel_message::Message,
    },
}

impl ToMessage for ReadError {
    fn to_message(&self) -> gemel_message::Message {
        match self {
            Self::Unknown(field) => message!("request-field-unknown", field),
            Self::Value { field, reason } => message!("request-field-invalid", field, reason),
        }
    }
}

/// A message by its name.
pub fn message(name: &str) -> Option<&'static Message> {
    MESSAGES.iter().find(|message| message.name == name)
}

/// A call by its name.
pub fn call(name: &str) -> Option<&'static Call> {
    CALLS.iter().find(|call| call.name == name)
}

/// Builds the JSON of the message `name` from text fields. Nested fields use a dot (`schedule.keep`). Sizes may have
/// units, times may be dates, lists are comma-separated, and maps are `key=value,key=value`. Empty fields are omitted. Surrounding whitespace is
/// trimmed, except in passwords and secrets.
///
/// # Errors
/// [`ReadError`].
pub fn read<'a>(
    name: &str,
    fields: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<Map<String, Value>, ReadError> {
    let mut object = Map::new();
    for (path, text) in fields {
        let unknown = || ReadError::Unknown(path.to_owned());
        let field = field(name, path).ok_or_else(unknown)?;
        if text.trim().is_empty() {
            continue;
        }
        let text = if ["password", "secret"].contains(&field.name) { text } else { text.trim() };
        let (within, last) =
            path.rsplit_once('.').map_or((None, path), |(within, last)| (Some(within), last));
        let mut place = &mut object;
        for part in within.iter().flat_map(|within| within.split('.')) {
            let inner = place.entry(part).or_insert_with(|| Value::Object(Map::new()));
            place = inner.as_object_mut().ok_or_else(unknown)?;
        }
        place.insert(last.to_owned(), value(path, field, text)?);
    }
    Ok(object)
}

/// The scalar field at `path` in the message `name`.
fn field(name: &str, path: &str) -> Option<&'static Field> {
    let (first, rest) = path.split_once('.').map_or((path, None), |(first, rest)| (first, Some(rest)));
    let found = message(name)?.fields.iter().find(|field| field.name == first)?;
    match (found.kind, rest) {
        (Kind::Message(inner), Some(rest)) => field(inner, rest),
        (Kind::Message(_), None) | (_, Some(_)) => None,
        (_, None) => Some(found),
    }
}

fn value(path: &str, field: &Field, text: &str) -> Result<Value, ReadError> {
    let one = |text: &str| {
        let refused = |reason: gemel_message::Message| ReadError::Value { field: path.to_owned(), reason };
        Ok(match field.kind {
            Kind::YesNo => match text {
                "true" | "on" | "1" | "yes" => Value::Bool(true),
                "false" | "off" | "0" | "no" => Value::Bool(false),
                _ => return Err(refused(message!("value-not-a-boolean", text = text.escape_debug()))),
            },
            Kind::Number(most) => {
                let number = number(field.name, text).map_err(refused)?;
                if number > most {
                    return Err(refused(message!("value-too-large", number, max = most)));
                }
                number.into()
            }
            Kind::Word(words) if !words.contains(&text) => {
                let choices = words.join(", ");
                return Err(refused(message!("value-not-a-choice", text = text.escape_debug(), choices)));
            }
            Kind::Map => pairs(text).map(|(key, value)| (key, Value::from(value))).collect(),
            Kind::Word(_) | Kind::Text | Kind::Message(_) => text.into(),
        })
    };
    if !field.is_list {
        return one(text);
    }
    Ok(Value::Array(list(text).map(one).collect::<Result<_, _>>()?))
}

/// Splits `key=value,key=value`. A key without a value gets an empty one.
pub fn pairs(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let pairs = text.split([',', '\n']).filter(|pair| !pair.trim().is_empty());
    pairs
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(key, value)| (key.trim(), value.trim()))
}

/// Splits a list at commas, semicolons and whitespace.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| matches!(letter, ',' | ';') || letter.is_whitespace())
        .filter(|part| !part.is_empty())
}

/// Converts strings that represent numbers or lists (`"1.5T"`, `"a@x, b@x"`) in the JSON of the message `name`.
///
/// # Errors
/// [`ReadError::Value`].
pub fn read_strings(name: &str, object: &mut Map<String, Value>) -> Result<(), ReadError> {
    for field in message(name).iter().flat_map(|message| message.fields) {
        let Some(given) = object.get_mut(field.name) else { continue };
        match (field.kind, &mut *given) {
            (Kind::Message(inner), Value::Object(object)) => read_strings(inner, object)?,
            (Kind::Message(inner), Value::Array(items)) => {
                items
                    .iter_mut()
                    .filter_map(Value::as_object_mut)
                    .try_for_each(|object| read_strings(inner, object))?;
            }
            // As in a JSON merge patch, null removes an entry.
            (Kind::Map, Value::Object(map)) => {
                map.values_mut().filter(|value| value.is_null()).for_each(|value| *value = "".into())
            }
            (kind, Value::String(text)) if field.is_list || matches!(kind, Kind::Number(_)) => {
                *given = value(field.name, field, text.trim())?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Parses a number. The field's name determines the unit.
fn number(name: &str, text: &str) -> Result<u64, gemel_message::Message> {
    if name.ends_with("_bytes") || name.contains("bytes_per_second") {
        return super::size::parse(text).map_err(|error| error.to_message());
    }
    if (name == "seconds" || name.ends_with("_seconds")) && !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(super::time::parse_duration(text)?.as_secs());
    }
    if name.ends_with("_ms") && !text.bytes().all(|byte| byte.is_ascii_digit()) {
        let parse = if name == "at_ms" { super::time::parse_unambiguous } else { super::time::parse };
        let time = parse(text, super::time::DefaultTime::End)?;
        let since = time.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        return u64::try_from(since.as_millis()).map_err(gemel_message::Message::plain);
    }
    text.parse().map_err(|_| message!("value-not-a-number", text = text.escape_debug()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(name: &str, fields: &[(&str, &str)]) -> Result<String, String> {
        let read = read(name, fields.iter().copied()).map_err(|error| error.to_string())?;
        Ok(Value::Object(read).to_string())
    }

    #[test]
    fn texts_become_requests() {
        let volume = [("name", " v "), ("size_bytes", "10G"), ("local", "on"), ("primary", "")];
        assert_eq!(
            json("CreateVolumeRequest", &volume).unwrap(),
            r#"{"local":true,"name":"v","size_bytes":10737418240}"#
        );
        let schedule = [("volume", "v"), ("schedule.every_seconds", "1h"), ("schedule.keep", "24")];
        assert_eq!(
            json("SetSnapshotScheduleRequest", &schedule).unwrap(),
            r#"{"schedule":{"every_seconds":3600,"keep":24},"volume":"v"}"#
        );
        // Empty fields are omitted, and so is a nested message that has only empty fields.
        let chap = [("incoming.user", "x"), ("outgoing.user", ""), ("outgoing.secret", " ")];
        assert_eq!(json("SetChapRequest", &chap).unwrap(), r#"{"incoming":{"user":"x"}}"#);
        let password = [("name", " anne "), ("password", " with blanks ")];
        assert_eq!(
            json("AddUserRequest", &password).unwrap(),
            r#"{"name":"anne","password":" with blanks "}"#
        );
        let to = json("SetAlertRequest", &[("alert.mail.to", "a@x, b@x"), ("alert.severity", "error")]);
        assert_eq!(to.unwrap(), r#"{"alert":{"mail":{"to":["a@x","b@x"]},"severity":"error"}}"#);
        let until = json("CreateSnapshotRequest", &[("protected_until_ms", "1970-01-02")]);
        assert_eq!(until.unwrap(), r#"{"protected_until_ms":172799000}"#);
        for at in ["1970-01-02T00:01Z", "1970-01-02T01:01:00+01:00"] {
            assert_eq!(json("CloneVolumeRequest", &[("at_ms", at)]).unwrap(), r#"{"at_ms":86460000}"#);
        }
        let window = json("SetRetentionWindowRequest", &[("volume", "v"), ("seconds", "8h")]);
        assert_eq!(window.unwrap(), r#"{"seconds":28800,"volume":"v"}"#);
    }

    #[test]
    fn strings_in_json_are_read_like_typed_values() {
        let read = |name, text| {
            let mut object = serde_json::from_str(text).unwrap();
            read_strings(name, &mut object).map(|()| Value::Object(object).to_string())
        };
        let volume = read("CreateVolumeRequest", r#"{"name":"1","size_bytes":"1.5 GiB"}"#);
        assert_eq!(volume.unwrap(), r#"{"name":"1","size_bytes":1610612736}"#);
        let alert = read("SetAlertRequest", r#"{"alert":{"mail":{"to":"a@x; b@x"}}}"#);
        assert_eq!(alert.unwrap(), r#"{"alert":{"mail":{"to":["a@x","b@x"]}}}"#);
        let policy = read("SetPolicyRequest", r#"{"schedules":[{"every_seconds":"1hour"}]}"#);
        assert_eq!(policy.unwrap(), r#"{"schedules":[{"every_seconds":3600}]}"#);
        assert!(read("CreateVolumeRequest", r#"{"size_bytes":"ten"}"#).is_err());
    }

    #[test]
    fn invalid_fields_are_refused() {
        for (name, fields, reason) in [
            ("CreateVolumeRequest", ("size_bytes", "ten"), "not a size"),
            ("CreateVolumeRequest", ("sector_bytes", "4294967296"), "exceeds the maximum of 4294967295"),
            ("CreateVolumeRequest", ("colour", "red"), "unknown field colour"),
            ("SetAlertRequest", ("alert", "x"), "unknown field alert"),
            ("SetAlertRequest", ("alert.severity", "bad"), "not one of info, warning, error"),
            ("ResizeVolumeRequest", ("shrink", "perhaps"), "neither"),
            ("Nothing", ("x", "y"), "unknown field"),
        ] {
            let error = json(name, &[fields]).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn the_protocol_file_says_what_everything_is() {
        let volume = message("Volume").unwrap();
        let target = volume.fields.iter().find(|field| field.name == "target").unwrap();
        assert!(target.about.contains("in which it is LUN 0"), "{}", target.about);
        let state = volume.fields.iter().find(|field| field.name == "state").unwrap();
        assert_eq!(state.kind, Kind::Word(&["in-sync", "resyncing", "solo", "offline"]));
        for call in CALLS {
            assert!(message(call.request).is_some() && message(call.response).is_some(), "{call:?}");
        }
        let password = message("MailAlert").unwrap().fields.iter().find(|field| field.name == "password");
        assert!(password.unwrap().is_hidden);
    }
}
