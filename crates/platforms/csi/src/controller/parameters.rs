//! The parameters of storage classes and volume attributes classes.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use tonic::Status;

use super::labels::{self, Labels};
use gemel_rpc::claims;

type Texts = BTreeMap<String, String>;

/// What a class asks for.
#[derive(Debug, Default)]
pub(super) struct Parameters {
    pub(super) mirrored: Option<bool>,
    /// Empty for none.
    pub(super) policy: Option<String>,
    /// Those that a new volume has from the start.
    pub(super) labels: Labels,
    /// Fields of a volume.
    fields: Map<String, Value>,
}

impl Parameters {
    /// Those of a new volume. The mutable ones take precedence.
    pub(super) fn of_new(fixed: &Texts, mutable: &Texts) -> Result<Self, Status> {
        let mut parameters = Self::default();
        for (key, value) in fixed.iter().filter(|(key, _)| !key.starts_with(KUBERNETES_PREFIX)) {
            match (key.as_str(), value.trim().to_ascii_lowercase().as_str()) {
                ("mirrored", "true" | "yes") => parameters.mirrored = Some(true),
                ("mirrored", "false" | "no") => parameters.mirrored = Some(false),
                ("mirrored", _) => return Err(invalid(key, value, "true or false")),
                _ => parameters.set(key, value)?,
            }
        }
        let claim = |part| fixed.get(&format!("{KUBERNETES_PREFIX}pvc/{part}"));
        if let Some((namespace, name)) = claim("namespace").zip(claim("name")) {
            let description: String =
                format!("{}{namespace}/{name}", claims::DESCRIPTION_PREFIX).chars().take(256).collect();
            parameters.fields.insert("description".to_owned(), description.into());
            parameters.labels = labels::of_claim(namespace, name);
        }
        parameters.with(mutable)
    }

    /// With these changes.
    pub(super) fn with(mut self, mutable: &Texts) -> Result<Self, Status> {
        mutable.iter().try_for_each(|(key, value)| self.set(key, value)).map(|()| self)
    }

    /// The body of a request that sets them.
    pub(super) fn body(&self) -> Value {
        let policy = self.policy.clone().map(|policy| (claims::POLICY, policy));
        let mut body = Value::from(self.fields.clone());
        body["labels"] = json!(Labels::from_iter(self.labels.clone().into_iter().chain(policy)));
        body
    }

    fn set(&mut self, key: &str, text: &str) -> Result<(), Status> {
        let value = text.trim().to_ascii_lowercase();
        let (field, value): (_, Value) = match (key, value.as_str()) {
            ("policy", policy) => {
                self.policy = Some(if policy == "none" { String::new() } else { value });
                return Ok(());
            }
            ("tier", "auto" | "fast" | "capacity") => ("tier", value.into()),
            ("tier", _) => return Err(invalid(key, text, "auto, fast or capacity")),
            ("iops", count) => {
                ("iops_limit", count.parse::<u64>().map_err(|_| invalid(key, text, "a number"))?.into())
            }
            ("bandwidth", size) => {
                let bytes = gemel_rpc::size::parse(size.trim_end_matches("/s"));
                (
                    "bytes_per_second_limit",
                    bytes.map_err(|_| invalid(key, text, "a size such as 200Mi"))?.into(),
                )
            }
            ("mirrored", _) => {
                return Err(Status::invalid_argument("the mirroring of a volume cannot be changed"));
            }
            _ => return Err(unknown(key, "mirrored, tier, iops, bandwidth and policy")),
        };
        self.fields.insert(field.to_owned(), value);
        Ok(())
    }
}

/// Refuses the parameters of a snapshot class, because there are none.
pub(super) fn check_none(parameters: &Texts) -> Result<(), Status> {
    parameters
        .keys()
        .find(|key| !key.starts_with(KUBERNETES_PREFIX))
        .map_or(Ok(()), |key| Err(unknown(key, "none")))
}

fn invalid(key: &str, value: &str, wanted: &str) -> Status {
    Status::invalid_argument(format!("the parameter {key} is {value:?}, but must be {wanted}"))
}

fn unknown(key: &str, known: &str) -> Status {
    Status::invalid_argument(format!("the parameter {key:?} is unknown; this class takes {known}"))
}

const KUBERNETES_PREFIX: &str = "csi.storage.k8s.io/";
