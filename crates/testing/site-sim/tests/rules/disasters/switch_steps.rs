//! Either site may be lost at any step of a switch. One promotion then starts the machines with the newest data that is left.

use std::thread;
use std::time::{Duration, Instant};

use super::Place::{Campus, Third};
use super::{PLACES, Place, SWITCH, Sites, text, wait_long};
use crate::recovery_by_label::{by_label, create, disks, protect, run, wait_for_plan};
use crate::support::replication::paired;
use crate::support::service::{errors, wait_until};

/// How the machines came to the site that they leave.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Story {
    PlannedMove,
    PlannedReturn,
    Failback,
}

type Disks = Vec<(String, Vec<u8>)>;

/// As `gemel job show` names them. The new site has the last three.
const PHASES: [&str; 8] =
    ["preparing", "copying", "stopping", "comparing", "finishing", "promoting", "reversing", "done"];
const COPYING: usize = 1;
const STOPPING: usize = 2;
const CLOSED: usize = 3;
const HANDED_OVER: usize = 4;
const DONE: usize = 7;

#[test]
fn a_site_may_be_lost_at_some_steps_of_a_switch() {
    lose(Story::PlannedMove, CLOSED, Third);
    lose(Story::PlannedReturn, HANDED_OVER, Third);
    lose(Story::Failback, STOPPING, Campus);
}

#[test]
#[ignore = "make test-full"]
fn either_site_may_be_lost_at_every_step_of_a_planned_move() {
    lose_each(Story::PlannedMove);
}

#[test]
#[ignore = "make test-full"]
fn either_site_may_be_lost_at_every_step_of_a_planned_return() {
    lose_each(Story::PlannedReturn);
}

#[test]
#[ignore = "make test-full"]
fn either_site_may_be_lost_at_every_step_of_a_failback() {
    lose_each(Story::Failback);
}

#[test]
fn a_cancelled_switch_gives_the_disks_back_and_ends_the_consent() {
    let sites = prepare(Story::PlannedMove);
    let expected = switch_until(&sites, Campus, CLOSED).pop();
    run(&sites[Campus], &format!("job cancel {SWITCH}"));
    wait_until("the third site knows", || sites.switch_job(Third)["state"] == "cancelled");
    assert!(Some(disks(&sites[Campus])) == expected);
    assert_eq!(sites.write_all(Campus, 1).len(), 3);
    assert!(sites.write(Third, "vm-1-a", 0, 1).is_none());
}

#[test]
fn a_switch_in_the_wrong_direction_overwrites_no_promoted_disk() {
    let sites = prepare(Story::Failback);
    let expected = disks(&sites[Third]);
    PLACES.into_iter().rev().for_each(|place| sites.agree_to_switch(place, Campus));
    thread::sleep(Duration::from_secs(20));
    assert_eq!(sites.switch_job(Campus)["phase"], PHASES[0]);
    assert!(disks(&sites[Third]) == expected);
    assert_eq!(sites.write_all(Third, 1).len(), 3);
}

fn lose_each(story: Story) {
    (0..=DONE).for_each(|phase| PLACES.into_iter().for_each(|survivor| lose(story, phase, survivor)));
}

fn lose(story: Story, phase: usize, survivor: Place) {
    println!("{story:?}, at {:?}; {survivor:?} survives", PHASES[phase]);
    let (mut sites, old) = (prepare(story), if story == Story::PlannedMove { Campus } else { Third });
    let first = if story == Story::PlannedReturn { Third } else { Campus };
    let states = [vec![disks(&sites[first])], switch_until(&sites, old, phase)].concat();
    if phase >= CLOSED {
        assert!(sites.write(old, "vm-1-a", 0, 1).is_none(), "the old site is writable after it has closed");
    }
    sites.kill(survivor.other());
    // Only data from before the first disaster needs that confirmation.
    let is_partial = story == Story::Failback && survivor != old && phase <= COPYING;
    let promote = "replication promote --label platform=pve --confirm platform=pve";
    let promoted =
        sites.attempt(survivor, &format!("{promote}{}", if is_partial { " --partial" } else { "" }));
    // The switch may have ended, or have left the machines where they were.
    wait_until(&format!("the machines can start: {}", errors(&promoted)), || {
        let volumes = run(&sites[survivor], "volume list --label platform=pve");
        volumes.len() == 3
            && volumes
                .iter()
                .all(|own| !["replica", "promoting"].contains(&text(&own["replication"], "role")))
    });
    let oldest = if survivor == old || phase >= HANDED_OVER {
        states.len() - 1
    } else {
        usize::from(phase >= STOPPING)
    };
    let found = disks(&sites[survivor]);
    for machine in ["\"vm-1", "\"vm-2"] {
        let of =
            |all: &Disks| Vec::from_iter(all.iter().filter(|(name, _)| name.starts_with(machine)).cloned());
        assert!(states[oldest..].iter().any(|state| of(state) == of(&found)), "{machine} has older data");
    }
    sites.write_all(survivor, 1);
    sites.stop();
}

fn prepare(story: Story) -> Sites {
    let sites = Sites(paired(&[]).into());
    (1..).zip(["vm-1-a", "vm-1-b", "vm-2-a"]).for_each(|(seed, name)| create(&sites[Campus], name, seed));
    protect(&sites[Campus]);
    wait_for_plan(&sites[Third], "ready ready, ready");
    if story == Story::PlannedReturn {
        switch_until(&sites, Campus, DONE);
        PLACES.into_iter().for_each(|place| {
            wait_until("no alert is left", || sites.attempt(place, "status").status.success())
        });
    } else if story == Story::Failback {
        by_label(&sites[Third], "promote");
        sites.write_all(Campus, 5);
        run(&sites[Third], "volume delete vm-1-b --purge");
        create(&sites[Third], "vm-1-b", 9);
    }
    sites
}

/// Returns the states that the machines have had.
fn switch_until(sites: &Sites, old: Place, phase: usize) -> Vec<Disks> {
    let byte = 10 + 2 * old as u8;
    let mut hosts = sites.write_all(old, byte);
    let mut states = vec![disks(&sites[old])];
    sites.agree_to_switch(old, old);
    if phase >= COPYING {
        sites.agree_to_switch(old.other(), old);
    }
    if phase >= STOPPING {
        wait_long("the switch waits for the hosts", || sites.switch_job(old)["phase"] == PHASES[STOPPING]);
        hosts = sites.write_all(old, byte + 1);
        states.push(disks(&sites[old]));
    }
    if phase > STOPPING {
        hosts.clear();
    }
    // Some phases are short.
    let (place, began) = (if phase <= HANDED_OVER { old } else { old.other() }, Instant::now());
    loop {
        let job = sites.switch_job(place);
        let word = if job["state"] == "done" { "done" } else { text(&job, "phase") };
        match PHASES.iter().position(|known| *known == word) {
            Some(reached) if reached >= phase => {
                break assert_eq!(word, PHASES[phase], "it has gone too far");
            }
            _ => assert!(began.elapsed() < Duration::from_secs(120), "it does not go on: {job}"),
        }
        thread::sleep(Duration::from_millis(50));
    }
    states
}
