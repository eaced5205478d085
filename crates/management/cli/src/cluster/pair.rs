//! `gemel cluster pair`.

use std::time::{Duration, Instant};

use crate::client::Client;
use crate::commands::Output;
use crate::error::CliError;
use crate::plan::PlanOptions;
use gemel_rpc::management::{CreateJoinTokenRequest, FormPairRequest};

/// The command's arguments.
#[derive(Debug, clap::Args)]
pub struct PairArguments {
    /// IP address at which the other machines reach this node; repeat for a second link.
    #[arg(long, value_name = "IP[:PORT]", required = true)]
    address: Vec<String>,
    /// Name and addresses of the other node.
    #[arg(long, value_name = "NAME=IP[:PORT][,IP[:PORT]]")]
    peer: String,
    /// Name and addresses of the witness.
    #[arg(long, value_name = "NAME=IP[:PORT][,IP[:PORT]]")]
    witness: String,
    #[command(flatten)]
    plan: PlanOptions,
}

/// Runs the command.
pub(crate) async fn run(
    connect: impl AsyncFn() -> Result<Client, CliError>,
    output: Output,
    arguments: PairArguments,
) -> Result<(), CliError> {
    let PairArguments { address: addresses, peer, witness, plan } = arguments;
    let (mut client, request) =
        (connect().await?, FormPairRequest { addresses, peer, witness, dry_run: true });
    if plan
        .run(output, async |dry_run| client.form_pair(FormPairRequest { dry_run, ..request.clone() }).await)
        .await?
        .is_none()
    {
        return Ok(());
    }
    let began = Instant::now();
    gemel_service::terminal::notice("the service restarts");
    for name in [&request.witness, &request.peer]
        .into_iter()
        .filter_map(|member| Some(member.split_once('=')?.0.trim()))
    {
        let wanted = || CreateJoinTokenRequest { name: name.to_owned(), valid_seconds: 24 * 3600 };
        let token = loop {
            match async { Ok::<_, CliError>(connect().await?.create_join_token(wanted()).await?) }.await {
                Err(_) if began.elapsed() < RESTART_TIMEOUT => {
                    tokio::time::sleep(Duration::from_millis(250)).await
                }
                answer => break answer?,
            }
        };
        output.one(token.get_ref(), crate::show::join_token)?;
    }
    Ok(())
}

const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
