//! Presents a new disk to a host in one dialog: creates the volume, allows the host, and shows what to run on the host.

use axum::body::Bytes;
use axum::extract::State;
use axum::response::Response;
use maud::{Markup, html};
use serde_json::{Value, json};

use super::Console;
use super::actions::{Refusal, Submission};
use super::dialog::{Dialog, Field};
use super::host_pages::initiator_field;
use super::layout::Page;
use super::visitor::SignedInUser;
use super::volume_page::{portals, serving_nodes};
use super::widgets::tabs;
use gemel_cluster::state::access::AllowedInitiator;
use gemel_message::{ToMessage, message};
use gemel_rpc::management::Volume;
use gemel_rpc::schema;

/// The kinds of host, by their name in a query.
const KINDS: [(&str, &str); 5] = [
    ("linux", "Linux, KVM"),
    ("proxmox", "Proxmox VE"),
    ("esxi", "VMware ESXi"),
    ("xenserver", "XenServer, XCP-ng"),
    ("windows", "Windows, Hyper-V"),
];

pub fn dialog(page: &Page) -> Dialog<'_> {
    page.dialog("", "console-present-title", "console-present").posting_to("/present").fields([
        Field::text("name", "console-clone-name"),
        Field::text("size_bytes", "console-size-field"),
        initiator_field(page),
        Field::choice("kind", "console-host-kind", KINDS),
    ])
}

/// `POST /present`
pub async fn present(State(console): State<Console>, user: SignedInUser, body: Bytes) -> Response {
    let form = match Submission::new(&console, user, &body) {
        Ok(form) => form,
        Err(expired) => return *expired,
    };
    let initiator = form.fields.get("initiator").trim();
    let name = match create(&form, initiator).await {
        Ok(name) => name,
        Err(refusal) => return form.refuse(&refusal),
    };
    match form.call("allow_access", json!({ "volume": name, "initiator": initiator })).await {
        Ok(_) => {
            let kind = KINDS.iter().map(|(kind, _)| *kind).find(|kind| *kind == form.fields.get("kind"));
            let done = form.language.render(&message!("console-done-present", name, initiator));
            form.finish(true, done, &format!("/volumes/{name}?connect={}", kind.unwrap_or("linux")))
        }
        Err(refusal) => {
            let partly = message!("console-present-not-allowed", name, reason = refusal.message);
            form.finish(false, form.language.render(&partly), &format!("/volumes/{name}"))
        }
    }
}

/// Creates the volume and returns its name. The initiator is checked first, so that a typing error changes nothing.
async fn create(form: &Submission<'_>, initiator: &str) -> Result<String, Refusal> {
    initiator.parse::<AllowedInitiator>().map_err(|error| Refusal::at("initiator", error.to_message()))?;
    let groups = form.console.control.host_groups();
    if let Some(name) =
        initiator.strip_prefix("group:").filter(|name| groups.iter().all(|group| group.name != *name))
    {
        return Err(Refusal::at("initiator", message!("console-no-such-group", name)));
    }
    let request = schema::read(
        "CreateVolumeRequest",
        ["name", "size_bytes"].map(|name| (name, form.fields.get(name))),
    )?;
    let created = form.call("create_volume", Value::Object(request)).await?;
    Ok(created["name"].as_str().unwrap_or_default().to_owned())
}

/// The open dialog with the commands for a kind of host, if the page's query names one.
pub fn commands_dialog(page: &Page, volume: &Volume) -> Markup {
    let wanted = page.query.get("connect");
    let portals: Vec<&str> = serving_nodes(page, volume).flat_map(portals).map(String::as_str).collect();
    let Some(commands) = commands(wanted, volume, &portals) else { return html! {} };
    let title = page.label("console-host-commands");
    let kinds = KINDS.map(|(kind, text)| (page.link(&[("connect", kind)]), text, kind == wanted));
    let help = if wanted == "windows" { "console-commands-help-windows" } else { "console-commands-help" };
    html! {
        dialog.commands open aria-labelledby="commands-title" {
            h2 #commands-title { (title) }
            p.subject { (volume.name) }
            (tabs(page.label("console-host-kind"), kinds))
            p { (page.label(help)) }
            pre #commands autofocus tabindex="0" lang="en" { (commands) }
            p.muted { (page.label("console-commands-chap")) }
            div.buttons {
                a.button href=(page.link(&[])) { (page.label("console-close")) }
                button.primary type="button" data-copy="commands" hidden { (page.label("console-copy")) }
            }
        }
    }
}

/// The commands that connect a host of this kind to a volume through all portals. They follow docs/manual/hosts.md.
fn commands(kind: &str, volume: &Volume, portals: &[&str]) -> Option<String> {
    let Volume { name, target, wwid, naa, .. } = volume;
    let each =
        |line: &dyn Fn(&str) -> String| portals.iter().map(|portal| line(portal) + "\n").collect::<String>();
    let multipath = without_comments(include_str!("../../../../deploy/hosts/multipath-gemel.conf"));
    let linux = || {
        let settings = without_comments(include_str!("../../../../deploy/hosts/iscsid-gemel.conf"));
        let settings = settings.lines().filter_map(|line| line.split_once(" = "));
        let settings = settings
            .map(|(key, value)| format!("iscsiadm -m node -T $TARGET -o update -n '{key}' -v {value}\n"));
        format!(
            "# Needs open-iscsi and multipath-tools.\n\
             mkdir -p /etc/multipath/conf.d\n\
             cat > /etc/multipath/conf.d/gemel.conf <<'END'\n{multipath}END\n\
             multipathd reconfigure\n\nTARGET={target}\n{}{}\
             iscsiadm -m node -T $TARGET --login\n\n\
             # Must show a path to each node.\nmultipath -ll {wwid}\n",
            each(&|portal| format!("iscsiadm -m node -T $TARGET -p {portal} -o new")),
            settings.collect::<String>(),
        )
    };
    let device = format!("/dev/disk/by-id/dm-uuid-mpath-{wwid}");
    Some(match kind {
        "linux" => format!("{}# The disk is {device}\n", linux()),
        "proxmox" => format!(
            "{}\n# Then, on one host only:\nvgcreate {name} {device}\n\
             pvesm add lvm {name} --vgname {name} --shared 1 --content images\n",
            linux()
        ),
        "esxi" => format!(
            "# Once per host, before the first login:\nesxcli iscsi software set --enabled=true\n{}\n\
             ADAPTER=$(esxcli iscsi adapter list | awk '/iscsi_vmk/ {{ print $1 }}')\n{}\
             esxcli storage core adapter rescan --adapter=$ADAPTER\n\n\
             # Must show a path to each node. Then create a VMFS 6 datastore on this device.\n\
             esxcli storage nmp path list --device={naa}\n",
            without_comments(include_str!("../../../../deploy/hosts/esx-claim-rule.sh")),
            each(&|portal| format!(
                "esxcli iscsi adapter discovery sendtarget add --adapter=$ADAPTER --address={portal}"
            )),
        ),
        "xenserver" => format!(
            "# Once per host. Multipathing must be enabled for the host.\n\
             cat >> /etc/multipath/conf.d/custom.conf <<'END'\n{}END\n\n\
             # On one host only. This erases the volume.\n\
             xe sr-create type=lvmoiscsi shared=true content-type=user name-label={name} \\\n  \
             device-config:target={} device-config:port={} \\\n  \
             device-config:targetIQN={target} device-config:SCSIid={wwid}\n",
            &multipath[multipath.find("devices").unwrap_or(0)..],
            portals.iter().map(|portal| host_and_port(portal).0).collect::<Vec<_>>().join(","),
            portals.first().map_or("3260", |portal| host_and_port(portal).1),
        ),
        "windows" => format!(
            "# Once per host. The second command restarts it.\nInstall-WindowsFeature Multipath-IO\n\
             mpclaim -r -i -d \"GEMEL   VOLUME          \"\n\n\
             Set-Service MSiSCSI -StartupType Automatic; Start-Service MSiSCSI\n{}\n\
             Get-Disk -UniqueId {}\n",
            each(&|portal| {
                let (host, port) = host_and_port(portal);
                let at = format!("-TargetPortalAddress {host} -TargetPortalPortNumber {port}");
                format!(
                    "New-IscsiTargetPortal {at}\nConnect-IscsiTarget -NodeAddress {target} `\n  \
                     {at} -IsMultipathEnabled $true -IsPersistent $true"
                )
            }),
            naa.trim_start_matches("naa.").to_uppercase(),
        ),
        _ => return None,
    })
}

fn without_comments(file: &str) -> String {
    let lines = file.lines().filter(|line| !line.trim().is_empty() && !line.trim_start().starts_with('#'));
    lines.flat_map(|line| [line, "\n"]).collect()
}

fn host_and_port(portal: &str) -> (&str, &str) {
    let (host, port) = portal.rsplit_once(':').unwrap_or((portal, "3260"));
    (host.trim_matches(['[', ']']), port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_for_every_kind_of_host_use_both_nodes_and_name_the_disk() {
        let volume = Volume {
            name: "data".into(),
            target: "iqn.2026-11.io.gemel:main:data".into(),
            wwid: "36abc".into(),
            naa: "naa.6abc".into(),
            ..Volume::default()
        };
        for (kind, _) in KINDS {
            let text = commands(kind, &volume, &["192.0.2.1:3260", "[2001:db8::2]:3260"]).unwrap();
            assert!(text.contains("192.0.2.1") && text.contains("2001:db8::2"), "{text}");
            assert!(text.to_lowercase().contains("6abc"), "{text}");
            if kind != "windows" {
                let syntax = std::process::Command::new("sh").args(["-n", "-c", &text]).status().unwrap();
                assert!(syntax.success(), "{text}");
            }
        }
        assert_eq!(commands("", &volume, &[]), None);
    }
}
