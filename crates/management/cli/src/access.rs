//! `gemel access`: access lists, LUNs, host groups and CHAP secrets.

use serde_json::json;

use super::args::{AccessVerb, ChapVerb, GroupVerb};
use super::client::Client;
use super::commands::{Output, read_secret};
use super::error::CliError;
use super::host;
use super::selection;
use super::show::table;
use gemel_cluster::state::former_chap::FORMER_PREFIX;
use gemel_rpc::management::{
    AccessEntry, AllowAccessRequest, AllowAccessResponse, ChangeHostGroupRequest, Chap, ChapCredential,
    ClearChapRequest, DenyAccessRequest, DenyAccessResponse, GetStatusRequest, HostGroup, ListAccessRequest,
    ListChapRequest, ListHostGroupsRequest, ListHostsRequest, RemoveHostGroupRequest, SetChapRequest,
};
use gemel_service::terminal;

/// Runs `gemel access`.
pub async fn run(client: &mut Client, output: Output, verb: AccessVerb) -> Result<(), CliError> {
    match verb {
        AccessVerb::Allow { volume, initiator, read_only, read_write, lun, force } => {
            let has_lun = lun.as_ref().is_some_and(|lun| lun != "none");
            let volumes = selection::names(client, &[volume], false).await?;
            let request = |volume| AllowAccessRequest {
                volume,
                initiator: initiator.clone(),
                read_only: (read_only || read_write).then_some(read_only),
                lun: lun.clone().unwrap_or_default(),
                force,
                ..Default::default()
            };
            let report = |name: &str, AllowAccessResponse { volume, target, wwid, lun, read_only }| {
                let (shown, is_snapshot) = (format!("{initiator} on {name}"), name.contains('@'));
                let mut text = match (is_snapshot, read_only) {
                    (true, _) => format!("allowed {shown}, read-only, as volume {volume}\n"),
                    (false, true) => format!("allowed {shown}, read-only\n"),
                    (false, false) => format!("allowed {shown}\n"),
                };
                if gemel_base::nqn::is_nqn(&target) {
                    let (namespace, id) = (lun + 1, wwid.get(1..).unwrap_or_default());
                    text += &format!(
                        "  subsystem {target}\n  namespace {namespace} (LUN {lun})\n  disk      /dev/disk/by-id/nvme-eui.{id}\n"
                    );
                } else {
                    if is_snapshot || has_lun {
                        text += &format!("  target {target}\n  LUN    {lun}\n  WWID   {wwid}\n");
                    }
                    warn_of_high_lun(lun);
                }
                let result = json!({ "result": "allowed", "name": shown, "volume": volume, "target": target, "lun": lun, "wwid": wwid });
                output.one(&result, |_| text.clone())
            };
            selection::together(client, output, volumes, request, report).await?;
            if force {
                show_alerts(client, "duplicate-namespace").await;
            }
            Ok(())
        }
        AccessVerb::Deny { volume, initiator, release_lun } => {
            let volumes = selection::names(client, &[volume], false).await?;
            let request = |volume| DenyAccessRequest { volume, initiator: initiator.clone(), release_lun };
            let report = |volume: &str, DenyAccessResponse { still_allowed_by: others }| {
                let shown = format!("{initiator} on {volume}");
                if !others.is_empty() {
                    terminal::notice(&format!(
                        "warning: {shown} still has access through {}",
                        others.join(", ")
                    ));
                }
                output.done("denied", &shown)
            };
            selection::together(client, output, volumes, request, report).await
        }
        AccessVerb::List { volume } => {
            let request = ListAccessRequest { volume: volume.unwrap_or_default() };
            let response = client.list_access(request).await?.into_inner();
            output.list(&response.entries, entry_table)
        }
        AccessVerb::Group(GroupVerb::List) => {
            let listed = client.list_host_groups(ListHostGroupsRequest {}).await?.into_inner();
            output.list(&listed.groups, group_table)
        }
        AccessVerb::Group(GroupVerb::Change { name, add, remove }) => {
            let request = ChangeHostGroupRequest {
                name,
                added: host::items(&add),
                removed: host::items(&remove),
                ..Default::default()
            };
            let group = client.change_host_group(request).await?.into_inner();
            output.row(&group, group_table)
        }
        AccessVerb::Group(GroupVerb::Remove { name }) => {
            client.remove_host_group(RemoveHostGroupRequest { name: name.clone() }).await?;
            output.done("removed", &name)
        }
        AccessVerb::Chap(ChapVerb::Clear { initiator, former }) => {
            let prefix = if former { FORMER_PREFIX } else { "" };
            client.clear_chap(ClearChapRequest { initiator: format!("{prefix}{initiator}") }).await?;
            warn_of_outdated_keys(client).await;
            output.done("cleared", &initiator)
        }
        AccessVerb::Chap(ChapVerb::Set {
            initiator,
            user,
            secret_file,
            mutual_user,
            mutual_secret_file,
            no_mutual,
        }) => {
            let secret = read_secret(secret_file.as_deref())?;
            let all = client.list_chap(ListChapRequest {}).await?.into_inner().credentials;
            let before = all.into_iter().find(|chap| chap.initiator.eq_ignore_ascii_case(&initiator));
            let Chap { incoming, outgoing, .. } = before.unwrap_or_default();
            let user = user.or(incoming.map(|before| before.user)).unwrap_or_else(|| {
                initiator.trim_start_matches("host:").trim_start_matches("group:").to_owned()
            });
            let incoming = ChapCredential { user, secret };
            let outgoing = match mutual_secret_file {
                Some(file) => Some(ChapCredential {
                    user: mutual_user
                        .or(outgoing.map(|before| before.user))
                        .unwrap_or_else(|| "gemel".to_owned()),
                    secret: read_secret(Some(&file))?,
                }),
                None => no_mutual.then(ChapCredential::default),
            };
            let request = SetChapRequest { initiator: initiator.clone(), incoming: Some(incoming), outgoing };
            client.set_chap(request).await?;
            warn_of_outdated_keys(client).await;
            output.done("set", &initiator)
        }
    }
}

async fn warn_of_outdated_keys(client: &mut Client) {
    // This also makes both nodes look at their sessions again.
    let listed = client.list_hosts(ListHostsRequest::default()).await;
    if listed.is_ok_and(|listed| listed.get_ref().hosts.iter().any(|host| !host.paths.is_empty())) {
        show_alerts(client, "host-key").await;
    }
}

/// Prints the active alerts of a kind that the command may have raised. The command has succeeded even if this fails.
async fn show_alerts(client: &mut Client, kind: &str) {
    let Ok(status) = client.get_status(GetStatusRequest::default()).await else { return };
    for alert in status.get_ref().attention.iter().filter(|alert| alert.kind == kind) {
        terminal::notice(&format!("warning: {}. {}", alert.message, alert.action));
    }
}

/// Warns if some kinds of host cannot see a LUN.
fn warn_of_high_lun(lun: u32) {
    match lun {
        1024.. => terminal::notice(
            "note: Windows sees LUNs up to 254, and ESXi up to 1023 unless Disk.MaxLUN is raised",
        ),
        255.. => terminal::notice("note: Windows sees LUNs up to 254"),
        _ => {}
    }
}

fn entry_table(entries: &[AccessEntry]) -> String {
    let rows = entries.iter().map(|entry| {
        let chap = match (entry.chap, entry.mutual_chap) {
            (_, true) => "mutual",
            (true, false) => "one-way",
            (false, false) => "no",
        };
        vec![
            entry.volume.clone(),
            entry.initiator.clone(),
            chap.to_owned(),
            if entry.read_only { "read-only" } else { "read-write" }.to_owned(),
            if entry.shared_target { entry.lun.to_string() } else { "own target".to_owned() },
        ]
    });
    table(&["VOLUME", "INITIATOR", "CHAP", "MODE", "LUN"], rows)
}

fn group_table(groups: &[HostGroup]) -> String {
    let rows = groups.iter().map(|group| {
        let members =
            group.hosts.iter().map(|name| format!("host:{name}")).chain(group.initiators.iter().cloned());
        vec![
            group.name.clone(),
            Vec::from_iter(members).join(" "),
            group.target.clone(),
            host::some_of(&group.volumes),
        ]
    });
    table(&["GROUP", "MEMBERS", "TARGET", "VOLUMES"], rows)
}
