//! Tests of the three programs as real processes, with real initiators: one module for each feature.
//!
//! They start the programs on free loopback ports, keep their files in a temporary folder, and stop what they started.

#![allow(clippy::unwrap_used)] // in helpers too: what fails there fails the test

use gemel_harness as support;

mod alerts;
mod api;
mod backup_guide;
mod bench;
mod browser;
mod browser_hosts;
mod ca_rotation;
mod clones;
mod cluster_pairing;
mod cluster_setup;
mod compression;
mod conditions;
mod conformance;
mod conformance_pair;
mod console;
mod csi;
mod daemon_command_line;
mod daemon_demo;
mod daemon_start;
mod deploy_files;
mod directory;
mod disaster_recovery;
mod disk_healing;
mod double_parity;
mod drill;
mod encryption;
mod failover;
mod floating_address;
mod guide;
mod guided_setup;
mod host_paths;
mod hostile_input;
mod identity;
mod image_formats;
mod image_safety;
mod images;
mod initiator;
mod io_threads;
mod life_cycle;
mod limits;
mod luns;
mod migration;
mod mixed_versions;
mod monitoring;
mod negative_login;
mod negative_session;
mod nvme;
mod optional_features;
mod pair_crashes;
mod pair_disks;
mod pair_links;
#[cfg(target_arch = "x86_64")] // as the virtual machine is
mod pair_linux_host;
#[cfg(target_arch = "x86_64")]
mod pair_linux_initiator;
#[cfg(target_arch = "x86_64")]
mod pair_linux_kubelet;
#[cfg(target_arch = "x86_64")]
mod pair_linux_luns;
#[cfg(target_arch = "x86_64")]
mod pair_linux_nvme;
#[cfg(target_arch = "x86_64")]
mod pair_linux_shared;
mod pair_many_volumes;
mod pair_paths;
mod pair_reservations;
mod pair_slow_link;
mod pair_soak;
mod pair_upgrade;
mod persistent_reservations;
mod platform_disaster;
mod pool_expansion;
mod power;
#[cfg(target_arch = "x86_64")]
mod power_cuts;
mod proxmox;
mod quorum_processes;
mod real_initiators;
mod real_initiators_options;
mod rescue;
mod scale;
mod sealed_secrets;
mod second_accident;
mod second_factor;
mod server_setups;
mod snapshots;
mod stored_state;
mod support_bundle;
mod system_disk;
mod unauthenticated;
