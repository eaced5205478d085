//! Leadership: a node leads. The witness leads only until a node can, or while the nodes are partitioned.

use super::*;

/// Both nodes were off, and the witness started an election before the returning nodes did.
fn led_by_the_witness(nodes: &[usize]) -> World {
    for late_ms in (0..1600).step_by(400) {
        let mut world = World::new(8);
        let pass = |world: &mut World, time_ms: u64| {
            let until_ms = world.now_ms + time_ms;
            world.wait("time passes", |world| world.now_ms >= until_ms);
        };
        pass(&mut world, 2000);
        (0..2).for_each(|node| world.crash(node));
        pass(&mut world, 3000 + late_ms);
        nodes.iter().for_each(|node| world.restart(*node));
        world.wait("a leader", |world| world.leader().is_some());
        if world.leader() == Some(2) {
            return world;
        }
    }
    panic!("the witness never leads");
}

#[test]
fn a_witness_that_leads_hands_the_lead_to_a_node_which_keeps_it() {
    for nodes in [&[0, 1][..], &[0], &[1]] {
        let mut world = led_by_the_witness(nodes);
        let all_hold = |world: &World| nodes.iter().all(|node| world.holds(*node));
        world.wait("leases", all_hold);
        world.wait("a node leads", |world| {
            assert!(all_hold(world), "a lease ends with the lead");
            world.leader().is_some_and(|leader| nodes.contains(&leader))
        });
        let term = world.view(2).leadership.term;
        let until_ms = world.now_ms + 10_000;
        world.wait("time passes", |world| {
            assert!(all_hold(world), "a lease ends after the lead");
            world.now_ms >= until_ms
        });
        assert_eq!(world.view(2).leadership.term, term, "the lead goes on and on");
    }
}

#[test]
fn a_node_that_loses_only_its_link_to_the_leading_witness_serves() {
    for (cut_off, name) in NAMES.into_iter().take(2).enumerate() {
        let mut world = led_by_the_witness(&[0, 1]);
        world.unlink(cut_off, 2);
        world.wait("the other node leads", |world| world.leader() == Some(1 - cut_off));
        world.wait("both hold leases", |world| world.holds(0) && world.holds(1));
        assert!(world.decide(cut_off, &create("v", name)).is_ok());
    }
}

/// Whichever member leads when the link between the nodes is cut, and whichever is lost afterwards, the remaining
/// members have a leader. So does a node that returns while the link is still cut.
#[test]
fn nodes_that_do_not_see_each_other_are_led_by_the_witness() {
    for (first, lost) in [(0, 0), (0, 1), (0, 2), (1, 0), (1, 1), (1, 2)] {
        let mut world = World::new(9);
        while world.leader() != Some(first) {
            world.crash(1 - first);
            world.wait("another one leads", |world| world.leader() == Some(first));
            world.restart(1 - first);
        }
        let both_hold = |world: &World| world.holds(0) && world.holds(1);
        world.wait("leases", both_hold);
        world.unlink(0, 1);
        world.wait("the witness leads", |world| world.leader() == Some(2));
        world.wait("leases", both_hold);
        let (term, until_ms) = (world.view(2).leadership.term, world.now_ms + 10_000);
        world.wait("time passes", |world| {
            assert!(both_hold(world), "a lease ends");
            world.now_ms >= until_ms
        });
        assert_eq!(world.view(2).leadership.term, term, "the lead goes on and on");
        world.crash(lost);
        let until_ms = world.now_ms + 5000;
        world.wait("time passes", |world| world.now_ms >= until_ms);
        assert_eq!(world.leader().is_some(), lost != 2, "two that do not see each other are no majority");
        world.restart(lost);
        world.unlink(0, 1);
        world.wait("leases", both_hold);
        world.link(0, 1);
        world.wait("a node leads", |world| world.leader().is_some_and(|leader| leader < 2));
    }
}
