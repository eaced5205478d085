//! A batch from being built until it is written. The log has a few, and uses them again.
//!
//! Batches settle in order, so a host's batch waits for every earlier one. A batch of moves is therefore *staged* while hosts
//! write: its payload is written first, to rows that no header names yet. Only then does it get a number, and its header and the
//! header's parity are written. Later batches wait for no more than those. A crash in between leaves nothing that replay can find.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::FutureExt;
use gemel_array::ArrayError;
use gemel_array::mutant::{self, Mutant};
use gemel_array::operations::Operations;
use gemel_array::stripe::Part;
use gemel_base::runtime::{Instant, LocalBoxFuture, compute};
use gemel_format::mac::Authenticator;
use gemel_format::new_stripe::NewStripe;

use super::chain::Built;
use crate::base::env::Env;

pub(super) struct Batch {
    /// `None` while it is spare.
    pub(super) built: Option<Built>,
    stripe: StripeState,
    writes: Operations,
}

enum StripeState {
    Here(Box<NewStripe>),
    /// An I/O thread computes it.
    Preparing(LocalBoxFuture<'static, Box<NewStripe>>),
    /// Only within [`Batch::start`].
    Taken,
}

impl Batch {
    pub(super) fn new(env: &Env) -> Self {
        Self { built: None, stripe: StripeState::Here(Box::default()), writes: Operations::new(&env.array) }
    }

    /// Its memory. It must be spare, or have been written.
    pub(super) fn stripe(&mut self) -> &mut NewStripe {
        let StripeState::Here(stripe) = &mut self.stripe else { unreachable!("the batch is being prepared") };
        stripe
    }

    /// Starts to write what has been built in its memory. [`Self::poll`] must follow.
    pub(super) fn start(
        &mut self,
        built: Built,
        authenticator: &Arc<Authenticator>,
        env: &Env,
        now: Instant,
    ) {
        self.built = Some(built);
        let bytes = if built.part == Part::Head { 0 } else { self.stripe().stripe.bytes() };
        if bytes < MIN_OFFLOAD_BYTES || !env.runtime.offloads(bytes) {
            self.stripe().compute(built.part, authenticator, env.array.buffers());
            return self.write(env, now);
        }
        let StripeState::Here(mut stripe) = std::mem::replace(&mut self.stripe, StripeState::Taken) else {
            unreachable!("the batch is being prepared")
        };
        let (authenticator, buffers) = (authenticator.clone(), env.array.buffers().clone());
        let computing = compute(&*env.runtime, bytes, move || {
            stripe.compute(built.part, &authenticator, &buffers);
            stripe
        });
        self.stripe = StripeState::Preparing(Box::pin(computing));
    }

    /// Ready when it is written. After an error, the array is offline.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        env: &Env,
        now: Instant,
    ) -> Poll<Result<(), ArrayError>> {
        if let StripeState::Preparing(preparing) = &mut self.stripe {
            self.stripe = StripeState::Here(ready!(preparing.poll_unpin(context)));
            self.write(env, now);
        }
        self.writes.poll(context, now)
    }

    fn write(&mut self, env: &Env, now: Instant) {
        let (Some(built), StripeState::Here(new)) = (&self.built, &self.stripe) else {
            unreachable!("the batch is ready")
        };
        self.writes.write(built.place, (&new.stripe, built.part), built.is_linked, now);
        if built.part == Part::Body && mutant::is(Mutant::ChainedBeforeStaged) {
            let writes = std::mem::replace(&mut self.writes, Operations::new(&env.array));
            env.runtime.spawn(Box::pin(writes.complete().map(drop)));
        }
    }
}

/// Hashing less takes a few microseconds, which is less than a hand-over to an I/O thread adds to a write.
const MIN_OFFLOAD_BYTES: usize = 48 << 10;
