//! The forwarder, with a unit and a link that only record.

use futures::FutureExt;

use super::*;
use crate::cdb::Cdb;
use crate::command::Response;
use crate::forward::ForwardedAnswer;
use crate::task_set::TaskAttribute;

const PLACE: ForwardedNexus = ForwardedNexus { volume: VolumeId(1), term: 7, nexus: 3 };

#[derive(Default)]
struct Unit {
    has_device: Cell<bool>,
    path: RefCell<Option<Rc<dyn ForwardPath>>>,
    timer: Cell<Option<Box<dyn FnOnce()>>>,
}

impl ForwardingUnit for Unit {
    fn is_served_here(&self) -> bool {
        self.has_device.get()
    }
    fn begin_forwarding(&self, path: Rc<dyn ForwardPath>, _: &PersistedReservations) {
        path.attach(NexusId(PLACE.nexus), crate::testing::nexus(1), Vec::new());
        self.path.replace(Some(path));
    }
    fn end_forwarding(&self) {
        self.path.take();
    }
    fn after_answer_time(&self, act: Box<dyn FnOnce()>) {
        self.timer.set(Some(act));
    }
    fn end_doubts(&self) {}
    fn probe_host(&self, _: NexusId, _: bool, _: Box<dyn FnOnce()>) {}
    fn abort_backlog(&self, _: NexusId) {}
    fn adopt_attentions(&self, _: NexusId, _: &[AdditionalSense]) {}
    fn follow_reservations(&self, _: &PersistedReservations) {}
}

#[test]
fn a_volume_that_is_added_after_its_announcement_is_forwarded() {
    let (forwarder, unit): (_, Rc<dyn ForwardingUnit>) = (Forwarder::new(|_| {}), Rc::new(Unit::default()));
    let volumes @ [served, stopped, disconnected] = [1, 2, 3].map(VolumeId);
    forwarder.received(FromServing::Welcome);
    for volume in volumes {
        let reservations = PersistedReservations::default();
        forwarder.received(FromServing::Serving { volume, term: 7, reservations });
    }
    forwarder.received(FromServing::Stopped { volume: stopped, term: 7 });
    let is_forwarded = |volume| {
        forwarder.add(volume, Rc::downgrade(&unit));
        forwarder.is_forwarding(volume)
    };
    assert!(is_forwarded(served) && !is_forwarded(stopped));
    forwarder.disconnected();
    forwarder.received(FromServing::Welcome);
    assert!(!is_forwarded(disconnected));
}

#[derive(Default)]
struct Link(RefCell<Vec<ToServing>>);

impl ForwardLink for Link {
    fn send(&self, message: Vec<Bytes>) {
        self.0.borrow_mut().push(ToServing::decode(&message.concat().into()).unwrap());
    }
}

/// A forwarder in the term of `PLACE`, with a write in flight.
fn with_a_write() -> (Forwarder, Rc<Unit>, Rc<Link>, LocalBoxFuture<'static, Forwarded>) {
    let (forwarder, unit, link) =
        (Forwarder::new(|_| {}), Rc::new(Unit::default()), Rc::new(Link::default()));
    forwarder.connected(link.clone(), FENCING_VERSION);
    forwarder.received(FromServing::Welcome);
    forwarder.add(PLACE.volume, Rc::<Unit>::downgrade(&unit));
    let (volume, term, reservations) = (PLACE.volume, PLACE.term, PersistedReservations::default());
    forwarder.received(FromServing::Serving { volume, term, reservations });
    let command = ForwardedCommand {
        tag: 5,
        attribute: TaskAttribute::Simple,
        cdb: Cdb::new(&[0x2a, 0, 0, 0, 0, 0, 0, 0, 1, 0]),
        expected_in: 0,
        data_out: vec![vec![1; 512].into()],
    };
    let write = unit.path.borrow().as_ref().unwrap().execute(NexusId(PLACE.nexus), command, false);
    (forwarder, unit, link, write)
}

#[test]
fn a_write_that_is_still_in_transit_after_its_term_is_answered_in_time() {
    let (forwarder, unit, _, mut write) = with_a_write();
    forwarder.received(FromServing::Stopped { volume: PLACE.volume, term: PLACE.term });
    assert_eq!((&mut write).now_or_never(), None);
    unit.timer.take().unwrap()();
    assert_eq!(write.now_or_never(), Some(Forwarded::Lost));
}

#[test]
fn a_term_is_resumed_only_when_no_old_answer_can_reach_a_new_command() {
    let (forwarder, unit, link, write) = with_a_write();
    unit.has_device.set(true);
    forwarder.serves_itself(PLACE.volume);
    assert_eq!(write.now_or_never(), Some(Forwarded::Lost));
    unit.has_device.set(false);
    forwarder.begin(PLACE.volume);
    assert!(!forwarder.is_forwarding(PLACE.volume));
    let outcome = Outcome::Ended(Some(Response::of(Status::Good)));
    forwarder.received(FromServing::Answer(PLACE, ForwardedAnswer { tag: 5, outcome }));
    assert!(forwarder.is_forwarding(PLACE.volume));
    forwarder.begin(PLACE.volume);
    let sent = link.0.take();
    assert!(matches!(sent[2..], [ToServing::Detach(PLACE), ToServing::Attach { .. }]), "{sent:?}");
}
