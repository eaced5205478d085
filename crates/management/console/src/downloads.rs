//! The files that administrators can download: the configuration backup and the support bundle. Both are requested with a form,
//! so that another site cannot start a download.

use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use tonic::Request;

use super::actions::{Refusal, Submission};
use gemel_cluster::state::user::Role;
use gemel_message::message;
use gemel_rpc::management::GetBackupRequest;
use gemel_rpc::management::management_server::Management;

/// `POST /download/WHAT`
pub async fn download(Path(what): Path<String>, form: Submission) -> Response {
    let (contents, extension) = match what.as_str() {
        _ if form.session.actor.role < Role::Administrator => return StatusCode::FORBIDDEN.into_response(),
        "backup" => (backup(&form).await, "json"),
        "support" => (support_bundle(&form).await, "tar.gz"),
        _ => return StatusCode::NOT_FOUND.into_response(),
    };
    let time = gemel_rpc::time::show_seconds(gemel_control::control::now_ms()).replace(':', "");
    let disposition = format!("attachment; filename=\"gemel-{what}-{time}.{extension}\"");
    let headers =
        [(header::CONTENT_TYPE, "application/octet-stream"), (header::CONTENT_DISPOSITION, &disposition)];
    contents.map_or_else(|refusal| form.refuse(&refusal), |contents| (headers, contents).into_response())
}

async fn backup(form: &Submission) -> Result<Vec<u8>, Refusal> {
    let mut request = Request::new(GetBackupRequest {});
    request.extensions_mut().insert(form.session.actor.clone());
    Ok(Management::get_backup(&*form.console.calls, request).await?.into_inner().contents.into_bytes())
}

/// Runs `gemel support bundle`, which is installed beside this program.
async fn support_bundle(form: &Submission) -> Result<Vec<u8>, Refusal> {
    let made = async {
        let place = tempfile::tempdir()?;
        let file = place.path().join("bundle.tar.gz");
        let mut command = tokio::process::Command::new(std::env::current_exe()?.with_file_name("gemel"));
        command
            .arg("--cluster")
            .arg(format!("unix:{}", form.console.control.config.management.socket.as_path().display()));
        let output = command.args(["support", "bundle"]).arg(&file).kill_on_drop(true).output().await?;
        if !output.status.success() {
            return Err(std::io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
        }
        tokio::task::spawn_blocking(move || std::fs::read(file)).await?
    };
    let made = made.await.map_err(|error| message!("console-bundle-failed", error = error.to_string()));
    form.console.calls.audit(&form.session.actor, "support bundle", made.as_ref().err().cloned());
    made.map_err(|reason| Refusal::at("", reason))
}
