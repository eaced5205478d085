//! The commands and options of `gemel force`.

use clap::Subcommand;

/// `gemel force`
#[derive(Debug, Subcommand)]
pub enum ForceVerb {
    /// Make an out-of-date node the primary of a volume (loses acknowledged writes).
    ///
    /// The writes that this node is missing are permanently lost. The node that has them must be powered off, and must
    /// stay off until this command has finished.
    Primary {
        /// Volume name.
        volume: String,
        /// Node to make primary. The command must connect to this node.
        #[arg(long, value_name = "NODE")]
        on: String,
        /// Repeat the volume name to skip the confirmation prompt.
        #[arg(long, value_name = "VOLUME")]
        confirm: Option<String>,
    },
}
