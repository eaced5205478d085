//! Converts between a [`Message`] and its two protocol fields: the English sentence and the [`Text`] beside it.

use gemel_message::Message;

use super::management::{Text, TextArgument};
use crate::management::{Plan, PlanLine};

/// The sentence and its `_text` field.
pub fn encode(message: &Message) -> (String, Option<Text>) {
    let argument = |(name, value): &(String, Message)| {
        let (value, text) = encode(value);
        TextArgument { name: name.clone(), value, text }
    };
    let text = (!message.id().is_empty() || !message.arguments().is_empty()).then(|| Text {
        id: message.id().to_owned(),
        arguments: message.arguments().iter().map(argument).collect(),
    });
    (message.as_str().to_owned(), text)
}

/// A plan with these lines.
pub fn plan(lines: impl IntoIterator<Item = Message>, started: bool) -> Plan {
    let lines = lines
        .into_iter()
        .map(|line| encode(&line))
        .map(|(message, message_text)| PlanLine { message, message_text });
    Plan { lines: lines.collect(), started, ..Plan::default() }
}

/// The message of a sentence and its `_text` field.
pub fn decode(sentence: &str, text: &Option<Text>) -> Message {
    let Some(text) = text else { return Message::from_parts(sentence.to_owned(), String::new(), Vec::new()) };
    let argument = |argument: &TextArgument| (argument.name.clone(), decode(&argument.value, &argument.text));
    Message::from_parts(sentence.to_owned(), text.id.clone(), text.arguments.iter().map(argument).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_os_error_number_is_sent_and_old_text_is_not_changed() {
        let (sentence, text) = encode(&Message::plain("refused (os error 111)"));
        assert_eq!((sentence.as_str(), decode(&sentence, &text).os_error()), ("refused", Some("111")));
        assert_eq!(decode("refused (os error 111)", &None), "refused (os error 111)");
    }
}
