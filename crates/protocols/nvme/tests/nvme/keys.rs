//! A host whose keys change.

use super::*;
use gemel_base::dhchap_key::DhchapKey;
use gemel_nvme::authentication::Keys;

fn keys(byte: u8) -> Keys {
    let key = |byte| DhchapKey { hash: 1, bytes: vec![byte; 32] };
    Keys { host: key(byte), controller: Some(key(!byte)) }
}

/// Proves a key, challenges the controller, and returns the type of its answer.
fn prove(wire: &mut Wire, byte: u8) -> Option<u8> {
    wire.good(Request::begin_authentication());
    let challenge = wire.data(Request::authentication_receive());
    let answer = ASSOCIATION.answer(&challenge, &keys(byte).host).unwrap();
    let mut mutual = answer.data.to_vec();
    mutual[8] = 1;
    wire.good(answer.sending(mutual.into()));
    Some(wire.send(Request::authentication_receive())?.data[0][1])
}

/// Accepts the controller's answer, or rejects it.
fn conclude(wire: &mut Wire, is_accepted: bool) {
    let (request, kind) = (Request::begin_authentication(), if is_accepted { [1, 4] } else { [0, 0xf0] });
    let message = [&kind, &request.data[2..]].concat();
    wire.good(request.sending(message.into()));
}

#[test]
fn a_host_takes_its_two_new_keys_one_after_the_other_on_one_connection() {
    let bench = Bench::new();
    bench.node.keys.replace(Some(keys(2)));
    bench.node.former_keys.replace(vec![keys(1)]);
    let mut admin = bench.wire();
    admin.good(ASSOCIATION.connect_admin(0));
    for (byte, is_accepted, in_use) in [(1, true, 1), (2, false, 1), (2, true, 2)] {
        assert_eq!(prove(&mut admin, byte), Some(3));
        conclude(&mut admin, is_accepted);
        admin.good(Request::enable(true));
        let used = admin.link.queue.used_keys().unwrap();
        assert_eq!((used.host.bytes[0], !used.controller.unwrap().bytes[0]), (in_use, in_use));
    }
}

#[test]
fn a_node_that_may_have_missed_a_new_key_closes_instead_of_rejecting_it() {
    let bench = Bench::new();
    bench.node.keys.replace(Some(keys(1)));
    for (may_be_outdated, answer) in [(false, Some(0xf1)), (true, None)] {
        bench.node.may_be_outdated.set(may_be_outdated);
        let mut admin = bench.wire();
        admin.good(ASSOCIATION.connect_admin(0));
        assert_eq!((prove(&mut admin, 2), admin.has_ended.get()), (answer, true));
    }
}
