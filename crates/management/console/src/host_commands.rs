//! The commands that connect a host to a volume. They follow docs/manual/hosts.md.
//!
//! Guarantees: pasting a step restarts nothing, and pasting it again does no harm, except for the step that formats the
//! volume, which stands apart.

use std::net::IpAddr;

use maud::{Html, html};

use super::layout::Page;
use super::volume_page::serving_nodes;
use super::widgets::tabs;
use gemel_control::control::{host_and_port, usable_portals};
use gemel_node::own_addresses::expand_portals;
use gemel_rpc::management::{AccessEntry, Host, Volume};

/// The kinds of host, by their name in a query.
pub(crate) const KINDS: [(&str, &str); 5] = [
    ("linux", "Linux, KVM"),
    ("proxmox", "Proxmox VE"),
    ("esxi", "VMware ESXi"),
    ("xenserver", "XenServer, XCP-ng"),
    ("windows", "Windows, Hyper-V"),
];

/// Commands, with the label that says where and how often to run them.
type Step = (&'static str, String);

const ONCE: &str = "console-commands-once";
const EACH_HOST: &str = "console-commands-each";
const ONE_HOST: &str = "console-commands-one";

/// The open dialog with the commands for a kind of host, if the page's query names one. `hosts` are the known initiators.
pub fn dialog(page: &Page, volume: &Volume, access: &[AccessEntry], hosts: &[Host]) -> Html {
    let wanted = page.query.get("connect");
    let entry = access.iter().find(|entry| entry.initiator == page.query.get("host")).or(access.first());
    let (whom, target) = entry.map_or(("", &volume.target), |entry| (&entry.initiator, &entry.target));
    let portals = page.console.control.core.look(|state| {
        let members = whom
            .parse()
            .map(|entry| Vec::from_iter(state.members(&entry).into_iter().cloned()))
            .unwrap_or_default();
        let own = hosts.iter().filter(|host| members.iter().any(|name| name.as_str() == host.initiator));
        let from: Vec<IpAddr> =
            own.flat_map(|host| &host.addresses).filter_map(|address| address.parse().ok()).collect();
        let nodes = serving_nodes(page, volume);
        let is_nvme = volume.protocol == "nvme";
        Vec::from_iter(nodes.flat_map(|node| {
            let listening =
                node.nvme_portals.iter().filter_map(|portal| portal.parse().ok()).collect::<Vec<_>>();
            let all = match is_nvme {
                true => expand_portals(&listening).iter().map(|(address, _)| address.to_string()).collect(),
                false => node.addresses.clone(),
            };
            usable_portals(state, (&node.name, is_nvme), &all, &from)
        }))
    });
    let Some(steps) = steps(wanted, volume, target, &portals) else { return html! {} };
    let link = |kind, host| page.link(&[("connect", kind), ("host", host)]);
    let kinds = KINDS.map(|(kind, text)| (link(kind, whom), text, kind == wanted));
    let entries = access
        .iter()
        .map(|entry| (link(wanted, &entry.initiator), entry.initiator.as_str(), entry.initiator == whom));
    let help = if wanted == "windows" { "console-commands-help-windows" } else { "console-commands-help" };
    html! {
        dialog.commands open aria-labelledby="commands-title" {
            h2 #commands-title { (page.label("console-host-commands")) }
            p.subject { (volume.name) }
            @if access.len() > 1 { (tabs(page.label("console-hosts"), entries)) }
            (tabs(page.label("console-host-kind"), kinds))
            p { (page.label(help)) " " (page.label("console-commands-chap")) }
            @for (index, (label, commands)) in steps.iter().enumerate() {
                h3 { (page.label(label)) }
                pre id={ "commands-" (index) } autofocus[index == 0] tabindex="0" lang="en" { (commands) }
                button type="button" data-copy={ "commands-" (index) } hidden { (page.label("console-copy")) }
            }
            div.buttons { a.button href=(page.link(&[])) { (page.label("console-close")) } }
        }
    }
}

/// The steps that connect a host of this kind to a volume in `target`.
fn steps(kind: &str, volume: &Volume, target: &str, portals: &[String]) -> Option<Vec<Step>> {
    if volume.protocol == "nvme" {
        return KINDS
            .iter()
            .any(|(known, _)| *known == kind)
            .then(|| nvme_steps(kind, volume, target, portals));
    }
    let Volume { name, wwid, naa, .. } = volume;
    let each =
        |line: &dyn Fn(&str) -> String| portals.iter().map(|portal| line(portal) + "\n").collect::<String>();
    let multipath = without_comments(include_str!("../../../../deploy/hosts/multipath-gemel.conf"));
    let device = format!("/dev/disk/by-id/dm-uuid-mpath-{wwid}");
    Some(match kind {
        "linux" | "proxmox" => {
            let prepare = format!(
                "# Needs open-iscsi and multipath-tools (RHEL: iscsi-initiator-utils and device-mapper-multipath).\n\
                 mkdir -p /etc/multipath/conf.d\n\
                 cat > /etc/multipath/conf.d/gemel.conf <<'END'\n{multipath}END\n\
                 if [ ! -e /etc/multipath.conf ] && command -v mpathconf >/dev/null; then mpathconf --enable; fi\n\
                 systemctl enable --now iscsid multipathd\n\
                 multipathd reconfigure\n"
            );
            let find = format!(
                "{}\n# Must show a path to each node. The disk is {device}\nmultipath -ll {wwid}\n\n\
                 # With gemel-tools, this also adds a path that was down at boot:\n# gemel initiator connect '{}'\n",
                log_in(target, portals),
                portals.join("' '")
            );
            let format = format!(
                "# The plugin gemel-proxmox needs none of these steps, and gives each virtual disk its own volume.\n\
                 vgcreate {name} {device}\npvesm add lvm {name} --vgname {name} --shared 1 --content images\n"
            );
            [(ONCE, prepare), (EACH_HOST, find)]
                .into_iter()
                .chain((kind == "proxmox").then_some((ONE_HOST, format)))
                .collect()
        }
        "esxi" => {
            let rule = without_comments(include_str!("../../../../deploy/hosts/esx-claim-rule.sh"));
            let adapter = "ADAPTER=$(esxcli iscsi adapter list | awk '/iscsi_vmk/ { print $1 }')";
            let add = each(&|portal| {
                format!("esxcli iscsi adapter discovery sendtarget add --adapter=$ADAPTER --address={portal}")
            });
            let find = format!(
                "{adapter}\nesxcli storage core adapter rescan --adapter=$ADAPTER\n\n\
                 # Must show a path to each node. Then create a VMFS 6 datastore on this device, from one host.\n\
                 esxcli storage nmp path list --device={naa}\n"
            );
            vec![
                (ONCE, format!("esxcli iscsi software set --enabled=true\n{rule}{adapter}\n{add}")),
                (EACH_HOST, find),
            ]
        }
        "xenserver" => {
            let prepare = format!(
                "# Multipathing must be enabled for the host.\n\
                 grep -qs GEMEL /etc/multipath/conf.d/custom.conf || cat >> /etc/multipath/conf.d/custom.conf <<'END'\n{}END\n",
                &multipath[multipath.find("devices").unwrap_or(0)..],
            );
            let format = format!(
                "xe sr-create type=lvmoiscsi shared=true content-type=user name-label={name} \\\n  \
                 device-config:target={} device-config:port={} \\\n  \
                 device-config:targetIQN={target} device-config:SCSIid={wwid}\n",
                portals.iter().map(|portal| host_and_port(portal).0).collect::<Vec<_>>().join(","),
                portals.first().map_or("3260", |portal| host_and_port(portal).1),
            );
            vec![(ONCE, prepare), (ONE_HOST, format)]
        }
        "windows" => {
            let prepare = "# If this asks for a restart, do that at a time that suits you, then run these lines again.\n\
                           Install-WindowsFeature Multipath-IO\n\
                           New-MSDSMSupportedHW -VendorId GEMEL -ProductId VOLUME\n\
                           Set-MPIOSetting -NewPDORemovePeriod 150 -CustomPathRecovery Enabled -NewPathRecoveryInterval 20\n\
                           Update-MPIOClaimedHW -Confirm:$false\n\
                           Set-Service MSiSCSI -StartupType Automatic; Start-Service MSiSCSI\n";
            let connect = each(&|portal| {
                let (host, port) = host_and_port(portal);
                let at = format!("-TargetPortalAddress {host} -TargetPortalPortNumber {port}");
                format!(
                    "  New-IscsiTargetPortal {at}\n  \
                     Connect-IscsiTarget -NodeAddress $Target {at} -IsMultipathEnabled $true -IsPersistent $true"
                )
            });
            let find = format!(
                "$Target = '{target}'\nif (-not (Get-IscsiSession | Where-Object TargetNodeAddress -eq $Target)) {{\n{connect}}}\n\
                 Update-HostStorageCache\nGet-Disk -UniqueId {}\n",
                naa.trim_start_matches("naa.").to_uppercase(),
            );
            vec![(ONCE, prepare.to_owned()), (EACH_HOST, find)]
        }
        _ => return None,
    })
}

/// The same for a volume in an NVMe subsystem.
fn nvme_steps(
    kind: &str,
    Volume { name, naa, .. }: &Volume,
    subsystem: &str,
    portals: &[String],
) -> Vec<Step> {
    let each = |line: &dyn Fn((&str, &str)) -> String| -> String {
        portals.iter().map(|portal| line(host_and_port(portal)) + "\n").collect()
    };
    let id = naa.replace("naa.", "eui.");
    let note = |text: &str| vec![(ONCE, format!("# {text}\n"))];
    match kind {
        _ if portals.is_empty() => {
            note("The nodes do not listen for NVMe/TCP. Set nvme.portals in gemeld.toml on both.")
        }
        "linux" | "proxmox" => {
            let device = format!("/dev/disk/by-id/nvme-{id}");
            let find = format!(
                "# Needs nvme-cli and gemel-tools. The disk is {device}\ngemel initiator connect --protocol nvme '{}'\n",
                portals.join("' '")
            );
            let format = format!(
                "vgcreate {name} {device}\npvesm add lvm {name} --vgname {name} --shared 1 --content images\n"
            );
            [(EACH_HOST, find)].into_iter().chain((kind == "proxmox").then_some((ONE_HOST, format))).collect()
        }
        "esxi" => {
            let connect = each(&|(host, port)| {
                format!("esxcli nvme fabrics connect -a $ADAPTER -i {host} -p {port} -s {subsystem}")
            });
            let find = format!(
                "# Not tested with ESXi. Needs a software NVMe over TCP adapter.\n\
                 ADAPTER=$(esxcli nvme adapter list | awk '/nvmetcp/ {{ print $1; exit }}')\n{connect}\
                 # Must show a path to each node.\nesxcli storage hpp path list --device={id}\n"
            );
            vec![(EACH_HOST, find)]
        }
        _ => note(&format!("This kind of host needs iSCSI: gemel volume set {name} --protocol iscsi")),
    }
}

/// Logs open-iscsi in at the portals where it has no session yet, and scans for new LUNs.
fn log_in(target: &str, portals: &[String]) -> String {
    let settings = without_comments(include_str!("../../../../deploy/hosts/iscsid-gemel.conf"));
    let settings = settings.lines().filter_map(|line| line.split_once(" = "));
    let settings: String =
        settings.map(|(key, value)| format!("    node -o update -n '{key}' -v {value}\n")).collect();
    format!(
        "TARGET={target}\n\
         for PORTAL in {}; do (\n  \
           node() {{ iscsiadm -m node -T $TARGET -p \"$PORTAL\" \"$@\"; }}\n  \
           if ! node >/dev/null 2>&1; then\n    node -o new\n{settings}  fi\n  \
           iscsiadm -m session 2>/dev/null | grep -F \" $PORTAL,\" | grep -qF \" $TARGET \" || node --login\n\
         ) done\n\
         iscsiadm -m node -T $TARGET --rescan\n\
         udevadm settle\n",
        portals.iter().map(|portal| format!("'{portal}'")).collect::<Vec<_>>().join(" "),
    )
}

fn without_comments(file: &str) -> String {
    let lines = file.lines().filter(|line| !line.trim().is_empty() && !line.trim_start().starts_with('#'));
    lines.flat_map(|line| [line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_for_every_kind_of_host_use_both_nodes_and_format_only_in_a_step_of_their_own() {
        let volume =
            Volume { name: "data".into(), wwid: "36abc".into(), naa: "naa.6abc".into(), ..Volume::default() };
        let portals = ["192.0.2.1:3260", "[2001:db8::2]:3260"].map(str::to_owned);
        for (kind, _) in KINDS {
            let steps = steps(kind, &volume, "iqn.2026-11.io.gemel:main:data", &portals).unwrap();
            let text: String = steps.iter().map(|(_, commands)| commands.as_str()).collect();
            assert!(text.contains("192.0.2.1") && text.contains("2001:db8::2"), "{text}");
            assert!(text.to_lowercase().contains("6abc") && !text.contains("mpclaim -r"), "{text}");
            for (label, commands) in steps {
                assert_eq!(
                    commands.contains("vgcreate") || commands.contains("sr-create"),
                    label == ONE_HOST
                );
                let syntax = std::process::Command::new("sh").args(["-n", "-c", &commands]).output().unwrap();
                assert!(kind == "windows" || syntax.status.success(), "{commands}");
            }
        }
        let nvme = Volume { protocol: "nvme".into(), ..volume.clone() };
        for kind in ["linux", "proxmox", "esxi"] {
            let text: String =
                steps(kind, &nvme, "nqn.x", &portals).unwrap().into_iter().map(|step| step.1).collect();
            assert!(
                ["192.0.2.1", "2001:db8::2", "eui.6abc"].iter().all(|part| text.contains(part)),
                "{text}"
            );
            assert!(std::process::Command::new("sh").args(["-n", "-c", &text]).status().unwrap().success());
        }
        assert_eq!(steps("", &volume, "", &[]), None);
    }
}
