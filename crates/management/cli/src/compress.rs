//! `gemel pool compress`: starts a sweep on each node, and may wait for it.

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::show;
use gemel_rpc::management::{CompressPoolRequest, GetClusterRequest, GetPoolRequest, Pool, PoolState};
use gemel_service::terminal;

/// Runs the command. It prints the pool of `node`, or else that of the connected node.
pub async fn run(
    client: &mut Client,
    output: Output,
    node: Option<String>,
    waits: bool,
) -> Result<(), CliError> {
    let members = client.get_cluster(GetClusterRequest {}).await?.into_inner().members;
    let mut pools = vec![
        client
            .compress_pool(CompressPoolRequest { node: node.clone().unwrap_or_default() })
            .await?
            .into_inner(),
    ];
    let first = pools[0].node.clone();
    for other in members
        .into_iter()
        .filter(|member| node.is_none() && member.kind != "witness" && member.name != first)
    {
        match client.compress_pool(CompressPoolRequest { node: other.name.clone() }).await {
            Ok(pool) => pools.push(pool.into_inner()),
            Err(error) => {
                terminal::notice(&format!("node {} compresses later: {}", other.name, error.message()))
            }
        }
    }
    for pool in pools.iter_mut().filter(|_| waits) {
        until_done(client, pool).await?;
    }
    output.one(&pools[0], show::pool)
}

async fn until_done(client: &mut Client, pool: &mut Pool) -> Result<(), CliError> {
    let mut bar = crate::job::Bar::default();
    while pool.compression.is_some_and(|compression| compression.running) {
        if pool.state() == PoolState::Offline {
            return Err(CliError::Refused(format!("the pool of node {} is offline", pool.node)));
        }
        bar.follow(client, format!("compression:{}", pool.node)).await?;
        *pool = client.get_pool(GetPoolRequest { node: pool.node.clone() }).await?.into_inner();
    }
    Ok(())
}
