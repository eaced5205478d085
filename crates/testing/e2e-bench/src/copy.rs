//! Copy offload, as hypervisors use it to clone a virtual machine: its duration and its disk traffic.

use std::path::Path;
use std::time::{Duration, Instant};

use gemel_iscsi::initiator::{Command, LoginSettings};

use crate::process::Usage;
use crate::report::median;
use crate::session::Session;
use crate::suite::{Group, Suite};
use crate::target::Portal;
use crate::{Result, TARGET_CPU, gemeld, pair};
use gemel_harness::node::{Node, NodeSettings};

pub const GROUP: Group = Group { name: NAME, cases: &[], space_gib: || Ok(12), run };
const NAME: &str = "copy";

/// The size of the source volume, and the number of consecutive copies of it.
const SOURCE_BYTES: u64 = 1 << 30;
const COPIES: u64 = 10;
/// Bytes per EXTENDED COPY segment, and segments per command.
const SEGMENT_BYTES: u64 = 16 << 20;
const SEGMENTS: usize = 64;
/// The maximum size that one token represents.
const TOKEN_BYTES: u64 = 256 << 20;
/// The pause before each copy.
const PAUSE: Duration = Duration::from_secs(3);

/// A way to offload the copy of one volume to another.
type Method = fn(&Portal, &Portal) -> Result<()>;
const METHODS: [(&str, Method); 2] = [("EXTENDED COPY", copy_extended), ("tokens", copy_by_tokens)];

/// Copies 10 GiB by EXTENDED COPY, and by tokens as Windows does. It does so in a small pool, in a
/// large pool, and on a pair with large pools, each `ROUNDS` times in a new pool. Then it copies another 10 GiB, during
/// which a large pool flushes the map entries of both copies to its tables. Prints a line for each.
fn run(suite: &mut Suite, folder: &Path) -> Result<()> {
    // Shared blocks count once per owner, so the pool needs the capacity, although nothing is written there.
    for (pool, hole_bytes) in [("30 GiB", (COPIES + 1) * SOURCE_BYTES), ("16 TiB", gemeld::LARGE_DISK_BYTES)]
    {
        let before = gemeld::before().map(|program| (gemeld::BEFORE, Some(program)));
        for (name, program) in [("gemeld", None)].into_iter().chain(before) {
            in_rounds(suite, folder, &format!("{name}, in a pool of {pool}"), |folder, method| {
                let (program, disk_bytes, cpu) = (program.clone(), SOURCE_BYTES, Some(TARGET_CPU));
                let settings =
                    NodeSettings { program, disk_bytes, hole_bytes, cpu, ..NodeSettings::default() };
                let node = Node::start(folder, settings);
                copy_twice(method, |name, bytes| gemeld::volume(&node, name, bytes))
            })?;
        }
    }
    in_rounds(suite, folder, "a pair, in pools of 16 TiB; both nodes are counted", |folder, method| {
        let cluster = pair::start_large(folder);
        copy_twice(method, |name, bytes| pair::volume(&cluster, name, bytes, true))
    })
}

struct CopyCost {
    elapsed: Duration,
    usage: Usage,
}

/// Runs `measure` for each method, in a new folder each time, and prints the medians.
fn in_rounds(
    suite: &Suite,
    folder: &Path,
    title: &str,
    measure: impl Fn(&Path, Method) -> Result<[CopyCost; 2]>,
) -> Result<()> {
    println!("{NAME}: {title}");
    for (how, method) in METHODS {
        let round = |_| measure(tempfile::tempdir_in(folder)?.path(), method);
        let rounds = (0..suite.rounds).map(round).collect::<Result<Vec<_>, _>>()?;
        for (index, which) in ["", " more"].into_iter().enumerate() {
            let all = |of: fn(&CopyCost) -> f64| rounds.iter().map(move |round| of(&round[index]));
            let seconds = || all(|took| took.elapsed.as_secs_f64());
            println!(
                "{NAME}: {} GiB{which} by {how} in {:.2} s (at most {:.2}), {:.2} s of CPU, {:.1} MiB written, {:.1} MiB read",
                (COPIES * SOURCE_BYTES) >> 30,
                median(seconds()),
                seconds().fold(0.0, f64::max),
                median(all(|took| took.usage.cpu_ns as f64)) / 1e9,
                median(all(|took| took.usage.disk_write_bytes as f64)) / f64::from(1 << 20),
                median(all(|took| took.usage.disk_read_bytes as f64)) / f64::from(1 << 20),
            );
        }
    }
    Ok(())
}

/// Copies between volumes that `create` makes from a name and a size.
fn copy_twice(method: Method, create: impl Fn(&str, u64) -> Portal) -> Result<[CopyCost; 2]> {
    // Each copy has its own source, because blocks with very many sharers are copied physically.
    let sources = ["source", "other-source"].map(|name| create(name, SOURCE_BYTES));
    let targets = ["target", "other-target"].map(|name| create(name, COPIES * SOURCE_BYTES));
    sources.iter().try_for_each(Portal::fill)?;
    let copy = |index: usize| time(&sources[index], || method(&sources[index], &targets[index]));
    Ok([copy(0)?, copy(1)?])
}

fn time(source: &Portal, copy: impl FnOnce() -> Result<()>) -> Result<CopyCost> {
    // Let the node and the disk finish earlier work.
    std::thread::sleep(PAUSE);
    let (before, start) = (Usage::of(&source.processes)?, Instant::now());
    copy()?;
    Ok(CopyCost { elapsed: start.elapsed(), usage: Usage::of(&source.processes)?.since(&before) })
}

fn copy_extended(source: &Portal, target: &Portal) -> Result<()> {
    let naas = [designator(source)?, designator(target)?];
    let segments: Vec<u64> = (0..COPIES * SOURCE_BYTES / SEGMENT_BYTES).collect();
    let mut session = open(target)?;
    for segments in segments.chunks(SEGMENTS) {
        execute(&mut session, extended_copy(&naas, segments))?;
    }
    Ok(())
}

/// POPULATE TOKEN, RECEIVE ROD TOKEN INFORMATION and WRITE USING TOKEN for each part.
fn copy_by_tokens(source: &Portal, target: &Portal) -> Result<()> {
    let (mut from, mut to) = (open(source)?, open(target)?);
    for address in (0..COPIES * SOURCE_BYTES).step_by(TOKEN_BYTES as usize) {
        let populate = [[0; 14].as_slice(), &range(address % SOURCE_BYTES)].concat();
        execute(&mut from, third_party_copy(0x10, populate))?;
        let ask = [0x84, 0x07, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0];
        let response = execute(&mut from, Command::new(&ask).to_lun(0).with_data_in(1024))?;
        let token = response.get(38..38 + 512).ok_or("there is no token")?;
        let write = [[0; 16].as_slice(), token, &[0; 6], &range(address)].concat();
        execute(&mut to, third_party_copy(0x11, write))?;
    }
    Ok(())
}

/// Executes a command that must succeed, and returns its data.
pub fn execute(session: &mut Session, command: Command) -> Result<Vec<u8>> {
    let outcome = session.execute(command)?;
    if !outcome.is_good() {
        return Err(format!("a command failed: {outcome:?}").into());
    }
    Ok(outcome.data)
}

/// A session with a volume.
pub fn open(portal: &Portal) -> Result<Session> {
    let settings = LoginSettings::normal("iqn.2026-11.io.gemel:copy", &portal.endpoint.target_name);
    let mut session = Session::open(portal.endpoint.address, settings)?;
    // TEST UNIT READY gets the unit attention of a new session.
    session.execute(Command::new(&[0; 6]).to_lun(portal.endpoint.lun))?;
    Ok(session)
}

/// The volume's NAA designator, the first on page 83h.
fn designator(portal: &Portal) -> Result<Vec<u8>> {
    let inquiry = Command::new(&[0x12, 1, 0x83, 1, 0, 0]).to_lun(portal.endpoint.lun).with_data_in(256);
    let page = open(portal)?.execute(inquiry)?.data;
    Ok(page.get(8..24).ok_or("the page is short")?.to_vec())
}

/// Copies segments of the first volume, which is copied over and over, to the second one.
fn extended_copy(naas: &[Vec<u8>; 2], segments: &[u64]) -> Command {
    let mut list = vec![0; 16];
    for naa in naas {
        list.extend([0xe4, 0, 0, 0, 1, 3, 0, 16]);
        list.extend(naa);
        list.extend([0; 8]);
    }
    list[2..4].copy_from_slice(&64u16.to_be_bytes());
    list[8..12].copy_from_slice(&(segments.len() as u32 * 28).to_be_bytes());
    for segment in segments {
        let blocks = SEGMENT_BYTES / 512;
        list.extend([0x02, 0, 0, 0x18, 0, 0, 0, 1, 0, 0]);
        list.extend((blocks as u16).to_be_bytes());
        list.extend((segment * blocks % (SOURCE_BYTES / 512)).to_be_bytes());
        list.extend((segment * blocks).to_be_bytes());
    }
    third_party_copy(0, list)
}

/// The list length and one block device range descriptor, for one token's size from `address`.
fn range(address: u64) -> Vec<u8> {
    let blocks = (TOKEN_BYTES / 512) as u32;
    [[0, 16].as_slice(), &(address / 512).to_be_bytes(), &blocks.to_be_bytes(), &[0; 4]].concat()
}

fn third_party_copy(service_action: u8, list: Vec<u8>) -> Command {
    let mut cdb = [0; 16];
    (cdb[0], cdb[1]) = (0x83, service_action);
    cdb[10..14].copy_from_slice(&(list.len() as u32).to_be_bytes());
    Command::new(&cdb).to_lun(0).with_data_out(list.into())
}
