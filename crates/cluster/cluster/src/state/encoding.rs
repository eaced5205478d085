//! The stored form of a [`Command`]: an object whose one key is the command's name.
//!
//! Formats 21 and 22 put some commands inside a further object, under the key `defer`. Members that run 1.1.0 read
//! the same log, so those commands keep that form. A new command needs nothing here.

use std::fmt;

use serde::de::value::EnumAccessDeserializer;
use serde::de::{DeserializeSeed, EnumAccess, Error, IntoDeserializer, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Command;

impl Serialize for Command {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if is_nested(self) {
            serializer.serialize_newtype_variant("Command", 0, NESTING_KEY, &Inner(self))
        } else {
            Inner(self).serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Reader { is_nested: false }.deserialize(deserializer)
    }
}

fn is_nested(command: &Command) -> bool {
    matches!(
        command,
        Command::DeferDeletion { .. }
            | Command::RetainVolume { .. }
            | Command::DeleteSnapshot { .. }
            | Command::SnapshotDropped { .. }
            | Command::SaveRollback { .. }
            | Command::Group(_)
            | Command::Catalog(_)
            | Command::Migration(_)
            | Command::Redundancy(_)
            | Command::Authority(..)
    )
}

/// A command in its derived form.
struct Inner<'a>(&'a Command);

impl Serialize for Inner<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Command::serialize(self.0, serializer)
    }
}

struct Reader {
    is_nested: bool,
}

impl<'de> DeserializeSeed<'de> for Reader {
    type Value = Command;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Command, D::Error> {
        deserializer.deserialize_enum("Command", &[], self)
    }
}

impl<'de> Visitor<'de> for Reader {
    type Value = Command;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a command")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<Command, A::Error> {
        let (key, content) = access.variant::<String>()?;
        let name = match (key.as_str(), self.is_nested) {
            (NESTING_KEY, false) => return content.newtype_variant_seed(Reader { is_nested: true }),
            ("delete_volume", true) => "defer_deletion",
            (name, _) => name,
        };
        let command = Command::deserialize(EnumAccessDeserializer::new(Named { name, content }))?;
        if is_nested(&command) != self.is_nested {
            return Err(A::Error::custom(format_args!("unknown variant `{key}`")));
        }
        Ok(command)
    }
}

/// A variant whose name has been read already.
struct Named<'a, A> {
    name: &'a str,
    content: A,
}

impl<'de, A: VariantAccess<'de>> EnumAccess<'de> for Named<'_, A> {
    type Error = A::Error;
    type Variant = A;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, A), A::Error> {
        Ok((seed.deserialize(IntoDeserializer::<A::Error>::into_deserializer(self.name))?, self.content))
    }
}

const NESTING_KEY: &str = "defer";
