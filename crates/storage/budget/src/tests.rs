//! The budget of background work, with modelled hosts and tasks.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use futures::future::{join, join_all, select};

use gemel_base::runtime::Runtime;
use gemel_base::signal::Signal;
use gemel_testkit::executor::Executor;

use crate::{Budget, Share};

#[test]
fn tasks_get_equal_time_and_less_the_more_they_slow_hosts() {
    let [unnoticed, slight, severe] =
        [1000, 1500, 20_000].map(|latency_us| time_of(Share::UpTo(0.25), latency_us));
    assert!(unnoticed.iter().all(|time| (0.23..0.27).contains(time)), "{unnoticed:?}");
    assert!(slight.iter().all(|time| (0.17..0.23).contains(time)), "{slight:?}");
    assert!(severe.iter().all(|time| (0.06..0.09).contains(time)), "{severe:?}");
}

#[test]
fn unrequested_work_takes_only_the_time_that_hosts_do_not_miss() {
    let [unnoticed, severe] = [1000, 20_000].map(|latency_us| time_of(Share::Spare(0.25), latency_us));
    assert!(unnoticed.iter().all(|time| *time > 0.15), "{unnoticed:?}");
    assert!(severe.iter().all(|time| (0.002..0.015).contains(time)), "{severe:?}");
}

#[test]
fn a_fixed_share_does_not_depend_on_hosts() {
    let times = time_of(Share::Fixed(0.2), 20_000);
    assert!(times.iter().all(|time| (0.19..0.21).contains(time)), "{times:?}");
}

#[test]
fn a_rest_ends_as_soon_as_hosts_wait_for_the_task() {
    let (executor, progress, share) = (Executor::new(1), Signal::default(), Cell::new(Share::UpTo(0.01)));
    let world = executor.world("node");
    let (budget, began) = (Budget::new(world.clone(), progress.clone()), world.now());
    let task = async {
        let turn = budget.turn(share.get());
        world.sleep(Duration::from_millis(10)).await;
        turn.rest(|| share.get()).await;
        assert_eq!(world.now().since(began).as_millis(), 30);
    };
    let host = async {
        world.sleep(Duration::from_millis(30)).await;
        share.set(Share::ALL);
        progress.notify();
    };
    executor.block_on(join(task, host)).unwrap();
}

/// The part of the time that three tasks with steps of different lengths get. A host's commands take 1 ms, or `latency_us`
/// during any step.
fn time_of(share: Share, latency_us: u64) -> Vec<f64> {
    let executor = Executor::new(1);
    let world = executor.world("node");
    let (budget, working, began) = (Budget::new(world.clone(), Signal::default()), Cell::new(0), world.now());
    let task = async |step_ms| {
        let (step, mut worked) = (Duration::from_millis(step_ms), Duration::ZERO);
        while world.now().since(began) < Duration::from_secs(30) {
            let turn = budget.turn(share);
            working.update(|tasks| tasks + 1);
            world.sleep(step).await;
            working.update(|tasks| tasks - 1);
            worked += step;
            turn.rest(|| share).await;
        }
        worked.div_duration_f64(world.now().since(began))
    };
    let host = async {
        loop {
            let _command = budget.host_command();
            world.sleep(Duration::from_micros(if working.get() > 0 { latency_us } else { 1000 })).await;
        }
    };
    executor.block_on(select(join_all([23, 70, 190].map(task)), pin!(host))).unwrap().factor_first().0
}
