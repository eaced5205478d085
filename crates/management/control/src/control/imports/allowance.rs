//! How much an import may write before something else has to give way. Its size is not known in advance, so it asks as it goes.

use std::ops::RangeInclusive;

use futures::future::BoxFuture;

use gemel_base::units::VolumeId;
use gemel_message::Message;
use gemel_model::facts::Facts;
use gemel_model::impact::{Change, Purpose, Verdict};

#[derive(Clone)]
pub enum Allowance {
    /// The caller accepts losses.
    Unlimited,
    /// It depends on the facts of both nodes, which this collects.
    ByFacts(std::sync::Arc<dyn Fn() -> BoxFuture<'static, Facts> + Send + Sync>),
}

impl Allowance {
    /// How much of `wanted` may be written to a volume now. The error names the losses of the smallest amount.
    pub(super) async fn of(&self, volume: VolumeId, wanted: RangeInclusive<u64>) -> Result<u64, Message> {
        let Self::ByFacts(collect) = self else { return Ok(*wanted.end()) };
        let (facts, mut bytes) = (collect().await, *wanted.end());
        loop {
            let mut losses = facts.impact(&Change::Grow(vec![(volume, bytes)])).unwrap_or_default();
            losses.retain(|consequence| Purpose::RESTORES.verdict(consequence) == Verdict::Stops);
            if losses.is_empty() {
                return Ok(bytes);
            }
            if bytes == *wanted.start() {
                return Err(gemel_plan::named_losses(losses.iter().map(|loss| loss.message(None))));
            }
            bytes = (bytes / 4).max(*wanted.start());
        }
    }
}
