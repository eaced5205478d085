//! Gives a host a disk in one dialog: creates the volume if it is new, names the host if it has no name, and maps the
//! volume as a LUN.

use axum::response::Response;
use serde_json::{Map, Value, json};

use super::actions::{Refusal, Submission};
use super::dialog::{Dialog, Field};
use super::host_commands::KINDS;
use super::host_pages::initiator_field;
use super::layout::Page;
use gemel_cluster::name::{HostName, InitiatorName};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::access::AllowedInitiator;
use gemel_cluster::state::format::SITE_FORMAT;
use gemel_message::{ToMessage, message};
use gemel_rpc::schema;

/// The dialog for a new volume.
pub fn dialog(page: &Page) -> Dialog<'_> {
    page.dialog("", "console-present-title", "console-present").posting_to("/present").fields([
        Field::text("name", "console-clone-name"),
        Field::text("size_bytes", "console-size-field"),
        initiator_field(page),
        Field::choice("kind", "console-host-kind", KINDS),
        Field::check("own_target", "console-own-target"),
    ])
}

/// The dialog for an existing volume, which it asks for unless it is given.
pub fn allow_dialog<'a>(page: &'a Page, volume: Option<&str>) -> Dialog<'a> {
    let dialog = page.dialog("", "console-allow-host-title", "console-allow").posting_to("/present");
    let dialog = match volume {
        Some(name) => dialog.acting_on("volume", name),
        None => dialog.field(Field::text("volume", "console-volume")),
    };
    dialog.fields([
        initiator_field(page),
        Field::text("lun", "console-lun-field").optional(),
        Field::check("read_only", "console-read-only"),
        Field::check("own_target", "console-own-target"),
    ])
}

/// `POST /present`
pub async fn present(form: Submission) -> Response {
    let presented = async {
        let entry = entry(&form)?;
        match form.fields.get("volume").trim() {
            "" => create_and_allow(&form, entry).await,
            volume => {
                let initiator = allow(&form, volume, entry).await?;
                let done = match form.fields.get("read_only") {
                    "" => message!("console-done-allow", initiator, volume),
                    _ => message!("console-done-allow-reading", initiator, volume),
                };
                Ok(form.done(form.language.render(&done)))
            }
        }
    };
    presented.await.unwrap_or_else(|refusal| form.refuse(&refusal))
}

/// The host or group that the form names. It is checked first, so that a typing error changes nothing.
fn entry(form: &Submission) -> Result<AllowedInitiator, Refusal> {
    let typed = form.fields.get("initiator").trim().trim_start_matches("InitiatorName=");
    let entry =
        typed.parse::<AllowedInitiator>().map_err(|error| Refusal::at("initiator", error.to_message()))?;
    form.console.control.core.look(|state| match &entry {
        AllowedInitiator::Group(name) if state.host_group(name).is_none() => {
            Err(Refusal::at("initiator", message!("console-no-such-group", name)))
        }
        AllowedInitiator::Host(name) if state.host(name).is_none() => {
            Err(Refusal::at("initiator", message!("console-no-such-host", name)))
        }
        _ => Ok(()),
    })?;
    Ok(entry)
}

async fn create_and_allow(form: &Submission, entry: AllowedInitiator) -> Result<Response, Refusal> {
    let request = schema::read(
        "CreateVolumeRequest",
        ["name", "size_bytes"].map(|name| (name, form.fields.get(name))),
    )?;
    let created = form.call("create_volume", Value::Object(request)).await?.value;
    let name = created["name"].as_str().unwrap_or_default();
    Ok(match allow(form, name, entry).await {
        Ok(initiator) => {
            let kind = KINDS.iter().map(|(kind, _)| *kind).find(|kind| *kind == form.fields.get("kind"));
            let done = form.language.render(&message!("console-done-present", name, initiator));
            form.finish(true, done, &format!("/volumes/{name}?connect={}", kind.unwrap_or("linux")))
        }
        Err(refusal) => {
            let partly = message!("console-present-not-allowed", name, reason = refusal.message);
            form.finish(false, form.language.render(&partly), &format!("/volumes/{name}"))
        }
    })
}

/// Allows access. Returns the entry that was made.
async fn allow(
    form: &Submission,
    volume: &str,
    entry: AllowedInitiator,
) -> Result<AllowedInitiator, Refusal> {
    let (entry, mut request) = access_request(form, entry).await?;
    request.insert("volume".to_owned(), volume.into());
    form.call("allow_access", Value::Object(request)).await.map(|_| entry)
}

/// What the requests of a bulk action that allows access have in common.
pub async fn bulk_request(form: &Submission) -> Result<Map<String, Value>, Refusal> {
    Ok(access_request(form, entry(form)?).await?.1)
}

/// The entry to make, and the request without its volume. It asks for a LUN where that is possible, and names the host for that.
async fn access_request(
    form: &Submission,
    mut entry: AllowedInitiator,
) -> Result<(AllowedInitiator, Map<String, Value>), Refusal> {
    let (control, is_set) = (&form.console.control, |name| !form.fields.get(name).is_empty());
    let has_luns = control.core.state().format() >= SITE_FORMAT;
    let lun = match form.fields.get("lun").trim() {
        "" if !has_luns || entry == AllowedInitiator::Everyone => "",
        "" if is_set("own_target") => "none",
        "" => "auto",
        number => number,
    };
    if let AllowedInitiator::Named(initiator) = &entry
        && !["", "none"].contains(&lun)
    {
        let host = control.core.look(|state| host_for(state, initiator));
        form.call("change_host", json!({ "name": host.as_str(), "added": [initiator.as_str()] })).await?;
        entry = AllowedInitiator::Host(host);
    }
    let fields = [
        ("initiator", json!(entry.to_string())),
        ("lun", json!(lun)),
        ("read_only", json!(is_set("read_only"))),
    ];
    Ok((entry, fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()))
}

/// The host of an initiator, or an unused name from the end of its iSCSI name.
fn host_for(state: &ControlState, initiator: &InitiatorName) -> HostName {
    let tail = initiator.as_str().rsplit(':').next().unwrap_or_default();
    let tail: String = tail.replace('_', "-").trim_matches(['-', '.']).chars().take(50).collect();
    let names = (1..).map(|number| if number == 1 { tail.clone() } else { format!("h{number}-{tail}") });
    let mut names = names
        .take(100)
        .chain((1..).map(|number| format!("host-{number}")))
        .filter_map(|name| name.parse().ok());
    let unused = || names.find(|name| state.host(name).is_none());
    state.host_of(initiator).cloned().or_else(unused).expect("the numbers do not run out")
}
