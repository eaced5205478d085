//! Failures, as `gemel status --if` names them, and the facts after them.

use gemel_cluster::name::{NodeName, RemoteName};
use gemel_message::{Message, message};

use crate::facts::Facts;

/// The loss of one part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    Node(NodeName),
    /// A node that is shut down in order.
    Shutdown(NodeName),
    Witness,
    /// The link between the nodes.
    Link,
    /// A node's disk, by its ID.
    Disk(NodeName, String),
    /// Another cluster.
    Remote(RemoteName),
}

impl Facts {
    /// The failures that a text such as `room:east` stands for.
    ///
    /// # Errors
    /// If the site has no such part.
    pub fn failures(&self, text: &str) -> Result<Vec<Failure>, Message> {
        let (kind, name) = text.split_once(':').unwrap_or((text, ""));
        let (state, name) = (&self.state, name.trim());
        let is = |other: &str| other.to_lowercase() == name.to_lowercase();
        let nodes = || state.nodes().map(|(node, _)| node);
        let found: Vec<_> = match kind.trim().to_ascii_lowercase().as_str() {
            "node" => nodes().filter(|node| is(node.as_str())).cloned().map(Failure::Node).collect(),
            "witness" => state.witness().map(|_| Failure::Witness).into_iter().collect(),
            "link" => nodes().nth(1).map(|_| Failure::Link).into_iter().collect(),
            "remote" => state
                .remotes()
                .filter(|(remote, _)| is(remote.as_str()))
                .map(|(remote, _)| Failure::Remote(remote.clone()))
                .collect(),
            "room" => {
                let is_inside =
                    |member: &&NodeName| state.room(member).is_some_and(|room| is(&room.to_string()));
                let witness = self.witness.iter().filter(is_inside).map(|_| Failure::Witness);
                nodes().filter(is_inside).cloned().map(Failure::Node).chain(witness).collect()
            }
            "disk" => return self.disk(name).map(|disk| vec![disk]),
            _ => return Err(message!("failure-invalid", text)),
        };
        if found.is_empty() { Err(message!("failure-not-found", text)) } else { Ok(found) }
    }

    /// A disk by its ID, path or slot, which may follow `NODE:`.
    fn disk(&self, text: &str) -> Result<Failure, Message> {
        let on_node = |node: &NodeName| {
            let name =
                text.strip_prefix(node.as_str()).and_then(|rest| rest.strip_prefix(':')).unwrap_or(text);
            let disk = self
                .pool(node)?
                .disks
                .iter()
                .find(|disk| !name.is_empty() && disk.names.iter().any(|alias| alias == name))?;
            Some(Failure::Disk(node.clone(), disk.names[0].clone()))
        };
        let mut found = self.nodes.keys().filter_map(on_node);
        match (found.next(), found.next()) {
            (Some(disk), None) => Ok(disk),
            (Some(_), Some(_)) => Err(message!("failure-disk-on-both-nodes", disk = text)),
            (None, _) => Err(message!("failure-not-found", text = format!("disk:{text}"))),
        }
    }

    pub(crate) fn fail(&mut self, failure: &Failure) {
        match failure {
            Failure::Node(node) => drop(self.nodes.remove(node)),
            Failure::Shutdown(node) => {
                self.has_handed_over = self.nodes.remove(node).is_some() && self.is_linked
            }
            Failure::Witness => self.witness = None,
            Failure::Link => self.is_linked = false,
            Failure::Remote(remote) => drop(self.lost_remotes.insert(remote.clone())),
            Failure::Disk(node, id) => {
                let Some(pool) = self.pool_mut(node) else { return };
                let Some(disk) = pool.disks.iter_mut().find(|disk| disk.names[0] == *id) else { return };
                disk.is_whole = false;
                pool.is_offline |= disk.is_needed;
                pool.is_offline |= pool.redundancy() < 0;
            }
        }
    }
}
