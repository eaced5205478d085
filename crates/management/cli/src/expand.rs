//! `gemel pool expand`: prints the plan, asks for confirmation on a terminal, and expands the pool.
//!
//! With `--json`, standard output gets one object: the plan of a dry run, or else the result.

use super::args::ExpandArguments;
use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::prompt;
use gemel_message::Message;
use gemel_rpc::management::{ExpandPoolRequest, PoolExpansion};
use gemel_rpc::size::show as size;
use gemel_service::terminal;

/// Runs the command.
pub async fn run(client: &mut Client, output: Output, arguments: ExpandArguments) -> Result<(), CliError> {
    let ExpandArguments { disks, node, fast, parity, force, dry_run, yes } = arguments;
    let request = ExpandPoolRequest {
        paths: disks,
        fast,
        parity,
        force,
        dry_run: true,
        node: node.unwrap_or_default(),
    };
    let plan = client.expand_pool(request.clone()).await?.into_inner();
    let text = plan_text(&plan, &request);
    if dry_run {
        return output.one(&plan, |_| format!("{text}Dry run: nothing was changed.\n"));
    }
    if !yes && prompt::is_interactive() {
        prompt::confirm(&format!("{text}Expand the pool?"))?;
    } else if !output.is_json() {
        // A closed pipe normally counts as success, but the pool has not been expanded yet.
        let printed = output.one(&plan, |_| text.clone());
        printed.map_err(|error| CliError::Local(format!("{error}: nothing was done")))?;
    }
    let done = client.expand_pool(ExpandPoolRequest { dry_run: false, ..request }).await?.into_inner();
    output.one(&done, result_text)
}

fn plan_text(plan: &PoolExpansion, request: &ExpandPoolRequest) -> String {
    format!("Plan for the pool on node {}:\n{}", plan.node, indented(&plan.plan(request)))
}

fn result_text(done: &PoolExpansion) -> String {
    let node = &done.node;
    let mut text = format!("Expanded the pool on node {node}:\n{}", indented(&done.changes()));
    if done.restripe_bytes > 0 {
        let size = size(done.restripe_bytes);
        text.push_str(&format!(
            "  restriping {size} in the background: see `gemel pool show --node {node}`\n"
        ));
    }
    text + &indented(done.limit_note().as_slice())
}

fn indented(lines: &[Message]) -> String {
    lines.iter().map(|line| format!("  {}\n", terminal::line(line))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_plan_and_the_result_say_what_changes_and_what_is_left_to_do() {
        let expansion = PoolExpansion {
            node: "a".to_owned(),
            capacity_before_bytes: 3 << 30,
            capacity_after_bytes: 6 << 30,
            restripe_bytes: 1 << 30,
            limiting_node: "b".to_owned(),
            limiting_capacity_bytes: 3 << 30,
            ..PoolExpansion::default()
        };
        let plan = plan_text(&expansion, &ExpandPoolRequest::default());
        assert!(
            plan.starts_with("Plan for the pool on node a:\n  use the new space on disks that have grown\n")
        );
        assert_eq!(
            result_text(&expansion).lines().collect::<Vec<_>>(),
            [
                "Expanded the pool on node a:",
                "  capacity: from 3G to 6G, available at once",
                "  restriping 1G in the background: see `gemel pool show --node a`",
                "  the pool on node b limits mirrored volumes to 3G: expand it with `gemel pool expand DISK… --node b`",
            ]
        );
    }
}
