//! Handles the requests of [`gemel_node::internal_requests`]. None waits for the queue of changes, because writes that
//! wait for space depend on them.

use super::pool::Pool;
use super::{DataThread, answer};
use gemel_node::internal_requests::InternalRequest;

impl<P: Pool> DataThread<P> {
    pub(super) fn handle_internal(&self, request: InternalRequest) {
        match request {
            InternalRequest::Follow(state, labelled, reply) => {
                let follower = self.follower.clone();
                follower.follow(&state);
                self.spawn_request(reply, async move { follower.store_labels(&labelled).await });
            }
            InternalRequest::Outlook(reply) => answer(reply, Ok(self.pool.outlook())),
            InternalRequest::Recount(reply) => {
                let pool = self.pool.clone();
                self.spawn_request(reply, async move { Ok(pool.recount().await?) });
            }
            InternalRequest::PollStarved(id, reply) => {
                answer(reply, self.device(id).map(|volume| volume.poll_starved()))
            }
        }
    }
}
