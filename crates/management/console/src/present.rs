//! Gives a host a disk in one dialog: creates the volume if it is new, names the host if it has no name, and maps the
//! volume as a LUN.

use axum::response::Response;
use maud::Html;
use serde_json::{Value, json};

use super::actions::{Refusal, Submission};
use super::dialog::{Dialog, Field};
use super::host_commands::KINDS;
use super::host_pages::initiator_field;
use super::layout::Page;
use super::success;
use gemel_cluster::name::{HostName, InitiatorName};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::access::AllowedInitiator;
use gemel_message::{ToMessage, message};
use gemel_plan::hosts::access;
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
pub(crate) fn allow_dialog<'a>(page: &'a Page, volume: Option<&str>) -> Dialog<'a> {
    let dialog = page.dialog("", "console-allow-host-title", "console-allow").posting_to("/present");
    let dialog = match volume {
        Some(name) => dialog.acting_on("volume", name),
        None => dialog.field(Field::text("volume", "console-volume")),
    };
    dialog.fields([
        initiator_field(page),
        Field::text("lun", "console-lun-field").optional(),
        Field::check("read_only", "console-read-only"),
        Field::check("read_write", "console-make-writable"),
        Field::check("own_target", "console-own-target"),
    ])
}

/// `POST /present`
pub async fn present(form: Submission) -> Response {
    let presented = async {
        let entry = entry(&form)?;
        match form.fields.get("volume").trim() {
            "" => create_and_allow(&form, entry).await,
            volume => allow(&form, volume, entry).await.map(|(_, notice)| form.done(notice)),
        }
    };
    presented.await.unwrap_or_else(|refusal| form.refuse(&refusal))
}

/// The host or group that the form names. It is checked first, so that a typing error changes nothing.
pub fn entry(form: &Submission) -> Result<AllowedInitiator, Refusal> {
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
        Ok((initiator, _)) => {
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

/// Allows access. Returns the entry that was made or changed, and the notice about it.
pub async fn allow(
    form: &Submission,
    volume: &str,
    entry: AllowedInitiator,
) -> Result<(AllowedInitiator, Html), Refusal> {
    let (entry, lun) = entry_with_lun(form, volume, entry).await?;
    let (initiator, is_read_only) = (entry.to_string(), !form.fields.get("read_only").is_empty());
    let mode = (is_read_only || !form.fields.get("read_write").is_empty()).then_some(is_read_only);
    let request = json!({ "volume": volume, "initiator": initiator, "lun": lun, "read_only": mode });
    let mut answer = form.call("allow_access", request.clone()).await?;
    if is_read_only {
        let covering = access::covering(&form.console.control.core.state(), volume, &entry);
        let others = Vec::from_iter(
            covering.into_iter().filter(|other| !other.read_only).map(|other| other.initiator),
        );
        if !others.is_empty() {
            answer.warnings.push(message!("console-still-writable", entries = others.join(", ")));
        }
    }
    Ok((entry, success::notice("allow_access", &request, &answer, form.language)))
}

/// The entry to make or change, and its LUN. A new entry gets a LUN where that is possible, and its host is named for that.
async fn entry_with_lun<'a>(
    form: &'a Submission,
    volume: &str,
    entry: AllowedInitiator,
) -> Result<(AllowedInitiator, &'a str), Refusal> {
    let control = &form.console.control;
    // A second entry would leave the first as it is, and show the host its disk twice.
    let has_own_entry = matches!(entry, AllowedInitiator::Named(_))
        && access::list(&control.core.state(), volume)
            .is_ok_and(|all| all.iter().any(|known| known.initiator == entry.to_string()));
    let lun = match form.fields.get("lun").trim() {
        "" if entry == AllowedInitiator::Everyone => "",
        "" if !form.fields.get("own_target").is_empty() => "none",
        "" if has_own_entry => "",
        "" => "auto",
        number => number,
    };
    if let AllowedInitiator::Named(initiator) = &entry
        && !["", "none"].contains(&lun)
    {
        let (host, is_named) =
            control.core.look(|state| (host_for(state, initiator), state.host_of(initiator).is_some()));
        if !is_named {
            form.call("change_host", json!({ "name": host.as_str(), "added": [initiator.as_str()] })).await?;
        }
        return Ok((AllowedInitiator::Host(host), lun));
    }
    Ok((entry, lun))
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
