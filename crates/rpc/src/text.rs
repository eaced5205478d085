//! Converts between a [`Message`] and its two protocol fields: the English sentence and the [`Text`] beside it.

use gemel_message::Message;

use super::management::{Text, TextArgument};

/// The sentence and its `_text` field.
#[must_use]
pub fn encode(message: &Message) -> (String, Option<Text>) {
    let argument = |(name, value): &(String, Message)| {
        let (value, text) = encode(value);
        TextArgument { name: name.clone(), value, text }
    };
    let text = (!message.id().is_empty()).then(|| Text {
        id: message.id().to_owned(),
        arguments: message.arguments().iter().map(argument).collect(),
    });
    (message.as_str().to_owned(), text)
}

/// The message of a sentence and its `_text` field.
#[must_use]
pub fn decode(sentence: &str, text: &Option<Text>) -> Message {
    let Some(text) = text else { return Message::plain(sentence) };
    let argument = |argument: &TextArgument| (argument.name.clone(), decode(&argument.value, &argument.text));
    Message::from_parts(sentence.to_owned(), text.id.clone(), text.arguments.iter().map(argument).collect())
}
