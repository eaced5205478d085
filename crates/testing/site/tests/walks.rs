//! The walks of `make test`, `make test-full` and `make site`. `docs/internals/site-test.md` lists the variables.

#![allow(clippy::unwrap_used)] // what fails here fails the test

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{env, fs};

use gemel_counterparts::process::catch_interrupts;
use gemel_site::{Act, Counts, Finding, Report, Settings, draw, run, shrink};
use gemel_test_support::sources::{files, root};

/// Each with its number of acts.
const FIXED_SEEDS: &[(u64, usize)] =
    &[(3703, 32), (3330, 32), (3997, 32), (2581, 32), (3844, 32), (6777, 24)];
const ACTS: usize = 70;

#[test]
fn fixed_seeds_keep_the_rules() {
    let walks = FIXED_SEEDS.iter().map(|(seed, acts)| (format!("seed-{seed}"), draw(*seed, *acts)));
    assert!(check(walks, 0).is_mostly_accepted());
}

/// A change of the generators changes what the seeds draw. Then choose others that have these sequences.
#[test]
fn fixed_seeds_have_every_subject() {
    let sequences = [
        "write db, volume clone db, write db, lose-disks",
        "kill, snapshot rollback, damage, replace",
        "replication add, replication promote",
        "policy attach, note-point, power-failure",
        "volume export, volume import",
        "write bulk",
        "pve: gemel access allow",
        "k8s: gemel volume clone",
        "host add kvm1",
        "user add",
        "volume migrate",
        "cut",
        "pass",
        "--protocol nvme, write",
        "replication rehearse, --end",
        "replication promote --label, replication accept --label",
        "--group-by, --force --label",
        "replication switch, --to campus, read db",
    ];
    let has = |sequence: &str, (seed, count): (u64, usize)| {
        let mut acts = draw(seed, count).into_iter();
        sequence.split(", ").all(|part| acts.any(|act| act.to_string().contains(part)))
    };
    let mut missing = sequences.to_vec();
    missing.retain(|sequence| !FIXED_SEEDS.iter().any(|seed| has(sequence, *seed)));
    assert!(
        missing.is_empty(),
        "{missing:?}; these seeds have all, in 32 acts: {:?}",
        covering_seeds(sequences.to_vec())
    );
}

/// Takes the seed with most of the missing sequences, until none is left that any seed has.
fn covering_seeds(mut missing: Vec<&str>) -> Vec<usize> {
    let walks =
        Vec::from_iter((0..8000).map(|seed| Vec::from_iter(draw(seed, 32).iter().map(Act::to_string))));
    let has = |seed: usize, sequence: &str| {
        let mut acts = walks[seed].iter();
        sequence.split(", ").all(|part| acts.any(|act| act.contains(part)))
    };
    let next = || {
        let seed =
            (0..walks.len()).max_by_key(|seed| missing.iter().filter(|item| has(*seed, item)).count())?;
        (missing.extract_if(.., |item| has(seed, item)).count() > 0).then_some(seed)
    };
    std::iter::from_fn(next).collect()
}

#[test]
#[ignore = "make test-full"]
fn saved_walks_of_fixed_faults_keep_the_rules() {
    assert!(check(files(&saved("fixed"), "walk").iter().map(|file| load(file)), 0).is_mostly_accepted());
}

#[test]
#[ignore = "make site"]
fn search() {
    catch_interrupts();
    let replays = variable("REPLAYS").unwrap_or(40);
    if let Some(file) = variable::<PathBuf>("WALK") {
        check([load(&root().join(file))].into_iter(), replays);
        return;
    }
    let first = variable("SEED").unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap().as_secs());
    let end = Instant::now() + Duration::from_secs(60 * variable("MINUTES").unwrap_or(0));
    let seeds = (first..).take_while(|seed| *seed == first || Instant::now() < end);
    check(seeds.map(|seed| (format!("seed-{seed}"), draw(seed, variable("ACTS").unwrap_or(ACTS)))), replays);
}

/// Runs all walks, and then fails if any did. Only the first failure with each signature is shrunk.
fn check(walks: impl Iterator<Item = (String, Vec<Act>)>, replays: usize) -> Counts {
    let (mut counts, mut failures) = (Counts::default(), Vec::new());
    let wanted = variable::<String>("SIGNATURE");
    for (name, acts) in walks {
        println!("{name}: {} acts", acts.len());
        let report = run(&Settings { until: wanted.clone(), ..settings() }, &acts);
        counts.add(&report.counts);
        save(&format!("{name}.log"), &report.log);
        let findings = match &wanted {
            Some(signature) => Vec::from_iter(report.finding(signature)),
            None => report.findings.iter().collect(),
        };
        for finding in findings {
            explain(
                &name,
                &acts,
                &report,
                finding,
                if failures.contains(&finding.signature) { 0 } else { replays },
            );
            failures.push(finding.signature.clone());
        }
    }
    println!("{counts}");
    assert!(failures.is_empty(), "{failures:#?}");
    counts
}

fn explain(name: &str, acts: &[Act], report: &Report, finding: &Finding, replays: usize) {
    println!("FAILED {name}, act {}: {}: {}", finding.act_index, finding.signature, finding.detail);
    let (acts, finding) =
        shrink(acts, report, finding, replays, |acts| run(&until(&finding.signature), acts));
    let file = save(
        &format!("{name}.{}.walk", finding.signature.replace('/', ".")),
        &finding.saved_walk(name, &acts),
    );
    println!("{}\nreplay and shrink: make site WALK={}", finding.script(&acts), file.display());
}

fn settings() -> Settings {
    let running = env::current_exe().unwrap();
    let built = || {
        running
            .ancestors()
            .find(|folder| folder.join("gemeld").is_file())
            .expect("gemeld is built")
            .to_owned()
    };
    Settings {
        binaries: root().join(variable("BINARIES").unwrap_or_else(built)),
        deadline: Duration::from_secs(variable("DEADLINE").unwrap_or(180)),
        until: None,
    }
}

fn until(signature: &str) -> Settings {
    Settings { until: Some(signature.to_owned()), ..settings() }
}

fn saved(folder: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("walks").join(folder)
}

fn load(file: &Path) -> (String, Vec<Act>) {
    let name = file.file_name().unwrap().to_str().unwrap().split('.').next().unwrap();
    (name.to_owned(), Act::parse_list(&fs::read_to_string(file).unwrap()))
}

fn save(name: &str, text: &str) -> PathBuf {
    let folder = root().join(variable("OUTPUT").unwrap_or_else(|| PathBuf::from("target/site")));
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join(name), text).unwrap();
    folder.join(name)
}

fn variable<T: FromStr>(name: &str) -> Option<T> {
    let text = env::var(format!("SITE_{name}")).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not valid")))
}
