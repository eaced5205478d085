//! Turns an object that a `GET` has returned, edited or not, into the requests that make it true.
//!
//! Guarantees: an unedited object changes nothing, and every request is made with the caller's own role and scope. Fields that
//! report state are ignored, but only in a whole object: alone, they are an attempt to set them.

use serde_json::{Map, Value, json};
use tonic::{Code, Status};

use super::{Texts, call, invalid};
use crate::Console;
use gemel_api::calls::routes::Route;
use gemel_control::actor::Actor;
use gemel_message::Message;
use gemel_model::impact::Verdict;
use gemel_rpc::intent::{Intent, plan_of, planned};
use gemel_rpc::management::Impact;

/// A `PUT` or `PATCH` whose body is such an object.
pub struct PutBack {
    get: &'static Route,
    put: &'static Route,
    /// The fields that only answers have.
    reported: Vec<&'static str>,
}

impl PutBack {
    pub(crate) fn recognize(route: &Route, body: &Map<String, Value>) -> Option<Self> {
        let with = |method| super::preconditions::beside(route, method);
        let (get, put) = (with("GET")?, with("PUT").filter(|put| put.call == route.call)?);
        let (answer, request) = (get.response()?.fields, put.request()?.fields);
        let names = answer.iter().map(|field| field.name);
        let reported = Vec::from_iter(names.filter(|name| request.iter().all(|field| field.name != *name)));
        // An object that was saved before an upgrade lacks some.
        let is_whole = 2 * reported.iter().filter(|name| body.contains_key(**name)).count() > reported.len();
        is_whole.then_some(Self { get, put, reported })
    }

    pub async fn apply(
        &self,
        console: &Console,
        (actor, intent): (&Actor, &Intent),
        fields: Texts,
        wanted: Map<String, Value>,
    ) -> Result<Value, Status> {
        let path = fields[..self.get.parameters().count()].to_vec();
        let current = match call(console, (actor, intent), self.get, path, Map::new()).await {
            Err(refusal) if refusal.code() == Code::NotFound => None,
            current => current?,
        };
        let (current, wanted) = (current.unwrap_or_default(), Value::Object(wanted));
        let attachments = if self.put.call == "set_policy" {
            attachments(&wanted, &current, &fields[0].1)
        } else {
            Vec::new()
        };
        let added = attachments.iter().filter(|request| request["detach"] == false);
        for volume in Vec::from_iter(added.flat_map(|request| items(&request["volumes"]))) {
            console.calls.call(actor.clone(), "get_volume", json!({ "name": volume })).await?;
        }
        let request = self.request(&wanted, &current).map_err(invalid)?;
        let answer = call(console, (actor, intent), self.put, fields.clone(), request).await;
        // The first call has changed the revision.
        let later = Intent { revision: None, ..intent.clone() };
        let attach =
            |request| console.calls.call_with(later.clone(), actor.clone(), "attach_policy", request);
        if intent.is_dry_run {
            let mut plans = vec![plan_of(answer)?];
            // Attaching needs the policy, which the first call would only create.
            for request in attachments.into_iter().filter(|_| !current.is_null()) {
                plans.extend(plan_of(attach(request).await));
            }
            return Err(planned(&merged(&plans)));
        }
        let mut answer = answer?.unwrap_or_default();
        // The object shows the longest window, which may have been that of a policy that the volume has just left.
        if self.put.call == "set_volume" && answer[WINDOW].as_u64() < wanted[WINDOW].as_u64() {
            let own = Map::from_iter([(WINDOW.to_owned(), wanted[WINDOW].clone())]);
            answer = call(console, (actor, &later), self.put, fields, own).await?.unwrap_or_default();
        }
        for request in attachments {
            match attach(request).await {
                // The policy is meant to cover that volume, so its name may stay.
                Err(refusal) if gemel_rpc::error::code(&refusal) == "policy-attached-by-label" => {}
                attached => answer = attached?.value,
            }
        }
        Ok(answer)
    }

    fn request(&self, wanted: &Value, current: &Value) -> Result<Map<String, Value>, Message> {
        let mut request = wanted.as_object().cloned().unwrap_or_default();
        request.retain(|name, _| name != "warnings" && !self.reported.contains(&name.as_str()));
        let is_edited =
            |name: &str| !current.is_null() && wanted.get(name).is_some_and(|value| *value != current[name]);
        match self.put.call {
            "set_volume" => {
                if let Some((field, advice)) = FIXED.iter().find(|(field, _)| is_edited(field)) {
                    return Err(Message::plain(format!(
                        "{field} cannot be changed by this request: {advice}"
                    )));
                }
                // An unchanged setting must not need the role that changing it does.
                request.retain(|name, _| is_edited(name));
                if let Some(Value::Object(labels)) = request.get_mut("labels") {
                    for key in current["labels"].as_object().into_iter().flat_map(Map::keys) {
                        labels.entry(key).or_insert(Value::Null);
                    }
                    labels.retain(|key, value| *value != current["labels"][key]);
                }
            }
            "change_settings" | "set_remote" | "set_replication" => request.retain(|name, _| is_edited(name)),
            "set_policy" if wanted["remote"] == "" || wanted["remote"] == "none" => {
                request.retain(|name, _| !name.starts_with("replication_") || is_edited(name));
            }
            "change_host_group" => {
                let host =
                    |host: &Value| host.as_str().map_or(host.clone(), |name| format!("host:{name}").into());
                let members = items(&wanted["initiators"])
                    .iter()
                    .cloned()
                    .chain(items(&wanted["hosts"]).iter().map(host));
                request.insert("initiators".to_owned(), members.collect());
            }
            // LUN 0 of the volume's own target is not LUN 0 of the host's.
            "allow_access" if wanted["shared_target"] == false && wanted["lun"] == 0 => {
                request.insert("lun".to_owned(), if is_edited("shared_target") { "none" } else { "" }.into());
            }
            _ => {}
        }
        Ok(request)
    }
}

/// The requests that attach a policy as wanted. Detaching comes last, so that no volume is left without it meanwhile.
fn attachments(wanted: &Value, current: &Value, name: &str) -> Vec<Value> {
    let mut requests = Vec::new();
    for (detach, from, other) in [(false, wanted, current), (true, current, wanted)] {
        for field in ["attached_labels", "volumes"].into_iter().filter(|field| !wanted[field].is_null()) {
            let differing = items(&from[field]).iter().filter(|item| !items(&other[field]).contains(item));
            requests.extend(differing.map(|item| json!({ "name": name, field: [item], "detach": detach })));
        }
    }
    requests
}

/// The plan of several calls.
fn merged(plans: &[Impact]) -> Impact {
    let is_any = |verdict: &Verdict| plans.iter().any(|plan| plan.verdict == verdict.name());
    let verdict = [Verdict::Stops, Verdict::Warns].into_iter().find(is_any).unwrap_or(Verdict::GoesAhead);
    Impact {
        act: Vec::from_iter(plans.iter().map(|plan| plan.act.as_str())).join("; "),
        lines: plans.iter().flat_map(|plan| plan.lines.clone()).collect(),
        consequences: plans.iter().flat_map(|plan| plan.consequences.clone()).collect(),
        verdict: verdict.name().to_owned(),
        unchanged: plans.iter().all(|plan| plan.unchanged),
        claims: plans.iter().flat_map(|plan| plan.claims.clone()).collect(),
    }
}

/// A single value counts as a list of one.
fn items(list: &Value) -> &[Value] {
    match list {
        Value::Array(items) => items,
        Value::Null => &[],
        one => std::slice::from_ref(one),
    }
}

const WINDOW: &str = "retention_seconds";
/// The settings of a volume that its `PUT` does not change.
const FIXED: [(&str, &str); 5] = [
    ("wwid", "the object is that of another volume"),
    ("mirrored", "use PUT /volumes/NAME/mirror"),
    ("snapshot_schedules", "use PUT /volumes/NAME/snapshot-schedule"),
    ("sector_bytes", "it is fixed when the volume is created"),
    ("physical_sector_bytes", "it is fixed when the volume is created"),
];
