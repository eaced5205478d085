//! Commands that show their plan, ask on a terminal, and then act.

use tonic::{Response, Status};

use super::commands::Output;
use super::error::CliError;
use super::prompt;
use gemel_rpc::management::Plan;
use gemel_service::terminal;

/// The options of such a command.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct PlanOptions {
    /// Show the plan, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
}

impl PlanOptions {
    /// Makes `call` as a dry run, and then for real. Returns the result unless the dry run was all; the caller prints it.
    pub async fn run(
        self,
        output: Output,
        mut call: impl AsyncFnMut(bool) -> Result<Response<Plan>, Status>,
    ) -> Result<Option<Plan>, CliError> {
        let plan = call(true).await?.into_inner();
        let text = plan
            .lines
            .iter()
            .fold("Plan:\n".to_owned(), |text, line| format!("{text}  {}\n", terminal::line(&line.message)));
        if self.dry_run {
            return output.one(&plan, |_| format!("{text}Dry run: nothing was changed.\n")).map(|()| None);
        }
        if !self.yes && prompt::is_interactive() {
            prompt::confirm(&format!("{text}Go on?"))?;
        } else if !output.is_json() {
            // A closed pipe normally counts as success.
            output
                .one(&plan, |_| text.clone())
                .map_err(|error| CliError::Local(format!("{error}: nothing was done")))?;
        }
        Ok(Some(call(false).await?.into_inner()))
    }
}
