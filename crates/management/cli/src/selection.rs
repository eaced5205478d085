//! Commands for several volumes: a list of names, and `label:KEY=VALUE` for all volumes with a label.

use std::collections::{BTreeMap, BTreeSet};

use tonic::Code;

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::host;
use super::impact::print_plan;

use gemel_rpc::management::{ChangeVolumesRequest, ListVolumesRequest};
use gemel_rpc::together::Joinable;
use gemel_service::terminal;

/// The help text of an argument that selects volumes.
pub(crate) const HELP: &str = "Volume names, or label:KEY=VALUE for all volumes with that label";

/// The names that `typed` stands for, each once. A label that no volume has is an error.
pub async fn names(client: &mut Client, typed: &[String], deleted: bool) -> Result<Vec<String>, CliError> {
    let mut names = Vec::new();
    for word in typed {
        let Some(label) = word.strip_prefix("label:") else {
            names.extend(host::items(std::slice::from_ref(word)));
            continue;
        };
        // An empty value would match every value, and an unset variable in a script would delete them all.
        let pair = label.split_once('=').map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()));
        let pair = pair
            .filter(|(_, value)| !value.is_empty())
            .ok_or_else(|| CliError::Usage(format!("write {word} as label:KEY=VALUE")))?;
        let listed = client
            .list_volumes(ListVolumesRequest { labels: [pair].into(), deleted, ..Default::default() })
            .await?
            .into_inner();
        if listed.volumes.is_empty() {
            return Err(CliError::Refused(format!("no volume has the label {label}")));
        }
        names.extend(listed.volumes.into_iter().map(|volume| volume.name));
    }
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    // The node says what is wrong with an empty name.
    Ok(if names.is_empty() { vec![String::new()] } else { names })
}

/// Runs `act` for each name. It goes on after a refusal, and reports each on standard error.
pub async fn each(
    output: Output,
    names: Vec<String>,
    act: impl AsyncFnMut(String) -> Result<(), CliError>,
) -> Result<(), CliError> {
    among(output, names.len(), names, act).await
}

/// The same for some of `count` volumes.
async fn among(
    output: Output,
    count: usize,
    names: Vec<String>,
    mut act: impl AsyncFnMut(String) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let (mut refused, mut is_planned) = (0, false);
    for name in names {
        match print_plan(output, act(name.clone()).await) {
            Err(CliError::Planned(_)) => is_planned = true,
            Err(CliError::Refused(reason)) if count > 1 => {
                terminal::notice(&format!("{name}: {}", gemel_message::Message::plain(reason)));
                refused += 1;
            }
            outcome => outcome?,
        }
    }
    if refused > 0 {
        return Err(CliError::Refused(format!("refused for {refused} of {count} volumes")));
    }
    if is_planned { Err(CliError::Planned(None)) } else { Ok(()) }
}

/// Makes the requests for these volumes with one call for those of each node. A part that is refused is halved, down to single
/// calls, whose refusals are reported.
pub async fn together<C: Joinable>(
    client: &mut Client,
    output: Output,
    names: Vec<String>,
    request: impl Fn(String) -> C,
    mut report: impl FnMut(&str, C::Response) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut parts = BTreeMap::<_, Vec<_>>::new();
    if names.len() > MAX_SINGLE_CALLS {
        let listed = client.list_volumes(ListVolumesRequest::default()).await?.into_inner().volumes;
        let primaries = BTreeMap::from_iter(listed.into_iter().map(|volume| (volume.name, volume.primary)));
        // A snapshot may follow after `@`.
        let primary = |name: &str| primaries.get(name.split('@').next()?).cloned();
        names.iter().for_each(|name| parts.entry(primary(name)).or_default().push(name.clone()));
    }
    let (mut due, mut done) = (Vec::from_iter(parts.values().map(Vec::as_slice)), BTreeSet::new());
    while let Some(part) = due.pop() {
        let joined = ChangeVolumesRequest::join(&Vec::from_iter(part.iter().cloned().map(&request)));
        let answered = match client.change_volumes(joined).await {
            Err(status) if gemel_rpc::error::is_after_commit(&status) => return Err(status.into()),
            Err(status) if matches!(status.code(), Code::PermissionDenied | Code::Unimplemented) => continue,
            answered => answered.map_err(CliError::from),
        };
        match print_plan(output, answered) {
            Ok(answer) => {
                answer
                    .get_ref()
                    .warnings
                    .iter()
                    .for_each(|warning| terminal::notice(&format!("warning: {warning}")));
                part.iter()
                    .zip(answer.get_ref().split::<C>()?)
                    .try_for_each(|(name, response)| report(name, response))?;
                done.extend(part);
            }
            Err(CliError::Planned(_)) => done.extend(part),
            Err(CliError::Refused(_)) if part.len() > MAX_SINGLE_CALLS => {
                let (first, second) = part.split_at(part.len() / 2);
                due.extend([second, first]);
            }
            Err(CliError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
    }
    let rest = Vec::from_iter(names.iter().filter(|name| !done.contains(name)).cloned());
    let one = async |name: String| report(&name, request(name.clone()).send(client).await?.into_inner());
    among(output, names.len(), rest, one).await?;
    if client.is_dry_run() && !done.is_empty() { Err(CliError::Planned(None)) } else { Ok(()) }
}

/// So few volumes get a call and a plan each.
const MAX_SINGLE_CALLS: usize = 8;
