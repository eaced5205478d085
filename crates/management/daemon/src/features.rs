//! Checks what the node needs only now and then: hooks, the directory, and the files of the next start. A fault in these would
//! otherwise show at the worst moment. `check-config` and the running service use the same checks.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use gemel_console::certificate::authority_warning;
use gemel_data_plane::pool_keys::{KeyFileError, PoolKeys};
use gemel_message::{Message, ToMessage, message};
use gemel_node::config::Config;
use gemel_node::last_errors::{Attempt, LastErrors};
use gemel_node::ldap;
use gemel_peer::authority::Authority;
use gemel_peer::tls::{Keys, check_own_certificate};
use gemel_service::listen::check_congestion_control;

/// Keeps the faults of the service that was started from the file at `path` current. Never returns.
pub(crate) async fn watch(path: PathBuf, config: Config, errors: LastErrors) {
    if config.floating.is_some() && lacks_network_capability() {
        errors.set(Attempt::Use, "floating.addresses", Some(message!("floating-not-permitted")));
    }
    let local = async {
        loop {
            let (path, config, errors) = (path.clone(), config.clone(), errors.clone());
            // A file system that hangs must not hold up the control thread.
            let _ = tokio::task::spawn_blocking(move || {
                check_local(&config, &errors);
                check_next_start(&path, &errors);
            })
            .await;
            tokio::time::sleep(INTERVAL).await;
        }
    };
    let remote = async {
        loop {
            let works = check_directory(&config, &errors).await;
            tokio::time::sleep(if works { DIRECTORY_INTERVAL } else { INTERVAL }).await;
        }
    };
    tokio::join!(local, remote);
}

/// Checks the features that depend on this machine alone.
pub(crate) fn check_local(config: &Config, errors: &LastErrors) {
    let unavailable = |setting, reason| errors.set(Attempt::Use, setting, reason);
    unavailable("snapshots.before", program_fault(&config.snapshots.before));
    unavailable("snapshots.after", program_fault(&config.snapshots.after));
    if let Some(ups) = &config.ups {
        unavailable("ups.warn_hosts", program_fault(&ups.warn_hosts));
        // The systemd unit runs it outside the service's sandbox, which hides these directories.
        let is_hidden =
            |program: &String| ["/root/", "/home/", "/tmp/"].iter().any(|hidden| program.starts_with(hidden));
        if std::env::var_os("GEMEL_AFTER_STOP").is_none() || !ups.after_stop.first().is_some_and(is_hidden) {
            unavailable("ups.after_stop", program_fault(&ups.after_stop));
        }
    }
    if let Some(name) = &config.iscsi.congestion_control {
        let error = check_congestion_control(name).err();
        unavailable(
            "iscsi.congestion_control",
            error.map(|error| message!("congestion-control-unavailable", name, error)),
        );
    }
    if let Some(floating) = &config.floating {
        let state =
            std::fs::read_to_string(Path::new("/sys/class/net").join(&floating.interface).join("operstate"));
        unavailable("floating.interface", interface_fault(&floating.interface, state.ok().as_deref()));
    }
    if let Some(pair) = &config.pair {
        unavailable(
            "pair.tls_dir",
            Authority::load(&pair.tls_dir, pair.cluster_uuid).err().map(|error| error.to_message()),
        );
    }
    if let Some(file) = config.ldap.as_ref().and_then(|ldap| ldap.authority.as_ref()) {
        errors.set(Attempt::CheckExpiry, "ldap.authority", authority_warning(file));
    }
}

/// Checks the LDAP directory. Returns false if it has a fault.
pub(crate) async fn check_directory(config: &Config, errors: &LastErrors) -> bool {
    let Some(directory) = &config.ldap else { return true };
    let fault = ldap::check(directory).await.err();
    errors.set(Attempt::Use, "ldap", fault.clone());
    fault.is_none()
}

/// Checks the files without which the service does not start, as they are now.
fn check_next_start(path: &Path, errors: &LastErrors) {
    let load = || -> Result<(), Box<dyn std::error::Error>> {
        let config = Config::load(path)?;
        if let Some(pair) = &config.pair {
            Keys::load(&pair.tls_dir, pair.cluster_uuid)?;
            check_own_certificate(&pair.tls_dir, &config.node, pair.cluster_uuid)?;
        }
        config.pool.key_file.as_deref().map(PoolKeys::load).transpose()?;
        Ok(())
    };
    let error = load().err();
    let is_absent =
        matches!(error.as_ref().and_then(|error| error.downcast_ref()), Some(KeyFileError::Missing(_)));
    // Further lines quote the file, which not every reader of the status may see.
    let reason = error.map(|error| Message::plain(error.to_string().lines().next().unwrap_or_default()));
    errors.set(Attempt::FindKeyFile, "pool.key_file", reason.clone().filter(|_| is_absent));
    errors.set(Attempt::LoadFiles, "", reason.filter(|_| !is_absent));
}

/// Why a command cannot be started.
fn program_fault(command: &[String]) -> Option<Message> {
    let program = command.first()?;
    let is_executable = |path: PathBuf| {
        path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    let search = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    let is_found = match program.contains('/') {
        true => is_executable(program.into()),
        false => std::env::split_paths(&search).any(|directory| is_executable(directory.join(program))),
    };
    (!is_found).then(|| message!("program-not-executable", program))
}

/// Why hosts cannot reach an interface with this operational state. Virtual ones may work in the state `unknown`.
fn interface_fault(name: &str, state: Option<&str>) -> Option<Message> {
    match state.map(str::trim) {
        None => Some(message!("interface-not-found", name)),
        Some("down" | "lowerlayerdown") => Some(message!("interface-down", name)),
        Some(_) => None,
    }
}

fn lacks_network_capability() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    effective.is_some_and(|bits| bits & CAP_NET_ADMIN == 0)
}

const INTERVAL: Duration = Duration::from_secs(5);
const DIRECTORY_INTERVAL: Duration = Duration::from_secs(300);
/// See capabilities(7).
const CAP_NET_ADMIN: u64 = 1 << 12;
