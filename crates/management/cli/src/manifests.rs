//! `gemel replication manifests`: the Kubernetes objects that bind volumes to their claims again.
//!
//! Labels and descriptions may come from a remote. Each value is checked against what Kubernetes allows, and is quoted.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::{Value, json};

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use gemel_rpc::claims;
use gemel_rpc::management::{ListVolumesRequest, Volume};
use gemel_service::terminal;

#[derive(Debug, Default, Args)]
pub struct ManifestOptions {
    /// The writable volumes with this label.
    #[arg(long, value_name = "KEY=VALUE", value_parser = crate::args::label)]
    label: (String, String),
    /// The storage class of the volumes and claims.
    #[arg(long, value_name = "NAME", default_value = "gemel")]
    storage_class: String,
    /// Only the claims of this namespace.
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
}

pub(super) async fn run(
    client: &mut Client,
    output: Output,
    options: ManifestOptions,
) -> Result<(), CliError> {
    if !claims::is_name(&options.storage_class) {
        return Err(CliError::usage("--storage-class must be a Kubernetes name, such as gemel"));
    }
    let request = ListVolumesRequest { labels: [options.label.clone()].into(), ..Default::default() };
    let volumes = client.list_volumes(request).await?.into_inner().volumes;
    let Manifests { objects, warnings, problems } = manifests(&volumes, &options);
    output.list(&objects, |all| all.iter().map(|object| format!("---\n{}", yaml(object, 0))).collect())?;
    for warning in warnings {
        terminal::notice(&format!("warning: {warning}"));
    }
    match (problems.is_empty(), objects.is_empty()) {
        (false, _) => Err(CliError::Refused(format!(
            "volumes were left out; correct their labels:\n{}",
            problems.join("\n")
        ))),
        (true, true) => Err(CliError::refused(
            "no writable volume with this label has such a claim: run `gemel replication promote` or `rehearse` first",
        )),
        (true, false) => Ok(()),
    }
}

#[derive(Default)]
struct Manifests {
    objects: Vec<Value>,
    warnings: Vec<String>,
    problems: Vec<String>,
}

fn manifests(volumes: &[Volume], options: &ManifestOptions) -> Manifests {
    let (mut all, mut by_claim) = (Manifests::default(), BTreeMap::<(String, String), Vec<&Volume>>::new());
    for volume in volumes
        .iter()
        .filter(|volume| !volume.snapshot_export && !volume.labels.contains_key(claims::DELETED))
    {
        let role = volume.replication.as_ref().map(|replication| replication.role.as_str());
        match claims::claim_of(&volume.labels, &volume.description) {
            Some((namespace, _)) if options.namespace.as_ref().is_some_and(|only| *only != namespace) => {}
            _ if matches!(role, Some("replica" | "promoting")) => {
                all.warnings.push(format!("{} is a replica, and is left out", volume.name))
            }
            Some(claim) => by_claim.entry(claim).or_default().push(volume),
            None => all.warnings.push(format!("{} has no record of a claim, and is left out", volume.name)),
        }
    }
    for ((namespace, claim), holders) in &by_claim {
        let names = Vec::from_iter(holders.iter().map(|volume| volume.name.as_str())).join(", ");
        let made = match holders.as_slice() {
            [volume] => objects_of(volume, namespace, claim, options),
            _ => Err("they have the same claim"),
        };
        match made {
            Ok(objects) => {
                all.objects.extend(objects);
                if claims::is_temporary(claim) {
                    all.warnings.push(format!("{names} has the temporary claim {namespace}/{claim}, which no workload uses: put the real one in its labels {} and {}, and repeat the command", claims::NAMESPACE, claims::CLAIM));
                }
                if !holders[0].labels.contains_key(claims::VOLUME_MODE) {
                    all.warnings.push(format!("{names} has no record of its mode: if {namespace}/{claim} was a Block claim, change volumeMode"));
                }
            }
            Err(reason) => all.problems.push(format!("{names}: {reason}")),
        }
    }
    all
}

/// A PersistentVolume and its claim, each reserved for the other.
fn objects_of(
    volume: &Volume,
    namespace: &str,
    claim: &str,
    options: &ManifestOptions,
) -> Result<[Value; 2], &'static str> {
    let label = |key: &str| volume.labels.get(key).map(String::as_str);
    claims::check(&volume.labels, namespace, claim)?;
    let mode = label(claims::VOLUME_MODE).unwrap_or("Filesystem");
    let mut access = Vec::from_iter(label(claims::ACCESS_MODES).unwrap_or("ReadWriteOnce").split(' '));
    let file_system = label(claims::FILE_SYSTEM).filter(|_| mode != "Block");
    // Kubernetes allows no other mode beside this one.
    if access.contains(&"ReadWriteOncePod") {
        access = vec!["ReadWriteOncePod"];
    }
    let requested = label(claims::REQUESTED_BYTES).and_then(|bytes| bytes.parse::<u64>().ok());
    let requested =
        requested.filter(|bytes| (1..=volume.size_bytes).contains(bytes)).unwrap_or(volume.size_bytes);
    let name =
        if claims::is_name(&volume.name) { volume.name.clone() } else { format!("gemel-{}", volume.wwid) };
    let mut csi = json!({ "driver": DRIVER, "volumeHandle": volume.wwid });
    if let Some(file_system) = file_system {
        csi["fsType"] = json!(file_system);
    }
    let persistent_volume = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": { "name": name, "annotations": { "pv.kubernetes.io/provisioned-by": DRIVER } },
        "spec": {
            "accessModes": access,
            "capacity": { "storage": volume.size_bytes.to_string() },
            "claimRef": { "namespace": namespace, "name": claim },
            "csi": csi,
            "persistentVolumeReclaimPolicy": "Retain",
            "storageClassName": options.storage_class,
            "volumeMode": mode,
        },
    });
    let claim = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": { "namespace": namespace, "name": claim },
        "spec": {
            "accessModes": access,
            "resources": { "requests": { "storage": requested.to_string() } },
            "storageClassName": options.storage_class,
            "volumeMode": mode,
            "volumeName": name,
        },
    });
    Ok([persistent_volume, claim])
}

/// An object as a block mapping. Strings and lists are written as JSON, which is also YAML.
fn yaml(object: &Value, depth: usize) -> String {
    let indent = "  ".repeat(depth);
    let lines = object.as_object().into_iter().flatten().map(|(key, value)| match value {
        Value::Object(_) => format!("{indent}{key}:\n{}", yaml(value, depth + 1)),
        _ => format!("{indent}{key}: {value}\n"),
    });
    lines.collect()
}

const DRIVER: &str = "csi.gemel.io";

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(claim: &str, labels: &[(&str, &str)]) -> Volume {
        Volume {
            name: "pvc-1".to_owned(),
            wwid: "36001".to_owned(),
            size_bytes: 8192,
            description: format!("{}{claim}", claims::DESCRIPTION_PREFIX),
            labels: labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
            ..Volume::default()
        }
    }

    fn of(volumes: &[Volume]) -> Manifests {
        manifests(volumes, &ManifestOptions::default())
    }

    #[test]
    fn labels_take_precedence_over_the_description() {
        let labels = [
            (claims::NAMESPACE, "lab"),
            (claims::CLAIM, "da"),
            (claims::CLAIM_REST, "ta"),
            (claims::VOLUME_MODE, "Block"),
            (claims::REQUESTED_BYTES, "8000"),
        ];
        let Manifests { objects, warnings, .. } = of(&[volume("other/name", &labels)]);
        assert_eq!(objects[0]["spec"]["claimRef"], json!({ "namespace": "lab", "name": "data" }));
        assert_eq!(objects[1]["spec"]["resources"]["requests"]["storage"], "8000");
        assert!(objects.iter().all(|object| object["spec"]["volumeMode"] == "Block") && warnings.is_empty());
    }

    #[test]
    fn the_temporary_claim_of_a_populator_gets_a_warning() {
        let warnings = |claim: &str| of(&[volume(claim, &[(claims::VOLUME_MODE, "Block")])]).warnings.len();
        let uid = "5f3a91c2-0b1d-4e6f-8a7b-9c0d1e2f3a4b";
        let names = ["prime", "tmp-pvc", "vs-prime"].map(|prefix| format!("vms/{prefix}-{uid}"));
        assert_eq!(names.map(|claim| warnings(&claim)), [1, 1, 1]);
        assert_eq!(warnings("vms/prime-data"), 0);
    }

    #[test]
    fn what_yaml_would_read_as_a_number_or_a_boolean_is_quoted() {
        let Manifests { objects, warnings, .. } = of(&[volume("no/123", &[])]);
        let text = yaml(&objects[0], 0);
        for line in ["namespace: \"no\"", "name: \"123\"", "volumeHandle: \"36001\""] {
            assert!(text.contains(&format!("\n    {line}\n")), "{text}");
        }
        assert_eq!(warnings.len(), 1, "its mode is unknown");
    }

    #[test]
    fn an_invalid_or_ambiguous_claim_gets_no_manifest() {
        let names = ["a/b\", x: \"y", "a.b/c", "a/", "A/b", "a/-b", "a/twice", "a/twice"];
        let mut volumes = Vec::from(names.map(|claim| volume(claim, &[])));
        for (claim, key) in
            [("a/c", claims::VOLUME_MODE), ("a/d", claims::ACCESS_MODES), ("a/e", claims::FILE_SYSTEM)]
        {
            volumes.push(volume(claim, &[(key, "{}")]));
        }
        volumes.extend([volume("a/good", &[(claims::DELETED, "true")]), volume("a/good", &[])]);
        let Manifests { objects, problems, .. } = of(&volumes);
        assert_eq!((objects.len(), problems.len()), (2, 9));
    }
}
