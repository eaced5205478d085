//! Commands for several volumes: a list of names, and `label:KEY=VALUE` for all volumes with a label.

use super::client::Client;
use super::error::CliError;
use super::host;
use gemel_rpc::intent;
use gemel_rpc::management::ListVolumesRequest;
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
    let mut seen = std::collections::BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    // The node says what is wrong with an empty name.
    Ok(if names.is_empty() { vec![String::new()] } else { names })
}

/// Runs `act` for each name. It goes on after a refusal, and reports each on standard error.
pub async fn each(
    names: Vec<String>,
    mut act: impl AsyncFnMut(String) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let (count, mut refused, mut is_planned) = (names.len(), 0, false);
    for name in names {
        let Some(outcome) = intent::step(act(name.clone())).await else {
            is_planned = true;
            continue;
        };
        match outcome {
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
    if is_planned {
        // What follows would take the changes for granted.
        intent::before_change().await;
    }
    Ok(())
}
