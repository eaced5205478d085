//! Compiles `proto/management.proto` with a pure-Rust compiler, so that the build needs no protoc. Also generates the
//! schema of the management service, for the REST API and its OpenAPI description.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::ops::Range;

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto};

const PACKAGE: &str = ".gemel.management.v1";

/// Write-only fields.
const WRITE_ONLY: [&str; 3] = ["MailAlert.password", "WebhookAlert.token", "PolicySchedule.unprotect"];

/// The response with the cluster's keys.
const NOT_SERIALIZED: &str = "Backup";

/// Messages that are deserialized from JSON although they are not requests.
const NESTED_IN_REQUESTS: [&str; 6] =
    ["ChapCredential", "Alert", "MailAlert", "WebhookAlert", "SnapshotSchedule", "PolicySchedule"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=../../../proto/management.proto");
    let descriptors = protox::compile(["management.proto"], ["../../../proto"])?;
    let management = descriptors.file.iter().find(|file| file.package() == &PACKAGE[1..]);
    let management = management.ok_or("there is no management service")?.clone();
    let withheld = ["ChapCredential", "JoinToken", "Backup", "MailAlert", "WebhookAlert"];
    let secret = [
        "ApiToken",
        "AddUserRequest",
        "SetPasswordRequest",
        "UserAccess",
        "RemoteToken",
        "AddRemoteRequest",
        "MigrateVolumeRequest",
        "CheckSourceRequest",
    ];
    let mut builder = tonic_prost_build::configure()
        .btree_map(".")
        // Secrets must not reach a log through `{:?}`.
        .skip_debug(withheld.iter().chain(&secret).map(|name| format!("{PACKAGE}.{name}")));
    for message in &management.message_type {
        let path = format!("{PACKAGE}.{}", message.name());
        let is_request = message.name().ends_with("Request");
        // Requests may carry secrets, so they are not serialized.
        if !is_request && message.name() != NOT_SERIALIZED {
            builder = builder.message_attribute(&path, "#[derive(serde::Serialize)]");
        }
        if is_request || NESTED_IN_REQUESTS.contains(&message.name()) {
            let read = "#[derive(serde::Deserialize)]\n#[serde(default, deny_unknown_fields)]";
            builder = builder.message_attribute(&path, read);
        }
        for field in &message.field {
            let attribute = match (is_in_json(message, field), is_text(field)) {
                (false, _) => "#[serde(skip)]",
                (true, true) => "#[serde(skip_serializing_if = \"Option::is_none\")]",
                (true, false) => continue,
            };
            builder = builder.field_attribute(format!("{path}.{}", field.name()), attribute);
        }
        for field in message.field.iter().filter(|field| field.r#type() == Type::Enum) {
            let kind = unqualified(field.type_name());
            let mut attribute = format!("serialize_with = \"crate::json::name_of::<_, {kind}>\"");
            if NESTED_IN_REQUESTS.contains(&message.name()) {
                let _ = write!(attribute, ", deserialize_with = \"crate::json::number_of::<_, {kind}>\"");
            }
            builder =
                builder.field_attribute(format!("{path}.{}", field.name()), format!("#[serde({attribute})]"));
        }
    }
    for field in WRITE_ONLY {
        builder = builder.field_attribute(format!("{PACKAGE}.{field}"), "#[serde(skip_serializing)]");
    }
    builder = builder.field_attribute(
        format!("{PACKAGE}.AllowAccessRequest.lun"),
        "#[serde(deserialize_with = \"crate::json::text_or_number\")]",
    );
    builder.compile_fds(descriptors)?;
    let directory = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    let service = directory.join(format!("{}.rs", &PACKAGE[1..]));
    let code = std::fs::read_to_string(&service)?;
    std::fs::write(&service, with_shared_transport(code, &management)?)?;
    let messages = unary(&management).flat_map(|call| [call.input_type(), call.output_type()]);
    let messages = Vec::from_iter(BTreeSet::from_iter(messages.map(unqualified)));
    std::fs::write(directory.join("wire.rs"), format!("wire! {{ {} }}", messages.join(" ")))?;
    let has_dry_run = |message: &&DescriptorProto| {
        message.name().ends_with("Request") && message.field.iter().any(|field| field.name() == "dry_run")
    };
    let requests =
        Vec::from_iter(management.message_type.iter().filter(has_dry_run).map(DescriptorProto::name));
    std::fs::write(directory.join("dry_runs.rs"), format!("dry_runs! {{ {} }}", requests.join(" ")))?;
    std::fs::write(directory.join("schema.rs"), schema(&management)?)?;
    std::fs::write(directory.join("calls.rs"), unary_calls(&management)?)?;
    Ok(())
}

/// Makes the client and the server carry every unary call through `src/unary.rs`.
fn with_shared_transport(mut code: String, file: &FileDescriptorProto) -> Result<String, String> {
    let fields = "{ inner: tonic::client::Grpc<T>,
        /// Sent with each changing call. A node's own calls have none.
        pub intent: Option<crate::intent::Intent>,
        /// Shows the warnings of the calls.
        pub warn: Option<fn(&str)> }";
    code.replace_range(block_after(&code, "pub struct ManagementClient")?, fields);
    code = code.replace("Self { inner }", "Self { inner, intent: None, warn: None }");
    for call in unary(file).map(|call| call.name()) {
        let (method, path) = (snake_case(call), format!("\"/{}.Management/{call}\"", &PACKAGE[1..]));
        let client = format!(
            "{{ let request = crate::unary::encode_request(request.into_request());
            let call = crate::unary::call(&mut self.inner, &mut self.intent, self.warn, ({method:?}, {path}), request);
            crate::unary::decode_response(call.await?, &mut self.intent) }}"
        );
        code.replace_range(block_after(&code, &format!("pub async fn {method}("))?, &client);
        let server = format!(
            "{{ let settings = ([self.accept_compression_encodings, self.send_compression_encodings],
                [self.max_decoding_message_size, self.max_encoding_message_size]);
            crate::unary::serve(&self.inner, settings, req, |service, request| Box::pin(async move {{
                let request = crate::unary::decode_request(request)?;
                Ok(crate::unary::encode_response(<T as Management>::{method}(&service, request).await?))
            }})) }}"
        );
        code.replace_range(block_after(&code, &format!("{path} =>"))?, &server);
    }
    Ok(code)
}

/// The first block after `text`, with its braces.
fn block_after(code: &str, text: &str) -> Result<Range<usize>, String> {
    let start = code.find(text).and_then(|at| Some(at + code[at..].find('{')?));
    let (start, mut depth) = (start.ok_or_else(|| format!("the generated code lacks `{text}`"))?, 0);
    let length = code[start..].bytes().position(|byte| {
        depth += i32::from(byte == b'{') - i32::from(byte == b'}');
        depth == 0
    });
    Ok(start..start + length.ok_or_else(|| format!("the block after `{text}` does not end"))? + 1)
}

/// The macro from which the node derives its service.
fn unary_calls(file: &FileDescriptorProto) -> Result<String, std::fmt::Error> {
    let mut text = String::from(
        "/// Invokes a macro with every call that is no stream, as `name(Request) -> Response [json];`. `[json]` is left out\n\
         /// if the response cannot be serialized.\n\
         #[macro_export]\nmacro_rules! with_unary_calls { ($macro:ident) => { $macro! {\n",
    );
    for call in unary(file) {
        let (request, response) = (unqualified(call.input_type()), unqualified(call.output_type()));
        let json = if response == NOT_SERIALIZED { "" } else { "[json]" };
        writeln!(text, "{}({request}) -> {response} {json};", snake_case(call.name()))?;
    }
    Ok(text + "} }; }\n")
}

fn unary(file: &FileDescriptorProto) -> impl Iterator<Item = &prost_types::MethodDescriptorProto> {
    let calls = file.service.iter().flat_map(|service| &service.method);
    calls.filter(|call| !call.client_streaming() && !call.server_streaming())
}

fn unqualified(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or_default()
}

/// JSON has no volume data, and has message identifiers only for events and active alerts.
fn is_in_json(message: &DescriptorProto, field: &FieldDescriptorProto) -> bool {
    field.r#type() != Type::Bytes
        && (!is_text(field) || ["Event", "Attention", "TextArgument"].contains(&message.name()))
}

/// The only maps are labels, from text to text.
fn is_map(field: &FieldDescriptorProto) -> bool {
    field.type_name().ends_with(".LabelsEntry")
}

fn is_text(field: &FieldDescriptorProto) -> bool {
    field.type_name().strip_prefix(PACKAGE) == Some(".Text")
}

/// The messages and calls of the service, as Rust constants.
fn schema(file: &FileDescriptorProto) -> Result<String, std::fmt::Error> {
    let comments = Comments(file);
    let mut text = String::from("/// All messages.\npub static MESSAGES: &[Message] = &[\n");
    for (number, message) in (0..).zip(&file.message_type) {
        let (name, about) = (message.name(), comments.at(&[4, number]));
        writeln!(text, "Message {{ name: {name:?}, about: {about:?}, fields: &[")?;
        let fields = (0..).zip(&message.field).filter(|(_, field)| is_in_json(message, field));
        for (place, field) in fields {
            let about = comments.at(&[4, number, 2, place]);
            let is_hidden = WRITE_ONLY.contains(&&*format!("{name}.{}", field.name()));
            writeln!(
                text,
                "Field {{ name: {:?}, about: {about:?}, kind: {}, is_list: {}, is_optional: {}, is_hidden: {is_hidden} }},",
                field.name(),
                kind(file, message, field),
                field.label() == Label::Repeated && !is_map(field),
                field.proto3_optional(),
            )?;
        }
        text.push_str("] },\n");
    }
    text.push_str("];\n/// All calls.\npub static CALLS: &[Call] = &[\n");
    for (number, service) in (0..).zip(&file.service) {
        for (place, call) in (0..).zip(&service.method) {
            let (request, response) = (unqualified(call.input_type()), unqualified(call.output_type()));
            let (name, about) = (snake_case(call.name()), comments.at(&[6, number, 2, place]));
            writeln!(
                text,
                "Call {{ name: {name:?}, about: {about:?}, request: {request:?}, response: {response:?} }},"
            )?;
        }
    }
    text.push_str("];\n");
    Ok(text)
}

fn kind(file: &FileDescriptorProto, message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let name = unqualified(field.type_name());
    match field.r#type() {
        Type::String => "Kind::Text".to_owned(),
        Type::Bool => "Kind::YesNo".to_owned(),
        Type::Uint32 => "Kind::Number(u32::MAX as u64)".to_owned(),
        Type::Uint64 => "Kind::Number(u64::MAX)".to_owned(),
        Type::Message if is_map(field) => "Kind::Map".to_owned(),
        Type::Message => format!("Kind::Message({name:?})"),
        Type::Enum => {
            let found = file.enum_type.iter().find(|kind| kind.name() == name);
            format!("Kind::Word(&{:?})", found.map(words).unwrap_or_default())
        }
        other => panic!("{}.{}: no JSON is known for {other:?}", message.name(), field.name()),
    }
}

/// The values of an enum, as spelled in JSON.
fn words(kind: &EnumDescriptorProto) -> Vec<String> {
    let prefix = format!("{}_", snake_case(kind.name()).to_ascii_uppercase());
    let names = kind.value.iter().map(|value| value.name().strip_prefix(&prefix).unwrap_or(value.name()));
    names
        .filter(|name| *name != "UNSPECIFIED")
        .map(|name| name.to_ascii_lowercase().replace('_', "-"))
        .collect()
}

fn snake_case(name: &str) -> String {
    name.char_indices().fold(String::new(), |mut text, (place, letter)| {
        if letter.is_ascii_uppercase() && place > 0 {
            text.push('_');
        }
        text.push(letter.to_ascii_lowercase());
        text
    })
}

/// The comments of the protocol file.
struct Comments<'a>(&'a FileDescriptorProto);

impl Comments<'_> {
    fn at(&self, path: &[i32]) -> String {
        let locations = self.0.source_code_info.iter().flat_map(|info| &info.location);
        let found = locations
            .filter(|location| location.path == path)
            .find_map(|location| location.leading_comments.as_deref());
        found.unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ")
    }
}
