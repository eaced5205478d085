//! Lists the disks that another array offers to this node, through each of its portals.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt;
use tokio::time::{Instant, timeout_at};

use crate::address::{self, ArrayAddress, Portal};
use crate::lun::Lun;
use crate::session::Session;
use crate::{DESCRIBE_TIMEOUT, Initiator, timed_out};
use gemel_message::{Message, message};

/// What an array offers.
#[derive(Debug, Default)]
pub struct Listing {
    pub disks: Vec<ListedDisk>,
    /// The portals, targets and LUNs that cannot be used.
    pub failures: Vec<Message>,
}

/// A disk of a [`Listing`].
#[derive(Debug)]
pub struct ListedDisk {
    /// Its address, with every portal that works.
    pub url: String,
    pub identifier: String,
    pub size_bytes: u64,
}

/// A target's name and one of its portals.
type TargetPath = (String, Portal);

pub(crate) async fn list(initiator: &Initiator, array: &ArrayAddress) -> Listing {
    let (deadline, mut listing) = (Instant::now() + DESCRIBE_TIMEOUT, Listing::default());
    let mut fail =
        |place: String, error: Message| listing.failures.push(message!("source-failed-at", place, error));
    let mut paths = BTreeSet::new();
    for portal in &array.portals {
        match until(deadline, target_paths(initiator, array, portal)).await {
            Ok(found) => paths.extend(found),
            Err(error) => fail(address::show(portal), error),
        }
    }
    // Arrays also name ports in networks that this node cannot reach. Each must cost only one timeout.
    let portals = BTreeSet::from_iter(paths.iter().map(|(_, portal)| portal.clone()));
    let probe = async |portal: Portal| {
        (until(deadline, crate::session::connect(portal.clone())).await.map(drop), portal)
    };
    for (reached, portal) in
        futures::stream::iter(portals).map(probe).buffered(MAX_SESSIONS).collect::<Vec<_>>().await
    {
        if let Err(error) = reached {
            paths.retain(|(_, known)| *known != portal);
            fail(address::show(&portal), error);
        }
    }
    let ask = async |(target, portal): TargetPath| {
        let luns = async { Lun::list(Session::open(initiator, Some(&target), portal.clone()).await?).await };
        (until(deadline, luns).await, target, address::show(&portal))
    };
    let mut answers = std::pin::pin!(futures::stream::iter(paths).map(ask).buffered(MAX_SESSIONS));
    let (mut disks, mut room) = (BTreeMap::<_, Vec<String>>::new(), MAX_ENTRIES);
    while let Some((luns, target, portal)) = answers.next().await {
        let luns = luns.and_then(|luns| if luns.len() > room { Err(too_many()) } else { Ok(luns) });
        for (lun, found) in
            luns.map_err(|error| fail(format!("{portal}/{target}"), error)).unwrap_or_default()
        {
            room -= 1;
            match found
                .map(|found| (target.clone(), lun, found.identity.identifier, found.identity.size_bytes))
            {
                Ok(disk) => disks.entry(disk).or_default().push(portal.clone()),
                Err(error) => fail(format!("{portal}/{target}/{lun}"), error),
            }
        }
    }
    listing.disks.extend(disks.into_iter().map(|((target, lun, identifier, size_bytes), portals)| {
        ListedDisk { url: format!("iscsi://{}/{target}/{lun}", portals.join(",")), identifier, size_bytes }
    }));
    listing
}

/// The targets that `portal` knows, each at that portal and at those that the array names.
async fn target_paths(
    initiator: &Initiator,
    array: &ArrayAddress,
    portal: &Portal,
) -> Result<Vec<TargetPath>, Message> {
    if let Some(target) = &array.target {
        return Ok(vec![(target.clone(), portal.clone())]);
    }
    let mut paths = Vec::<TargetPath>::new();
    for (key, value) in Session::open(initiator, None, portal.clone()).await?.targets().await? {
        let path = match key.as_str() {
            _ if value.len() > 300 || value.contains(char::is_control) => {
                return Err(crate::session::invalid());
            }
            _ if paths.len() == MAX_ENTRIES => return Err(too_many()),
            "TargetName" => Some((value, portal.clone())),
            "TargetAddress" => paths
                .last()
                .map(|(target, _)| target.clone())
                .zip(value.split(',').next().and_then(address::portal)),
            _ => None,
        };
        paths.extend(path);
    }
    Ok(paths)
}

async fn until<T>(deadline: Instant, work: impl Future<Output = Result<T, Message>>) -> Result<T, Message> {
    timeout_at(deadline, work).await.unwrap_or_else(|_| Err(timed_out()))
}

fn too_many() -> Message {
    message!("source-list-too-long")
}

const MAX_SESSIONS: usize = 16;
const MAX_ENTRIES: usize = 4096;
