//! The REST requests with which a token carries out a command. The command line itself always acts as an administrator.

use serde_json::{Value, json};

use crate::act::{Act, size};

/// The method, path and body; `None` if the walk gives this command only to root.
pub fn of(act: &Act) -> Option<(String, String, Value)> {
    let (method, mut path, body) = without_acceptance(act)?;
    if act.has("--accept-loss") {
        path += if path.contains('?') { "&accept_loss=true" } else { "?accept_loss=true" };
    }
    Some((method, path, body))
}

fn without_acceptance(act: &Act) -> Option<(String, String, Value)> {
    let ((name, snapshot), second) = (act.source(), act.argument(1));
    if name.starts_with("label:") || act.restores_group() {
        return None;
    }
    let (verb, volume) = (act.verb(), format!("/volumes/{name}"));
    let labels = Vec::from_iter(act.option("--label"));
    let (method, path, mut body) = match verb.split_once(' ')? {
        ("api", method) => {
            return Some((method.to_owned(), name.to_owned(), second.parse().unwrap_or_default()));
        }
        ("policy", way @ ("attach" | "detach")) => {
            let body =
                json!({ "volumes": Vec::from_iter(act.arguments().skip(1)), "attached_labels": labels });
            return Some(("POST".to_owned(), format!("/policies/{name}/{way}"), body));
        }
        ("volume", "create") => ("POST", "/volumes".to_owned(), json!({ "name": name })),
        ("volume", "set") => ("PATCH", volume, json!({})),
        ("volume", "delete") => ("DELETE", volume, json!({})),
        ("volume", "clone") => ("POST", volume + "/clone", json!({ "name": second, "snapshot": snapshot })),
        ("volume", "rename") => ("POST", volume + "/rename", json!({ "new_name": second })),
        ("volume", "resize") => {
            let field = if second.starts_with('+') { "add_bytes" } else { "size_bytes" };
            ("POST", volume + "/resize", json!({ field: size(second) }))
        }
        ("volume", call @ ("undelete" | "purge" | "detach" | "move")) => {
            ("POST", format!("{volume}/{call}"), json!({}))
        }
        ("snapshot", "create") if second.is_empty() => {
            ("POST", volume + "/snapshots", json!({ "name": snapshot }))
        }
        ("snapshot", "delete") => ("DELETE", format!("{volume}/snapshots/{snapshot}"), json!({})),
        ("snapshot", "rollback") => ("POST", format!("{volume}/snapshots/{snapshot}/rollback"), json!({})),
        ("snapshot", "window") => {
            let seconds = humantime::parse_duration(second).unwrap_or_default().as_secs();
            ("PUT", volume + "/retention-window", json!({ "seconds": seconds }))
        }
        ("access", way @ ("allow" | "deny")) => {
            let method = if way == "allow" { "PUT" } else { "DELETE" };
            (method, format!("/volumes/{}/access/{second}", act.argument(0)), json!({}))
        }
        ("host", "add") => {
            ("POST", "/named-hosts".to_owned(), json!({ "name": name, "initiators": [second] }))
        }
        ("host", "remove") => ("DELETE", format!("/named-hosts/{name}"), json!({})),
        ("policy", "remove") => ("DELETE", format!("/policies/{name}"), json!({})),
        ("replication", "remove") => ("DELETE", format!("/replications/{name}"), json!({})),
        ("replication", "pause") => ("PATCH", format!("/replications/{name}"), json!({ "paused": true })),
        ("reservation", "clear") => ("DELETE", volume + "/reservations", json!({})),
        _ => return None,
    };
    add_options(act, &mut body)?;
    if method == "DELETE" {
        let query = Vec::from_iter(body.as_object()?.iter().map(|(key, value)| format!("{key}={value}")));
        let path = format!("{path}?{}", query.join("&"));
        return Some((method.to_owned(), path.trim_end_matches('?').to_owned(), Value::Null));
    }
    Some((method.to_owned(), path, body))
}

fn add_options(act: &Act, body: &mut Value) -> Option<()> {
    for (index, word) in act.words.iter().enumerate() {
        let Some(option) = word.strip_prefix("--") else { continue };
        let value = act.words.get(index + 1).map_or("", String::as_str);
        match option {
            "confirm" | "accept-loss" => {}
            "size" | "quota" | "sector" => body[format!("{option}_bytes")] = size(value).into(),
            "reserve" => body["reserved_bytes"] = size(value).into(),
            "iops" => body["iops_limit"] = size(value).into(),
            "compress" => body[option] = (value == "on").into(),
            "label" => body["labels"][value.split_once('=')?.0] = value.split_once('=')?.1.into(),
            "remove-label" => body["labels"][value] = Value::Null,
            "description" | "protocol" | "tier" | "primary" | "to" | "lun" => body[option] = value.into(),
            "force" | "purge" | "deferred" | "discard" | "shrink" | "cancel" | "local" | "read-only"
            | "release-lun" => {
                body[option.replace('-', "_")] = true.into();
            }
            _ => return None,
        }
    }
    Some(())
}
