//! Serves the released requests on the data plane's thread. Five of them have no counterpart, because the product's data plane
//! follows the control state instead. The others are passed on.
//!
//! Invariant: changes are applied one at a time, in request order, whichever side applies them.

use std::ops::Range;
use std::rc::Rc;

use futures::future::LocalBoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;

use super::requests::{EngineError, Reply, Request, to_product};
use crate::base::units::{Version, VolumeId};
use crate::convert::convert;
use gemel_data_plane::data::Parts;
use gemel_data_plane::data::pool::Pool;
use gemel_data_plane::data::volumes::Volumes;
use gemel_node::engine::{QUEUE, Request as Product};

pub(super) fn start<P: Pool>(
    parts: Parts<P>,
    mut requests: mpsc::Receiver<Request>,
    product: mpsc::Sender<Product>,
) {
    let (changes, queue) = mpsc::channel(QUEUE);
    let volumes = parts.volumes.clone();
    spawn_local(apply_changes(parts, queue, product.clone()));
    spawn_local(async move {
        while let Some(mut request) = requests.recv().await {
            let is_last = matches!(request, Request::Stop(_));
            match (intercept_reply(&mut request), request) {
                (_, Request::Digest(id, at, blocks, reply)) => {
                    let volumes = volumes.clone();
                    spawn_local(async move { drop(reply.send(digest(&volumes, id, at, blocks).await)) });
                }
                (answered, request) => match to_product(request) {
                    Ok(request) if answered.is_none() && !is_last => drop(product.send(request).await),
                    change => drop(changes.send((change, answered)).await),
                },
            }
            if is_last {
                break;
            }
        }
    });
}

/// A request that waits for the earlier changes: the product's, or else one of the library's own.
type Change = (Result<Product, Request>, Option<Answered>);

/// Ends when a change has been answered.
type Answered = LocalBoxFuture<'static, ()>;

async fn apply_changes<P: Pool>(
    parts: Parts<P>,
    mut queue: mpsc::Receiver<Change>,
    product: mpsc::Sender<Product>,
) {
    let Parts { volumes, access, server } = parts;
    while let Some((change, answered)) = queue.recv().await {
        let (reply, result) = match change {
            Ok(request) => {
                drop(product.send(request).await);
                if let Some(answered) = answered {
                    answered.await;
                }
                continue;
            }
            Err(Request::SetLimits(id, limits, space, reply)) => {
                (reply, convert(volumes.limit(id, limits, space)))
            }
            Err(Request::SetTierPolicy(id, policy, reply)) => {
                volumes.pool().set_tier_policy(id, policy);
                (reply, Ok(()))
            }
            Err(Request::RenameVolume(id, name, reply)) => {
                volumes.rename(id, name);
                (reply, Ok(()))
            }
            Err(Request::SetAccess(rules, reply)) => {
                let narrowed = access.replace(rules);
                volumes.apply_write_access();
                server.revoke(narrowed).await;
                (reply, Ok(()))
            }
            Err(_) => unreachable!("the product has all other changes"),
        };
        drop(reply.send(result));
    }
}

/// For a change that the product applies: makes its answer pass through the returned future.
fn intercept_reply(request: &mut Request) -> Option<Answered> {
    fn intercept<T: 'static>(reply: &mut Reply<T>) -> Answered {
        let (own, answer) = oneshot::channel();
        let reply = std::mem::replace(reply, own);
        Box::pin(async { drop(answer.await.map(|answer| reply.send(answer))) })
    }
    match request {
        Request::OpenVolume(_, reply)
        | Request::PrepareGrowth(_, _, reply)
        | Request::ResizeVolume(_, _, reply)
        | Request::DeleteVolume(_, reply)
        | Request::ForcePrimary(_, reply)
        | Request::ChangeDisks(_, reply) => Some(intercept(reply)),
        Request::ExpandPool(_, reply) => Some(intercept(reply)),
        _ => None,
    }
}

async fn digest<P: Pool>(
    volumes: &Rc<Volumes<P>>,
    id: VolumeId,
    at: Option<Version>,
    blocks: Range<u64>,
) -> Result<u64, EngineError> {
    let served = volumes.get(id).ok_or(EngineError::NoSuchVolume(id))?;
    let volume = served.unit.device().ok_or_else(|| EngineError::NotServedHere(served.name()))?;
    Ok(volume.digest(at, blocks).await?)
}
