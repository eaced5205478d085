//! `gemel cluster rotate-ca`, and `gemel cluster rejoin` for a member that has missed it.

use std::path::PathBuf;

use super::join::{failed, token};
use crate::client::Client;
use crate::commands::Output;
use crate::error::CliError;
use crate::plan::PlanOptions;
use gemel_peer::authority::MemberKeyPair;
use gemel_peer::key_files;
use gemel_peer::tls::{KEY_NAME, check_own_certificate};
use gemel_rpc::management::{GetStatusRequest, RotateCaRequest};

/// The arguments of `rotate-ca`.
#[derive(Debug, clap::Args)]
pub struct RotateArguments {
    /// Leave out the members that are not reachable.
    #[arg(long)]
    force: bool,
    /// Return once it has begun. `gemel status` shows the progress.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    plan: PlanOptions,
}

/// The arguments of `rejoin`.
#[derive(Debug, clap::Args)]
pub struct RejoinArguments {
    /// Join token printed by `gemel cluster token`; `-` reads it from standard input.
    token: String,
    /// Directory of this member's keys.
    #[arg(long, value_name = "DIR", default_value = "/etc/gemel/tls")]
    tls_dir: PathBuf,
}

pub(crate) async fn rotate(
    mut client: Client,
    output: Output,
    arguments: RotateArguments,
) -> Result<(), CliError> {
    let RotateArguments { force, no_wait, plan } = arguments;
    let Some(plan) =
        plan.run(output, async |dry_run| client.rotate_ca(RotateCaRequest { force, dry_run }).await).await?
    else {
        return Ok(());
    };
    let mut bar = crate::job::Bar::default();
    let result = loop {
        let alerts = match client.get_status(GetStatusRequest::default()).await {
            _ if no_wait => break "the rotation has begun",
            Err(status) if status.code() == tonic::Code::Unauthenticated => {
                break "the rotation has begun, and has ended this identity: follow it with `gemel status` on a node";
            }
            status => status?.into_inner().attention,
        };
        if alerts.iter().all(|alert| alert.kind != "ca-rotation")
            || bar.follow(&mut client, "rotation".to_owned()).await? == "done"
        {
            break "the certificate authority is replaced, and the old one is refused";
        }
    };
    drop(bar);
    output.one(&plan, |_| format!("{result}\n"))
}

pub(crate) async fn rejoin(output: Output, arguments: &RejoinArguments) -> Result<(), CliError> {
    let (token, directory) = (token(&arguments.token)?, &arguments.tls_dir);
    check_own_certificate(directory, &token.name, token.cluster).map_err(|error| {
        CliError::Refused(format!(
            "{error}. Check the token and --tls-dir; a new machine uses `gemel cluster join`"
        ))
    })?;
    let next =
        key_files::complete_switch(directory).and_then(|()| key_files::next(directory)).map_err(failed)?;
    let key = MemberKeyPair::load_or_create(&next.join(KEY_NAME)).map_err(failed)?;
    let joined = gemel_peer::joining::client::join(&token, &key.public_key()).await?;
    key_files::trust(directory, &joined.authority_certificate, joined.authority_key.as_deref())
        .and_then(|()| key_files::switch(directory, &joined.certificate))
        .and_then(|()| key_files::forget_former(directory))
        .map_err(failed)?;
    let name = token.name.to_string();
    output
        .one(&serde_json::json!({ "name": name }), |_| format!("{name} has new keys: restart its service\n"))
}
