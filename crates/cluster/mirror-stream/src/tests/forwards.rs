//! Forwarded commands and their responses over a real connection.

use super::*;
use crate::{ForwardHandler, ForwardIncoming};
use gemel_scsi::forward::forwarder::ForwardLink;
use gemel_scsi::forward::message::{ForwardedNexus, FromServing, ToServing};

/// Records the responses, and answers each message with `Stopped` for its term.
#[derive(Default)]
struct Front {
    link: RefCell<Option<Rc<dyn ForwardLink>>>,
    answers: RefCell<Vec<FromServing>>,
}

struct Serving(Rc<dyn Fn(FromServing)>);

impl ForwardHandler for Front {
    fn connected(&self, link: Rc<dyn ForwardLink>, version: u32) {
        assert_eq!(version, gemel_scsi::forward::message::FENCING_VERSION);
        self.link.replace(Some(link));
    }

    fn disconnected(&self) {
        self.link.take();
    }

    fn received(&self, answer: FromServing) {
        self.answers.borrow_mut().push(answer);
    }

    fn accept(&self, answer: Rc<dyn Fn(FromServing)>, version: u32) -> Rc<dyn ForwardIncoming> {
        assert_eq!(version, gemel_scsi::forward::message::FENCING_VERSION);
        Rc::new(Serving(answer))
    }
}

impl ForwardIncoming for Serving {
    fn receive(&self, message: ToServing) -> Result<(), String> {
        let ToServing::Detach(ForwardedNexus { volume, term, .. }) = message else { unreachable!() };
        (self.0)(FromServing::Stopped { volume, term });
        Ok(())
    }
}

#[test]
fn forwarded_messages_are_answered_in_order_and_an_invalid_one_ends_the_connection() {
    let room = Room::new();
    run(async {
        let ((a, a_address), (b, b_address), front) = (listen(1), listen(2), Rc::new(Front::default()));
        let start = |setup, front| {
            MirrorConnections::start(setup, Rc::new(Recorder::default()), Some(front)).unwrap()
        };
        let a = start(room.setup("a", a, &[b_address]), front.clone());
        let _b = start(room.setup("b", b, &[a_address]), Rc::new(Front::default()));
        until("there is a connection", || front.link.borrow().is_some()).await;
        let link = front.link.borrow().clone().unwrap();
        for term in 0..10_000 {
            link.send(ToServing::Detach(ForwardedNexus { volume: VOLUME, term, nexus: 1 }).encode());
        }
        link.send(vec![Bytes::from(vec![0; 1 << 20])]);
        until("it is refused", || a.forward_status().to_peer.reason.contains("cannot decode")).await;
        assert!(
            front
                .answers
                .take()
                .into_iter()
                .eq((0..10_000).map(|term| FromServing::Stopped { volume: VOLUME, term }))
        );
    });
}
