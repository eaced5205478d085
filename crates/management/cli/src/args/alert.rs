//! The commands and options of `gemel alert`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `gemel alert`
#[derive(Debug, Subcommand)]
pub enum AlertVerb {
    /// Add an alert recipient.
    #[command(subcommand)]
    Add(AlertChannel),
    /// List the alert recipients and their delivery status on the connected node.
    List,
    /// Remove an alert recipient.
    Remove {
        /// Recipient name.
        name: String,
    },
    /// Send a test alert and show the result.
    Test {
        /// Recipient name (default: all recipients).
        name: Option<String>,
    },
}

/// `gemel alert add`
#[derive(Debug, Subcommand)]
pub enum AlertChannel {
    /// Send alerts by email.
    Mail {
        /// SMTP server, as HOST or HOST:PORT (default port: 587; 465 with --security tls; 25 with --security none).
        #[arg(long, value_name = "SERVER")]
        server: String,
        /// Sender address.
        #[arg(long, value_name = "ADDRESS")]
        from: String,
        /// Recipient addresses.
        #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',', required = true)]
        to: Vec<String>,
        /// Connection security (default: starttls).
        #[arg(long)]
        security: Option<MailProtection>,
        /// User name, if the server requires authentication.
        #[arg(long, requires = "password_file")]
        user: Option<String>,
        /// File whose first line is the password.
        #[arg(long, value_name = "FILE", requires = "user")]
        password_file: Option<PathBuf>,
        /// Severity and schedule.
        #[command(flatten)]
        when: AlertOptions,
    },
    /// Send alerts as JSON in an HTTP POST request.
    Webhook {
        /// Webhook URL, starting with http:// or https://. Other users of this machine can see it in the command line.
        #[arg(long, required_unless_present = "url_file")]
        url: Option<String>,
        /// File whose first line is the URL, or - for standard input.
        #[arg(long, value_name = "FILE", conflicts_with = "url")]
        url_file: Option<PathBuf>,
        /// File whose first line is a token to send as `Authorization: Bearer`. It needs https://.
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
        /// Severity and schedule.
        #[command(flatten)]
        when: AlertOptions,
    },
}

/// Which alerts a recipient gets, and how often.
#[derive(Debug, Args)]
pub struct AlertOptions {
    /// Recipient name (default: 'mail' or 'webhook'). Give the name of an existing recipient to change it; the settings
    /// that you omit stay.
    #[arg(long)]
    pub name: Option<String>,
    /// Minimum severity (default: warning).
    #[arg(long)]
    pub severity: Option<AlertSeverity>,
    /// Repeat active alerts at this interval (default: 24); 0 to never repeat.
    #[arg(long, value_name = "HOURS")]
    pub repeat: Option<u32>,
    /// Send a daily summary from each node at this time (UTC), even if there are no problems. A missing summary then
    /// indicates a failure. '' turns it off.
    #[arg(long, value_name = "HH:MM")]
    pub summary: Option<String>,
}

/// The security of the connection to a mail server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum MailProtection {
    /// Require STARTTLS.
    Starttls,
    /// Use implicit TLS.
    Tls,
    /// No encryption; only for a mail server on the node itself.
    None,
}

/// The severity of an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum AlertSeverity {
    /// Informational.
    Info,
    /// Abnormal, but service continues.
    Warning,
    /// Service or redundancy is lost.
    Error,
}
