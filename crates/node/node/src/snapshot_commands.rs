//! Runs the configured pre- and post-snapshot commands. They let hosts flush and quiesce their databases or file
//! systems, so that the snapshot includes data that was in memory.
//!
//! Guarantees:
//! - Once the pre-snapshot command has started, the post-snapshot command always runs, whatever the outcome and even if
//!   the caller has disconnected. If the process exits first, the next one runs it.
//! - The commands of two snapshots never overlap.
//! - No command exceeds its timeout.
//! - Commands that hang delay another scheduled snapshot only for a limited time. It is then taken without its commands.

mod queue;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use self::queue::{Permit, Queue, Ticket};
use crate::config::snapshots::SnapshotsConfig;
use crate::event_log::EventReporter;
use crate::remembered::Remembered;
use gemel_base::sync::Mutex;
use gemel_message::{Message, message};

/// The snapshot that is about to be taken.
#[derive(Clone, Debug)]
pub struct SnapshotContext {
    /// Names of the volumes, separated by spaces.
    pub volumes: String,
    /// Name of the snapshot.
    pub snapshot: String,
    /// Whether a schedule triggered the snapshot, rather than a user.
    pub is_scheduled: bool,
}

/// A node's pre- and post-snapshot commands.
pub struct SnapshotCommands {
    site: Arc<CommandRunner>,
    queue: Arc<Queue>,
    /// The volumes whose last scheduled snapshot is only crash-consistent, and why.
    unquiesced: Mutex<BTreeMap<String, Message>>,
}

struct CommandRunner {
    config: SnapshotsConfig,
    node: String,
    events: EventReporter,
    quiesced: Remembered<Quiesced>,
}

/// The hosts that may be quiesced.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Quiesced {
    /// The [`SnapshotContext`] whose post-snapshot command is still to run.
    pending: Option<(String, String, bool)>,
    /// The volumes for which it has failed last time: when, in milliseconds since 1970, and why.
    failed: BTreeMap<String, (u64, Message)>,
}

/// Guard that runs the post-snapshot command, even if the snapshot request is cancelled.
struct PostCommandGuard {
    site: Arc<CommandRunner>,
    context: SnapshotContext,
    is_taken: bool,
    /// `None` once the command has been started.
    permit: Option<Permit>,
}

impl SnapshotCommands {
    /// The commands in `config`, with what an earlier process has left. Failures are reported to `events`.
    pub fn new(
        config: SnapshotsConfig,
        node: String,
        events: EventReporter,
        quiesced: Remembered<Quiesced>,
    ) -> Self {
        Self {
            site: Arc::new(CommandRunner { config, node, events, quiesced }),
            queue: Arc::default(),
            unquiesced: Mutex::default(),
        }
    }

    /// Runs the post-snapshot command that an earlier process did not get to.
    pub async fn resume_hosts(&self) {
        let Some((volumes, snapshot, is_scheduled)) = self.site.quiesced.lock().pending.clone() else {
            return;
        };
        let ticket = Ticket { is_scheduled: false, volumes: volumes.clone(), class: String::new() };
        let (permit, context) = (
            self.queue.enter(ticket, Duration::MAX).await,
            SnapshotContext { volumes, snapshot, is_scheduled },
        );
        PostCommandGuard { site: self.site.clone(), context, is_taken: false, permit }.finish().await;
    }

    /// Forgets the failed post-snapshot commands that are not `is_relevant`, by their volume and their time.
    pub fn forget_failures(&self, is_relevant: impl Fn(&str, u64) -> bool) {
        self.site
            .quiesced
            .lock()
            .failed
            .retain(|volume, (unix_ms, _)| self.are_configured() && is_relevant(volume, *unix_ms));
    }

    /// The error of a post-snapshot command that has not succeeded for its volume since.
    pub fn trouble(&self) -> Option<Message> {
        self.site.quiesced.lock().failed.values().next().map(|(_, error)| error.clone())
    }

    /// Whether there are any commands.
    pub fn are_configured(&self) -> bool {
        !(self.site.config.before.is_empty() && self.site.config.after.is_empty())
    }

    /// The volumes whose last scheduled snapshot is only crash-consistent, and why. Forgets those that are not `is_relevant`.
    pub fn unquiesced_volumes(&self, is_relevant: impl Fn(&str) -> bool) -> BTreeMap<String, Message> {
        let mut unquiesced = self.unquiesced.lock();
        unquiesced.retain(|volume, _| is_relevant(volume));
        unquiesced.clone()
    }

    /// Runs `work` between the two commands, for a snapshot of a `class`, such as its policy. Classes whose commands fail give
    /// way to the others. A scheduled snapshot goes without its commands once those of others have stalled it for `max_stall`.
    ///
    /// # Errors
    /// The pre-snapshot command failed, and `work` was not run. A scheduled snapshot is taken despite that failure.
    pub async fn hold_in_class<T, E>(
        &self,
        context: SnapshotContext,
        (class, max_stall): (String, Duration),
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<Result<T, E>, Message> {
        if !self.are_configured() {
            return Ok(work.await);
        }
        let ticket = Ticket { is_scheduled: context.is_scheduled, volumes: context.volumes.clone(), class };
        let permit = self.queue.enter(ticket, max_stall).await;
        let mut guard = PostCommandGuard { site: self.site.clone(), context, is_taken: false, permit };
        let before = match &mut guard.permit {
            Some(permit) => {
                let SnapshotContext { volumes, snapshot, is_scheduled } = guard.context.clone();
                self.site.quiesced.lock().pending = Some((volumes, snapshot, is_scheduled));
                self.site.quiesced.save().await;
                let before = self.site.run(&self.site.config.before, &guard.context, None).await;
                permit.has_failed = before.is_err();
                before
            }
            None => Err(message!("snapshot-command-skipped", seconds = max_stall.as_secs())),
        };
        let done = match before {
            Err(why) if !guard.context.is_scheduled => Err(why),
            before => {
                self.note_quiescing(&guard.context, before);
                Ok(work.await)
            }
        };
        guard.is_taken = matches!(done, Ok(Ok(_)));
        guard.finish().await;
        done
    }

    fn note_quiescing(&self, context: &SnapshotContext, outcome: Result<(), Message>) {
        let (mut unquiesced, volumes) = (self.unquiesced.lock(), context.volumes.split(' '));
        match outcome {
            Ok(()) => volumes.for_each(|volume| _ = unquiesced.remove(volume)),
            Err(why) => {
                unquiesced.extend(volumes.map(|volume| (volume.to_owned(), why.clone())));
                self.site.report_pre_failure(context, &why);
            }
        }
    }
}

impl PostCommandGuard {
    /// Runs the command in its own task, so that cancelling the caller does not abort it.
    async fn finish(mut self) {
        if let Some(paying) = self.begin() {
            let _ = paying.await;
        }
    }

    fn begin(&mut self) -> Option<JoinHandle<()>> {
        let mut permit = self.permit.take()?;
        let (site, context, is_taken) = (self.site.clone(), self.context.clone(), self.is_taken);
        Some(tokio::spawn(async move {
            let trouble = match site.run(&site.config.after, &context, Some(is_taken)).await {
                Ok(()) => None,
                Err(why) => Some(site.report_post_failure(&context, &why)),
            };
            permit.has_failed |= trouble.is_some();
            site.quiesced.update(|quiesced| {
                quiesced.pending = None;
                for volume in context.volumes.split(' ') {
                    quiesced.failed.remove(volume);
                    quiesced.failed.extend(
                        trouble.clone().map(|error| (volume.to_owned(), (gemel_service::now_ms(), error))),
                    );
                }
            });
            drop(permit);
        }))
    }
}

impl Drop for PostCommandGuard {
    fn drop(&mut self) {
        drop(self.begin());
    }
}

impl CommandRunner {
    async fn run(
        &self,
        command: &[String],
        context: &SnapshotContext,
        taken: Option<bool>,
    ) -> Result<(), Message> {
        let Some((program, arguments)) = command.split_first() else { return Ok(()) };
        let limit = Duration::from_secs(self.config.limit_s.get());
        let mut child = tokio::process::Command::new(program);
        // Use a new process group, so that a timeout also kills the command's children.
        child.args(arguments).kill_on_drop(true).process_group(0);
        child.env("GEMEL_NODE", &self.node).env("GEMEL_VOLUMES", &context.volumes);
        child.env("GEMEL_SNAPSHOT", &context.snapshot);
        child.env("GEMEL_REASON", if context.is_scheduled { "schedule" } else { "command" });
        if let Some(is_taken) = taken {
            child.env("GEMEL_TAKEN", if is_taken { "yes" } else { "no" });
        }
        let mut child =
            child.spawn().map_err(|error| message!("snapshot-command-not-started", program, error))?;
        let group = child.id().and_then(|id| rustix::process::Pid::from_raw(id.cast_signed()));
        match tokio::time::timeout(limit, child.wait()).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(message!("snapshot-command-exit-status", program, status)),
            Ok(Err(error)) => Err(message!("snapshot-command-wait-failed", program, error)),
            Err(_) => {
                // The child has not been reaped, so its pid cannot have been reused.
                if let Some(group) = group {
                    let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
                }
                Err(message!("snapshot-command-timed-out", program, seconds = limit.as_secs()))
            }
        }
    }

    fn report_pre_failure(
        &self,
        SnapshotContext { volumes, snapshot, .. }: &SnapshotContext,
        reason: &Message,
    ) {
        let message = message!("pre-snapshot-command-failed", snapshot, volumes, reason);
        let evidence = [("volumes", volumes.clone()), ("snapshot", snapshot.clone())];
        self.events.log_warning("snapshot-command-failed", message, &evidence);
    }

    fn report_post_failure(
        &self,
        SnapshotContext { volumes, snapshot, .. }: &SnapshotContext,
        reason: &Message,
    ) -> Message {
        let message = message!("post-snapshot-command-failed", snapshot, volumes, reason);
        let evidence = [("volumes", volumes.clone()), ("snapshot", snapshot.clone())];
        self.events.log_error("snapshot-command-failed", message.clone(), &evidence);
        message
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::event_log::{self, EventLog};
    use crate::state_directory::StateDirectory;

    /// Commands that run these shell scripts, and the log of their events.
    const NO_CLASS: (String, Duration) = (String::new(), Duration::MAX);

    fn commands(place: &Path, before: &str, after: &str) -> (SnapshotCommands, EventLog) {
        let shell = |text: &str| ["sh", "-c", text].map(str::to_owned).to_vec();
        let config = SnapshotsConfig {
            before: shell(before),
            after: shell(after),
            limit_s: crate::config::Bounded::new(1),
        };
        let state = Arc::new(StateDirectory::open(&place.join("state")).unwrap());
        let (events, log, writer) = event_log::open(state, 100).unwrap();
        tokio::spawn(writer.run());
        (SnapshotCommands::new(config, "a".to_owned(), events, Remembered::default()), log)
    }

    fn context(is_scheduled: bool) -> SnapshotContext {
        SnapshotContext { volumes: "db logs".to_owned(), snapshot: "monday".to_owned(), is_scheduled }
    }

    fn say(text: &str, log: &Path) -> String {
        format!(
            "echo \"{text} $GEMEL_NODE $GEMEL_VOLUMES $GEMEL_SNAPSHOT $GEMEL_REASON $GEMEL_TAKEN\" >> {log:?}"
        )
    }

    async fn logged(log: &EventLog, count: usize) -> Vec<String> {
        while log.after(0, 100).len() < count {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        log.after(0, 100).into_iter().map(|event| event.message).collect()
    }

    #[tokio::test]
    async fn hosts_are_quiesced_during_the_snapshot() {
        let place = tempfile::tempdir().unwrap();
        let log = place.path().join("log");
        let (commands, events) = commands(place.path(), &say("before", &log), &say("after", &log));
        let work = async {
            std::fs::write(&log, std::fs::read_to_string(&log).unwrap() + "taken\n").unwrap();
            Ok::<_, ()>(5)
        };
        assert_eq!(commands.hold_in_class(context(false), NO_CLASS, work).await, Ok(Ok(5)));
        let text = std::fs::read_to_string(&log).unwrap();
        assert_eq!(text, "before a db logs monday command \ntaken\nafter a db logs monday command yes\n");
        let refused = commands.hold_in_class(context(true), NO_CLASS, async { Err::<(), _>("no") }).await;
        assert_eq!(refused, Ok(Err("no")));
        assert!(std::fs::read_to_string(&log).unwrap().ends_with("after a db logs monday schedule no\n"));
        assert!(events.after(0, 100).is_empty());
    }

    #[tokio::test]
    async fn a_failure_keeps_a_snapshot_from_being_taken_unless_a_schedule_wants_it() {
        let place = tempfile::tempdir().unwrap();
        let log = place.path().join("log");
        let after = format!("echo $GEMEL_TAKEN >> {log:?}; sleep 9");
        let (commands, events) = commands(place.path(), "exit 3", &after);
        let never = async { panic!("it is not to be taken") };
        let refused: Result<Result<(), ()>, Message> =
            commands.hold_in_class(context(false), NO_CLASS, never).await;
        assert!(refused.unwrap_err().contains("exit status: 3"));
        assert_eq!(
            commands.hold_in_class(context(true), NO_CLASS, async { Ok::<_, ()>(1) }).await,
            Ok(Ok(1))
        );
        assert_eq!(std::fs::read_to_string(&log).unwrap(), "no\nyes\n");
        let logged = logged(&events, 3).await;
        assert!(
            logged[0].contains("timed out after 1 s") && logged[1].contains("exit status: 3"),
            "{logged:?}"
        );
    }

    #[tokio::test]
    async fn a_command_that_is_not_there_is_a_failure() {
        let place = tempfile::tempdir().unwrap();
        let (mut commands, _) = commands(place.path(), "", "");
        let site = Arc::get_mut(&mut commands.site).unwrap();
        site.config.before = vec!["/nowhere/at-all".to_owned()];
        let refused = commands.hold_in_class(context(false), NO_CLASS, async { Ok::<_, ()>(()) }).await;
        assert!(refused.unwrap_err().contains("cannot run"));
    }

    #[tokio::test]
    async fn commands_that_hang_give_way_and_delay_no_snapshot_for_long() {
        let place = tempfile::tempdir().unwrap();
        let (commands, _events) =
            commands(place.path(), "case $GEMEL_VOLUMES in vm*) exec sleep 9;; esac", "true");
        let order = Mutex::new(Vec::new());
        let take = async |volume: &'static str, class: &str, max_stall| {
            let context = SnapshotContext { volumes: volume.to_owned(), ..context(true) };
            let work = async {
                order.lock().push(volume);
                Ok::<_, ()>(())
            };
            assert_eq!(
                commands.hold_in_class(context, (class.to_owned(), max_stall), work).await,
                Ok(Ok(()))
            );
        };
        let (long, short) = (Duration::MAX, Duration::from_millis(100));
        tokio::join!(
            take("vm1", "guests", long),
            take("vm2", "guests", long),
            take("db", "records", long),
            take("web", "guests", short)
        );
        assert_eq!(*order.lock(), ["web", "vm1", "db", "vm2"]);
        let unquiesced = || Vec::from_iter(commands.unquiesced_volumes(|_| true).into_keys());
        assert_eq!(unquiesced(), ["vm1", "vm2", "web"]);
        tokio::join!(take("db", "records", long), take("vm1", "guests", long), take("web", "guests", long));
        assert_eq!(order.lock()[4..], ["db", "web", "vm1"]);
        assert_eq!(unquiesced(), ["vm1", "vm2"]);
    }

    /// Hosts must not stay quiesced if the caller disconnects.
    #[tokio::test]
    async fn hosts_resume_if_the_request_is_cancelled() {
        let place = tempfile::tempdir().unwrap();
        let log = place.path().join("log");
        let (commands, _) = commands(place.path(), "true", &say("after", &log));
        let endless =
            commands.hold_in_class(context(false), NO_CLASS, std::future::pending::<Result<(), ()>>());
        assert!(tokio::time::timeout(Duration::from_millis(200), endless).await.is_err());
        // The next snapshot waits for the pending post-snapshot command.
        assert_eq!(
            commands.hold_in_class(context(false), NO_CLASS, async { Ok::<_, ()>(()) }).await,
            Ok(Ok(()))
        );
        let text = std::fs::read_to_string(&log).unwrap();
        assert_eq!(text, "after a db logs monday command no\nafter a db logs monday command yes\n");
    }
}
