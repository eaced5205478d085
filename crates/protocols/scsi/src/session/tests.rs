//! A session with several LUNs.

use bytes::Bytes;

use super::*;
use crate::target::lun_field;
use crate::testing::{Bench, MemoryDevice, good, nexus, poll, run, sense_of};

const TARGET: &str = "iqn.2026-11.io.gemel:demo:host:h.1";
const READY: [u8; 6] = [0; 6];
const LIST: [u8; 12] = [0xa0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0];
const STANDARD: [u8; 6] = [0x12, 0, 0, 0, 96, 0];
const WRITE: [u8; 10] = [0x2a, 0, 0, 0, 0, 0, 0, 0, 1, 0];

/// `None` is a LUN that is offline.
type Luns = Rc<RefCell<BTreeMap<u16, Option<Rc<LogicalUnit<MemoryDevice>>>>>>;

impl Inventory<MemoryDevice> for Luns {
    fn luns(&self) -> Vec<u16> {
        self.borrow().keys().copied().collect()
    }

    fn find(&self, lun: u16) -> Presence<MemoryDevice> {
        match self.borrow().get(&lun) {
            Some(Some(unit)) => Presence::Online(VolumeId(lun.into()), unit.clone()),
            Some(None) => Presence::Offline,
            None => Presence::Missing,
        }
    }

    fn open_path(&self) -> bool {
        true
    }

    fn close_path(&self) {}
}

/// A session with LUNs 1 and 300, whose unit attentions have been taken.
struct Host {
    session: Session<MemoryDevice>,
    luns: Luns,
    benches: [Bench; 2],
}

impl Host {
    fn new() -> Self {
        let benches = [Bench::new(), Bench::new()];
        let units = benches.iter().map(|bench| Some(bench.unit.clone()));
        let luns = Luns::new(RefCell::new([1, 300].into_iter().zip(units).collect()));
        let host = Self {
            session: Session::new(nexus(2), Some(TARGET.into()), Box::new(luns.clone()), Default::default()),
            luns,
            benches,
        };
        for lun in [1, 300] {
            assert_eq!(sense_of(&host.send(lun, &READY)), (6, 0x2900));
        }
        host
    }

    fn begin(&self, lun: u16, cdb: &[u8]) -> LocalBoxFuture<'static, Option<Response>> {
        let data_out = if cdb == WRITE { vec![Bytes::from(vec![7; 512])] } else { Vec::new() };
        let command = Command { data_out, ..Command::new(cdb, 4096) };
        match self.session.admit(lun_field(lun), 1, TaskAttribute::Simple, &command) {
            Ok(admitted) => Box::pin(admitted.execute(command)),
            Err(response) => Box::pin(async { Some(response) }),
        }
    }

    fn send(&self, lun: u16, cdb: &[u8]) -> Response {
        run(self.begin(lun, cdb)).unwrap()
    }
}

#[test]
fn every_lun_field_stands_for_its_number() {
    assert!((0..16384).all(|lun| lun_of(lun_field(lun)) == Some(lun)));
    assert_eq!([255, 256].map(|lun| lun_field(lun)[..2].to_vec()), [[0, 255], [0x41, 0]]);
    assert_eq!(lun_of([0x01, 0x2c, 0, 0, 0, 0, 0, 0]), Some(300));
    // A well-known logical unit, and a second level.
    assert_eq!([[0xc1, 1, 0, 0, 0, 0, 0, 0], [0, 1, 0, 1, 0, 0, 0, 0]].map(lun_of), [None; 2]);
}

#[test]
fn a_target_without_lun_0_is_discovered_there() {
    let host = Host::new();
    assert_eq!(good(&host.send(0, &STANDARD))[0], 0x7f);
    assert_eq!(
        good(&host.send(0, &LIST)),
        [[0, 0, 0, 16, 0, 0, 0, 0], lun_field(1), lun_field(300)].concat()
    );
    assert_eq!(sense_of(&host.send(0, &READY)), (5, 0x2500));
    let names = good(&host.send(300, &[0x12, 1, 0x83, 1, 0, 0]));
    assert!(String::from_utf8_lossy(&names).contains(&format!("{TARGET},t,0x0001")));
}

#[test]
fn changed_luns_are_reported_once_by_any_unit_unless_they_were_listed() {
    let host = Host::new();
    host.session.luns_changed();
    good(&host.send(1, &STANDARD));
    assert_eq!(sense_of(&host.send(300, &READY)), (6, 0x3f0e));
    good(&host.send(1, &READY));

    host.session.luns_changed();
    good(&host.send(0, &LIST));
    good(&host.send(1, &READY));

    host.session.luns_changed();
    run(host.benches[0].unit.reset(None).wait());
    assert_eq!(sense_of(&host.send(1, &READY)), (6, 0x2903));
    assert_eq!(good(&host.send(1, &[0x03, 0, 0, 0, 18, 0]))[12..14], [0x3f, 0x0e]);
    good(&host.send(1, &READY));
}

#[test]
fn removing_a_lun_waits_for_its_write_and_leaves_the_others_alone() {
    let host = Host::new();
    host.benches[0].device.state().held.set(true);
    let mut write = host.begin(1, &WRITE);
    assert!(poll(&mut write, 10).is_none());
    host.luns.borrow_mut().remove(&1);
    let [drain] = <[Drain; 1]>::try_from(host.session.drop_stale_paths(|_| true)).ok().unwrap();
    let mut drained: LocalBoxFuture<'static, ()> = Box::pin(drain.wait());
    assert!(poll(&mut drained, 10).is_none());
    good(&host.send(300, &WRITE));
    assert_eq!(sense_of(&host.send(1, &WRITE)), (5, 0x2500));
    host.benches[0].device.state().held.set(false);
    assert_eq!(sense_of(&run(write).unwrap()), (5, 0x2500));
    run(drained);
}

#[test]
fn an_offline_lun_is_not_reported_as_lost() {
    let host = Host::new();
    let unit = host.luns.borrow_mut().insert(1, None).unwrap();
    assert_eq!(host.session.drop_stale_paths(|_| true).len(), 1);
    assert_eq!(sense_of(&host.send(1, &WRITE)), (2, 0x040c));
    assert_eq!(good(&host.send(1, &STANDARD))[0], 0x3f);
    assert_eq!(good(&host.send(1, &LIST)).len(), 24);
    host.luns.borrow_mut().insert(1, unit);
    assert_eq!(sense_of(&host.send(1, &READY)), (6, 0x2907));
    good(&host.send(1, &WRITE));
}

#[test]
fn a_reset_reaches_the_units_that_it_addresses_and_the_initiator_may_write() {
    let host = Host::new();
    let were_reset = || host.benches.each_ref().map(|bench| bench.send(&READY).status != Status::Good);
    assert!(run(host.session.manage(lun_field(300), Management::Reset).unwrap()));
    assert_eq!(were_reset(), [false, true]);
    assert!(host.session.manage(lun_field(2), Management::Reset).is_none());
    assert!(run(host.session.reset()));
    assert_eq!(were_reset(), [true, true]);
    host.benches[1].unit.set_write_access([(nexus(2).initiator.name, false)].into());
    assert!(run(host.session.reset()) && !host.session.may_write_all());
    assert_eq!(were_reset(), [true, false]);
}

#[test]
fn a_reservation_binds_one_lun_and_ends_with_the_session() {
    let host = Host::new();
    good(&host.send(1, &[0x16, 0, 0, 0, 0, 0]));
    let statuses = || host.benches.each_ref().map(|bench| bench.send_data(&WRITE, &[1; 512]).status);
    assert_eq!(statuses(), [Status::ReservationConflict, Status::Good]);
    run(host.session.close());
    assert_eq!(statuses(), [Status::Good; 2]);
    assert_eq!(sense_of(&host.send(1, &WRITE)), (2, 0x040c));
}

#[test]
fn a_reset_or_clear_by_another_host_revokes_the_permits_of_a_session_without_tasks() {
    use gemel_throttle::{Class, Decision, Throttles};

    for function in [Management::Reset, Management::ClearTaskSet] {
        let (bench, throttles) = (Bench::new(), Throttles::default());
        throttles.set(VolumeId(0), 2, 0);
        let luns = Luns::new(RefCell::new(BTreeMap::from([(0, Some(bench.unit.clone()))])));
        let session = Session::<MemoryDevice>::new(nexus(2), None, Box::new(luns), throttles.session());
        session.throttle().set_luns(&[(0, VolumeId(0))]);
        let request =
            || session.throttle().request(|| Some((0, Class::Data)), 512, std::task::Waker::noop()).unwrap();
        let (granted, waiting) = (request(), request());
        assert!(run(bench.unit.manage(bench.nexus, function)));
        let later = request();
        assert!(granted.is_revoked() && !later.is_revoked());
        // The transport may have delivered the granted command just before.
        let write = Command::new(&WRITE, 0);
        let refusal =
            || session.admit([0; 8], 1, TaskAttribute::Simple, &write).err().map(|response| response.status);
        assert_eq!(refusal(), Some(Status::Busy));
        drop(granted);
        assert_eq!(refusal(), None);
        assert_eq!(waiting.decision(), Some(Decision::Refused));
        assert_eq!(later.decision(), Some(Decision::Granted));
    }
}
