//! Seeded bugs that prove that this layer's tests can find such bugs. They are never in a release build: outside tests,
//! [`is`] is the constant `false`. Some are found by random runs of one unit on two nodes (`forward/world`), some by
//! runs of the whole cluster (`gemel-cluster-sim`), and the rest by the tests named below.

use gemel_base::mutant::seeded_bugs;

seeded_bugs! {
    /// A plausible bug in a logical unit.
    pub enum Mutant {
        /// A command in limbo is answered while it may still take effect.
        LimboAnswered,
        /// A command in limbo is executed again elsewhere.
        LimboRepeated,
        /// A write with an unknown outcome is answered GOOD.
        LostIsGood,
        /// Tasks of a lost connection are aborted but not waited for.
        LostConnectionNotDrained,
        /// A new connection is welcomed before the former one's tasks have drained.
        WelcomeUndrained,
        /// Unit attentions that were pending at the serving node are lost with the connection.
        AttentionsForgotten,
        /// A node that has stopped serving forwards a forwarded command again.
        ForwardedAgain,
        /// A forwarded command that is queued when the device is detached runs when the device returns.
        ForwardedOutlivesItsTerm,
        /// PERSISTENT RESERVE OUT does not wait for the writes that it forbids.
        ReservationNotDrained,
        /// PREEMPT AND ABORT aborts nothing.
        PreemptedNotAborted,
        /// An abort is answered before its tasks have ended.
        AbortNotAwaited,
        /// An aborted task starts anyway.
        AbortedTaskBegins,
        /// A node reports active/optimized without the right to serve.
        OptimizedWithoutRight,
        /// Tasks continue after their device is detached.
        DeviceNotWithdrawn,
        /// The next node serves without the reservations.
        ReservationsForgotten,
        /// Initiators are not notified of registrations and reservations lost through another node.
        LossNotTold,
        /// ORDERED tasks start as SIMPLE ones do.
        OrderedAsSimple,
        /// A RESERVE reservation outlives its nexus.
        ReserveOutlivesNexus,
        NexusLossAbortsNothing,
        /// A command of a nexus that was lost is executed when it comes late.
        LostNexusIsServed,
        /// A command interrupted by the loss of the device is answered GOOD.
        WithdrawnIsGood,
        /// Reservations are not checked.
        ReservationsIgnored,
        /// PERSISTENT RESERVE OUT is answered before it is saved.
        ReservationNotSaved,
        /// PREEMPT AND ABORT does not wait for any task.
        PreemptedNotAwaited,
        /// Preempted nexuses stay registered.
        PreemptedStayRegistered,
        /// ALL_TG_PT registers the nexus's own port only.
        RegisteredOnOnePort,
        /// Any registrant can release another's reservation.
        ReleaseByAnyone,
        /// COMPARE AND WRITE is not atomic.
        CompareThenWrite,
        /// UNMAP leaves out the last block.
        UnmapLeavesLast,
        /// A write begins whatever its host has written through other paths.
        PathsNotFenced,
        /// A node that takes a volume over trusts the paths that it knows.
        FenceEndsWithFailover,
        /// A write begins while another path's write to the same blocks is on its way to the log.
        WritesOvertake,
        /// A command waits for as long as the disks hang.
        NeverCutOff,
        /// Commands run while a write that was cut off may still take effect.
        CutOffForgotten,
        /// A forwarded write gets no answer until the link returns.
        LimboAwaited,
        /// An abort is reported as complete while a forwarded write may still take effect.
        DoubtIgnored,
    }
}

/// The mutants that random runs of the whole cluster find. The others are found here or in `forward/world`.
pub const FOUND_IN_CLUSTER_WORLD: [Mutant; 18] = [
    Mutant::PathsNotFenced,
    Mutant::WritesOvertake,
    Mutant::NeverCutOff,
    Mutant::LimboAwaited,
    Mutant::AbortNotAwaited,
    Mutant::AbortedTaskBegins,
    Mutant::ReservationsForgotten,
    Mutant::NexusLossAbortsNothing,
    Mutant::LostNexusIsServed,
    Mutant::WithdrawnIsGood,
    Mutant::ReservationsIgnored,
    Mutant::ReservationNotSaved,
    Mutant::PreemptedNotAwaited,
    Mutant::PreemptedStayRegistered,
    Mutant::RegisteredOnOnePort,
    Mutant::ReleaseByAnyone,
    Mutant::CompareThenWrite,
    Mutant::UnmapLeavesLast,
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{asymmetric_access, deadline, fence, forward, logical_unit, reservation, serving};
    use gemel_test_support::mutant_search::{self as search, Found};

    /// Each mutant with the test that finds it.
    const FOUND_BY: [(Mutant, fn()); 20] = [
        (Mutant::PathsNotFenced, fence::tests::an_abandoned_write_never_lands_on_newer_data),
        (Mutant::FenceEndsWithFailover, fence::tests::the_next_serving_node_probes_each_path),
        (Mutant::WritesOvertake, fence::tests::a_write_waits_for_the_one_that_another_path_has_begun),
        (Mutant::NeverCutOff, deadline::tests::a_write_to_hung_disks_is_answered_and_so_is_its_abort),
        (Mutant::CutOffForgotten, deadline::tests::no_command_sees_a_write_take_effect_after_its_answer),
        (
            Mutant::LimboAwaited,
            forward::world::tests::a_write_in_doubt_is_answered_at_once_but_cannot_be_aborted,
        ),
        (
            Mutant::DoubtIgnored,
            forward::world::tests::a_write_in_doubt_is_answered_at_once_but_cannot_be_aborted,
        ),
        (Mutant::LostNexusIsServed, logical_unit::tests::a_nexus_that_is_gone_has_no_effect_any_more),
        (Mutant::ForwardedAgain, forward::world::tests::a_forwarded_nexus_is_not_forwarded_back),
        (Mutant::AttentionsForgotten, forward::world::tests::what_is_pending_comes_back_when_forwarding_ends),
        (
            Mutant::ReservationNotDrained,
            reservation::tests::a_new_reservation_waits_for_writes_that_it_forbids,
        ),
        (Mutant::PreemptedNotAborted, reservation::tests::preempt_and_abort_waits_for_the_victims_write),
        (Mutant::AbortNotAwaited, logical_unit::tests::an_aborted_write_is_waited_for_and_answered_by_nobody),
        (Mutant::AbortedTaskBegins, logical_unit::tests::an_aborted_task_that_has_not_started_never_writes),
        (
            Mutant::OptimizedWithoutRight,
            asymmetric_access::tests::a_node_that_does_not_serve_never_reports_active_optimized_for_itself,
        ),
        (
            Mutant::DeviceNotWithdrawn,
            serving::tests::a_command_of_many_requests_begins_no_more_of_them_even_on_the_next_device,
        ),
        (
            Mutant::ReservationsForgotten,
            serving::tests::registrations_survive_without_aptpl_and_bind_at_the_next_node,
        ),
        (Mutant::LossNotTold, serving::tests::lost_registrations_are_reported_to_their_initiators),
        (
            Mutant::OrderedAsSimple,
            logical_unit::tests::ordered_tasks_wait_for_older_ones_and_hold_younger_ones,
        ),
        (Mutant::ReserveOutlivesNexus, reservation::tests::reserve_and_release_exclude_everybody_else),
    ];

    #[test]
    fn every_mutant_is_found_by_its_test() {
        search::all_are_found("scsi", &FOUND_BY.map(|(mutant, _)| mutant), |mutant| {
            let (_, test) = FOUND_BY.into_iter().find(|(found, _)| *found == mutant)?;
            with(mutant, || Found::by_test(test))
        });
        let in_random_runs = forward::world::tests::FOUND_IN_RANDOM_RUNS;
        for mutant in Mutant::ALL {
            let is_named = FOUND_BY.iter().any(|(found, _)| *found == mutant);
            let is_found = is_named || in_random_runs.contains(&mutant);
            assert!(is_found || FOUND_IN_CLUSTER_WORLD.contains(&mutant), "nobody looks for {mutant:?}");
        }
    }
}
