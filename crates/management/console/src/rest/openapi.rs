//! The OpenAPI 3.1 description of the REST API, generated from the tables that route its requests.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::error_codes;
use super::selection::MAX_LIMIT;
use gemel_api::calls::routes::{self, ROUTES, Route, Shape};
use gemel_rpc::schema::{self, Field, Kind, Message};

/// The statuses of failed requests, each with the name and the description of its response.
const FAILURES: [(u16, &str, &str); 9] = [
    (400, "Invalid", "The request is invalid. Nothing was changed."),
    (401, "Unauthenticated", "The token is missing, invalid or expired."),
    (403, "Forbidden", "The token's role does not allow this."),
    (404, "NotFound", "The resource, or something that the request names, does not exist."),
    (405, "MethodNotAllowed", "The resource does not support the method. `Allow` lists those that it does."),
    (409, "Conflict", "The request conflicts with the current state. Nothing was changed."),
    (413, "TooLarge", "The body is larger than 64 KiB."),
    (500, "Internal", "The node failed, or the other node runs a release without this operation."),
    (
        503,
        "Unavailable",
        "There is no quorum, or a node does not respond. A change may have been made: retry it.",
    ),
];

pub fn document() -> Value {
    let (mut paths, mut named) = (Map::new(), BTreeSet::new());
    for route in ROUTES.iter() {
        let path = paths.entry(route.path).or_insert_with(|| json!({}));
        path[route.method.to_ascii_lowercase()] = operation(route, &mut named);
    }
    let mut schemas = schemas(named);
    // A property of the named schemas, so that generated clients keep their types.
    for response in ROUTES.iter().filter(|route| route.method != "GET").filter_map(|route| route.response()) {
        if let Some(Value::Object(properties)) =
            schemas.get_mut(response.name).map(|schema| &mut schema["properties"])
        {
            properties.entry("warnings").or_insert_with(warnings_schema);
        }
    }
    schemas.insert("Error".to_owned(), error_schema());
    let failure = |(_, name, description): (u16, &str, &str)| {
        let content = json!({ "application/json": { "schema": reference("Error") } });
        (name.to_owned(), json!({ "description": description, "content": content }))
    };
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "gemel",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "The operations of the `gemel` command, for scripts. Any node accepts any request. Fields and \
                            values are only ever added. A viewer token can read, an operator token can also make \
                            non-destructive changes, and an administrator token has full access.",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "servers": [{ "url": "/api/v1" }],
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            "schemas": schemas,
            "responses": Map::from_iter(FAILURES.map(failure)),
        },
    })
}

fn warnings_schema() -> Value {
    json!({
        "type": "array",
        "items": { "type": "string" },
        "readOnly": true,
        "description": "Only in the answer to a change that a policy undoes or overrides, or that ends a policy's protection.",
    })
}

fn error_schema() -> Value {
    let (codes, texts): (Vec<_>, Vec<_>) = error_codes::all().into_iter().unzip();
    json!({
        "type": "object",
        "properties": {
            "error": {
                "type": "string",
                "description": "What went wrong and what to do, in English. The wording may change between releases.",
            },
            "code": {
                "type": "string",
                "description": "A stable code for scripts: a specific error such as `volume-exists`, or a category such as \
                                `invalid-argument`, `unauthenticated`, `not-found` or `method-not-allowed`.",
                "enum": codes,
                "x-enum-descriptions": texts,
            },
        },
        "required": ["error", "code"],
    })
}

fn operation(route: &Route, named: &mut BTreeSet<&'static str>) -> Value {
    let (Some(call), Some(request), Some(response)) =
        (routes::call(route.call), route.request(), route.response())
    else {
        return json!({});
    };
    let description = match route.shape {
        Shape::Item(_) => format!("Returns one `{}`.", response.name),
        Shape::Preset(_) => format!("Creates or replaces the resource. {}", call.about),
        _ => call.about.to_owned(),
    };
    named.insert(response.name);
    let body = match route.shape {
        Shape::List { .. } => json!({ "allOf": [reference(response.name), page_schema()] }),
        _ if route.name == super::STATUS => {
            named.insert("ListNoticesResponse");
            json!({ "allOf": [reference(response.name), reference("ListNoticesResponse")] })
        }
        _ => reference(response.name),
    };
    let mut operation = json!({
        "operationId": route.name,
        "description": description,
        "parameters": parameters(route, request, named),
        "responses": { "200": { "description": "Success.", "content": { "application/json": { "schema": body } } } },
    });
    for (status, name, _) in FAILURES {
        operation["responses"][status.to_string()] =
            json!({ "$ref": format!("#/components/responses/{name}") });
    }
    if has_body(route) {
        let properties: Map<_, _> = free_fields(route, request)
            .map(|field| (field.name.to_owned(), schema_of(field, named)))
            .collect();
        operation["requestBody"] = json!({
            "content": { "application/json": { "schema": {
                "type": "object", "properties": properties, "additionalProperties": false,
            } } },
        });
    }
    operation
}

fn has_body(route: &Route) -> bool {
    !matches!(route.method, "GET" | "DELETE")
}

/// The fields of the request that neither the path nor the route sets.
fn free_fields<'a>(route: &'a Route, request: &'a Message) -> impl Iterator<Item = &'a Field> {
    let is_preset = |name: &str| matches!(route.shape, Shape::Preset(field) if field == name);
    request
        .fields
        .iter()
        .filter(move |field| route.parameters().all(|name| name != field.name) && !is_preset(field.name))
}

fn parameters(route: &Route, request: &Message, named: &mut BTreeSet<&'static str>) -> Vec<Value> {
    let parameter = |name: &str, place: &str, about: &str, schema: Value| json!({ "name": name, "in": place, "required": place == "path", "description": about, "schema": schema });
    let mut parameters = Vec::new();
    for name in route.parameters() {
        let about = request.fields.iter().find(|field| field.name == name).map_or("", |field| field.about);
        parameters.push(parameter(name, "path", about, json!({ "type": "string", "minLength": 1 })));
    }
    for field in free_fields(route, request).filter(|_| !has_body(route)) {
        let schema = match field.kind {
            Kind::Map => json!({ "type": "string", "examples": ["key=value,other=value"] }),
            _ => value_schema(field.kind, named),
        };
        parameters.push(parameter(field.name, "query", field.about, schema));
    }
    for name in super::call_options(route) {
        let about = match name {
            super::DRY_RUN => "Change nothing, and answer with an `Impact` instead.",
            _ => "Go ahead although the call loses something that it was not asked to destroy.",
        };
        parameters.push(parameter(name, "query", about, json!({ "type": "boolean" })));
    }
    if let Shape::List { .. } = route.shape {
        let limit = json!({ "type": "integer", "minimum": 1, "maximum": MAX_LIMIT });
        parameters.push(parameter("limit", "query", "The size of a page. Default: all items.", limit));
        parameters.push(parameter(
            "after",
            "query",
            "The `next` of the previous page.",
            json!({ "type": "string" }),
        ));
    }
    for field in route.filters() {
        parameters.push(parameter(
            field.name,
            "query",
            "Only items with this value.",
            value_schema(field.kind, named),
        ));
    }
    parameters
}

/// What the response of a list adds to that of its call.
fn page_schema() -> Value {
    json!({
        "type": "object",
        "properties": {
            "total": { "type": "integer", "description": "The number of matching items on all pages." },
            "next": { "type": ["string", "null"], "description": "The `after` of the next page; null on the last." },
        },
        "required": ["total", "next"],
    })
}

/// The schemas of these messages and of all messages nested in them.
fn schemas(mut wanted: BTreeSet<&'static str>) -> Map<String, Value> {
    let mut made = Map::new();
    while let Some(name) = wanted.pop_first() {
        if let Some(message) = schema::message(name).filter(|_| !made.contains_key(name)) {
            made.insert(name.to_owned(), schema_of_message(message, &mut wanted));
        }
    }
    made
}

fn schema_of_message(message: &Message, named: &mut BTreeSet<&'static str>) -> Value {
    let fields = message.fields.iter();
    let properties: Map<_, _> =
        fields.map(|field| (field.name.to_owned(), schema_of(field, named))).collect();
    let mut schema = json!({ "type": "object", "properties": properties });
    if !message.about.is_empty() {
        schema["description"] = message.about.into();
    }
    schema
}

fn value_schema(kind: Kind, named: &mut BTreeSet<&'static str>) -> Value {
    match kind {
        Kind::Text => json!({ "type": "string" }),
        Kind::YesNo => json!({ "type": "boolean" }),
        Kind::Number(most) => json!({ "type": "integer", "minimum": 0, "maximum": most }),
        Kind::Word(words) => json!({ "type": "string", "enum": words }),
        Kind::Map => json!({ "type": "object", "additionalProperties": { "type": "string" } }),
        Kind::Message(name) => {
            named.insert(name);
            reference(name)
        }
    }
}

fn schema_of(field: &Field, named: &mut BTreeSet<&'static str>) -> Value {
    let one = value_schema(field.kind, named);
    let mut schema = match (field.is_list, field.is_optional, field.kind) {
        (true, ..) => json!({ "type": "array", "items": one }),
        // A message can be absent without being declared optional.
        (false, _, Kind::Message(_)) => json!({ "oneOf": [one, { "type": "null" }] }),
        (false, true, _) => {
            let mut one = one;
            one["type"] = json!([one["type"], "null"]);
            one
        }
        _ => one,
    };
    if !field.about.is_empty() {
        schema["description"] = field.about.into();
    }
    if field.is_hidden {
        schema["writeOnly"] = true.into();
    }
    schema
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every `$ref` in it.
    fn references(value: &Value, found: &mut BTreeSet<String>) {
        match value {
            Value::Object(object) => {
                found.extend(object.get("$ref").and_then(Value::as_str).map(str::to_owned));
                object.values().for_each(|value| references(value, found));
            }
            Value::Array(list) => list.iter().for_each(|value| references(value, found)),
            _ => {}
        }
    }

    #[test]
    fn everything_that_is_named_is_described() {
        let document = document();
        let mut found = BTreeSet::new();
        references(&document, &mut found);
        assert!(found.len() > 20, "{found:?}");
        for reference in found {
            let place = reference.strip_prefix('#').unwrap();
            assert!(document.pointer(place).is_some(), "{reference}");
        }
        let operations =
            document["paths"].as_object().unwrap().values().flat_map(|path| path.as_object().unwrap());
        assert_eq!(operations.count(), ROUTES.len());
        let create = &document["paths"]["/volumes"]["post"];
        let fields = &create["requestBody"]["content"]["application/json"]["schema"]["properties"];
        assert_eq!(fields["size_bytes"]["type"], "integer");
        let volume = &document["components"]["schemas"]["Volume"]["properties"];
        assert_eq!(volume["warnings"]["items"]["type"], "string");
        assert_eq!(volume["state"]["enum"][0], "in-sync");
        let pool = &document["components"]["schemas"]["Pool"]["properties"];
        assert_eq!(pool["compression"]["oneOf"][1]["type"], "null");
        assert_eq!(
            document["components"]["schemas"]["MailAlert"]["properties"]["password"]["writeOnly"],
            true
        );
        let one = &document["paths"]["/volumes/{name}"]["delete"]["parameters"];
        assert_eq!((&one[0]["in"], &one[1]["in"]), (&json!("path"), &json!("query")));
    }
}
