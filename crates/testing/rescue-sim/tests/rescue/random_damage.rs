//! Random damage to superblocks, checkpoints, log headers, map tables and data. `RESCUE_SEEDS=FIRST..END` selects other
//! seeds. A failure prints its input, which belongs in `fuzz/corpus/rescue`.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::Duration;

use gemel_rescue::Outcome;
use gemel_rescue_sim::damage;
use gemel_testkit::random::Random;

#[test]
fn damage_never_passes_wrong_data_as_good() {
    run(|random| random.below(8) as u8);
}

#[test]
fn damage_with_valid_checksums_causes_no_panic_and_no_hang() {
    run(|random| if random.below(8) == 0 { random.below(8) as u8 } else { 8 });
}

#[test]
fn every_compressed_sample_is_whole_without_a_disk() {
    for shape in 0..5 {
        let verdict = damage::rescue(&[shape, 7, 0, 0, 0, 0, 0, 0, 0, 0]).unwrap();
        assert_eq!(verdict.outcome, Outcome::Whole, "{}", verdict.report);
    }
}

fn run(action: impl Fn(&Random) -> u8) {
    let seeds = std::env::var("RESCUE_SEEDS").unwrap_or_else(|_| "0..200".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    let (mut outcomes, mut failures) = (BTreeMap::<Outcome, u32>::new(), Vec::new());
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let random = Random::new(seed);
        let mut input = vec![random.next() as u8];
        for _ in 0..=random.below(4) {
            let mut edit = random.next().to_le_bytes();
            edit[0] = action(&random);
            edit[6] = [edit[6], edit[6], 0, 1, 0x7f, 0xff][random.index(6)];
            input.extend(edit);
        }
        // Half of the pools are compressed.
        input.extend(random.coin().then_some(0));
        let ((sender, receiver), copy) = (mpsc::channel(), input.clone());
        std::thread::spawn(move || sender.send(damage::rescue(&copy).unwrap().outcome));
        match receiver.recv_timeout(Duration::from_secs(30)) {
            Ok(outcome) => *outcomes.entry(outcome).or_default() += 1,
            Err(mpsc::RecvTimeoutError::Timeout) => panic!("seed {seed} hangs: {input:?}"),
            Err(mpsc::RecvTimeoutError::Disconnected) => {
                failures.push(format!("seed {seed} panics: {input:?}"))
            }
        }
    }
    println!("{outcomes:?}");
    assert!(failures.is_empty(), "{failures:#?}");
    assert_eq!(Vec::from_iter(outcomes.into_keys()), [Outcome::Whole, Outcome::Partial, Outcome::Failed]);
}
