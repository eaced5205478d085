//! Parses and validates the setup form into the arguments of `gemel cluster init` or `gemel cluster join`.

use std::fmt::Display;
use std::path::PathBuf;
use std::str::FromStr;

use gemel_cli::cluster::args::{
    InitArguments, JoinArguments, LocalArguments, MemberAddress, MemberArgument, RoomArgument,
};
use gemel_cli::cluster::disks;
use gemel_cli::cluster::paths::MemberPaths;
use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::SeatKind;
use gemel_console::visitor::Fields;
use gemel_message::{Message, message};
use gemel_node::parity;
use gemel_peer::joining::token::JoinToken;

/// What the setup will do.
#[derive(Debug)]
pub enum Plan {
    /// A new cluster, with this machine as its first node.
    Make(Box<InitArguments>),
    /// Join an existing cluster.
    Join(Box<JoinArguments>, NodeName, SeatKind),
}

impl Plan {
    /// Parses the form.
    ///
    /// # Errors
    /// A message for the user that names the invalid field.
    pub fn of(form: &Fields, given: &LocalArguments) -> Result<Self, Message> {
        if form.get("kind") == "join" {
            let token: JoinToken = parsed(form, "token", &message!("setup-join-token"))?;
            let (name, kind, text) = (token.name.clone(), token.kind, token.to_string());
            let is_witness = kind == SeatKind::Witness;
            let local = if is_witness {
                LocalArguments { dir: given.dir.clone(), ..LocalArguments::default() }
            } else {
                node_on_this_machine(form, given)?
            };
            let join = JoinArguments { token: text, witness: is_witness, local };
            return Ok(Self::Join(Box::new(join), name, kind));
        }
        let is_single = form.get("kind") == "single";
        let seat = |which: &str, field: Message| -> Result<Option<MemberArgument>, Message> {
            if is_single {
                return Ok(None);
            }
            let name = form.get(&format!("{which}_name")).trim();
            let addresses = words(form.get(&format!("{which}_address"))).collect::<Vec<_>>().join(",");
            let seat = format!("{name}={addresses}").parse::<MemberArgument>();
            Ok(Some(seat.map_err(|error| invalid(&field, error))?))
        };
        let addresses = words(form.get("address")).filter(|_| !is_single);
        let address = addresses
            .map(|text| {
                text.parse::<MemberAddress>()
                    .map_err(|error| invalid(&message!("setup-node-addresses"), error))
            })
            .collect::<Result<Vec<_>, _>>()?;
        let rooms = [("name", "room"), ("peer_name", "peer_room"), ("witness_name", "witness_room")];
        let rooms = rooms.into_iter().filter(|(_, room)| !form.get(room).trim().is_empty());
        let room = rooms
            .map(|(name, room)| {
                let field = message!("setup-room");
                Ok(RoomArgument { member: parsed(form, name, &field)?, room: parsed(form, room, &field)? })
            })
            .collect::<Result<Vec<_>, Message>>()?;
        let init = InitArguments {
            cluster_name: parsed(form, "cluster", &message!("setup-cluster-name"))?,
            name: parsed(form, "name", &message!("setup-node-name"))?,
            address,
            peer: seat("peer", message!("setup-peer"))?,
            witness: seat("witness", message!("setup-witness"))?,
            room,
            single: is_single,
            compress: !form.get("compress").is_empty(),
            local: node_on_this_machine(form, given)?,
        };
        Ok(Self::Make(Box::new(init)))
    }

    /// This machine's name.
    pub fn name(&self) -> &NodeName {
        match self {
            Self::Make(init) => &init.name,
            Self::Join(_, name, _) => name,
        }
    }

    /// Whether this machine becomes a node or the witness.
    pub fn kind(&self) -> SeatKind {
        match self {
            Self::Make(_) => SeatKind::Node,
            Self::Join(_, _, kind) => *kind,
        }
    }

    /// The settings that apply only to this machine.
    pub fn local(&self) -> &LocalArguments {
        match self {
            Self::Make(init) => &init.local,
            Self::Join(join, ..) => &join.local,
        }
    }
}

fn node_on_this_machine(form: &Fields, given: &LocalArguments) -> Result<LocalArguments, Message> {
    let disk: Vec<PathBuf> =
        form.all("disk").chain(words(form.get("more_disks"))).map(PathBuf::from).collect();
    if disk.is_empty() {
        return Err(message!("setup-no-disks"));
    }
    disks::check(&disk).map_err(|error| invalid(&message!("setup-disks"), error))?;
    let console = given.console.or((!form.get("console").is_empty()).then_some(CONSOLE));
    let chosen = |name: &str| -> Vec<PathBuf> { form.all(name).flat_map(words).map(PathBuf::from).collect() };
    let (fast_disk, spare) = (chosen("fast_disk"), chosen("spare"));
    // A disk has one use.
    disks::check(&[&disk[..], &fast_disk, &spare].concat())
        .map_err(|error| invalid(&message!("setup-disks"), error))?;
    let parity = match form.get("parity") {
        "" => given.parity.unwrap_or_else(|| parity::default_for(&disk)),
        "1" => 1,
        _ => 2,
    };
    if let Some(refusal) = parity::double_refusal(disk.len(), fast_disk.len()).filter(|_| parity == 2) {
        return Err(invalid(&message!("setup-parity"), refusal));
    }
    let portal = |text: &str| {
        text.parse().or_else(|_| text.parse().map(|address| std::net::SocketAddr::new(address, ISCSI_PORT)))
    };
    let portal = words(form.get("portals")).map(portal).collect::<Result<Vec<_>, _>>();
    let portal =
        [portal.map_err(|error| invalid(&message!("setup-iscsi-network"), error))?, given.portal.clone()]
            .concat();
    let beside = |paths: MemberPaths| paths.configuration.with_file_name("pool.key");
    let key_file = match form.get("encrypt") {
        "" => given.key_file.clone(),
        _ => Some(
            MemberPaths::new(SeatKind::Node, given)
                .map(beside)
                .map_err(|error| invalid(&message!("setup-encryption"), error))?,
        ),
    };
    Ok(LocalArguments {
        disk,
        fast_disk,
        parity: Some(parity),
        spare,
        portal,
        key_file,
        console,
        ..given.clone()
    })
}

fn parsed<T: FromStr<Err: Display>>(form: &Fields, name: &str, field: &Message) -> Result<T, Message> {
    form.get(name).trim().parse().map_err(|error| invalid(field, error))
}

fn invalid(field: &Message, error: impl Display) -> Message {
    message!("setup-invalid-field", field, error = Message::plain(error))
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character: char| character.is_whitespace() || character == ',')
        .filter(|word| !word.is_empty())
}

const ISCSI_PORT: u16 = 3260;
/// The console's address when it listens on all interfaces. Users still have to sign in.
const CONSOLE: std::net::SocketAddr =
    std::net::SocketAddr::V4(std::net::SocketAddrV4::new(std::net::Ipv4Addr::UNSPECIFIED, 3262));

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(text: &str) -> Result<Plan, Message> {
        Plan::of(&Fields::parse(text.as_bytes()), &LocalArguments::default())
    }

    #[test]
    fn a_form_means_what_the_command_means() {
        let place = tempfile::tempdir().unwrap();
        let disk = place.path().join("disk");
        std::fs::write(&disk, "").unwrap();
        let disks = format!("disk={}&console=on", disk.display());
        let pair = "kind=pair&cluster=main&name=a&address=192.0.2.1%20198.51.100.1&peer_name=b&peer_address=192.0.2.2%2C\
                    198.51.100.2&witness_name=w&witness_address=192.0.2.3&room=&peer_room=Building%20B%2C%20basement";
        let Ok(Plan::Make(init)) = plan(&format!("{pair}&{disks}")) else { panic!("it is a plan") };
        assert_eq!((init.address.len(), init.peer.unwrap().addresses.len(), init.single), (2, 2, false));
        assert_eq!(init.witness.unwrap().name.as_str(), "w");
        assert_eq!(init.room, ["b=Building B, basement".parse().unwrap()]);
        assert_eq!((init.local.disk, init.local.console), (vec![disk.clone()], Some(CONSOLE)));

        let single = plan(&format!("kind=single&cluster=main&name=a&more_disks={}", disk.display())).unwrap();
        assert_eq!((single.name().as_str(), single.kind()), ("a", SeatKind::Node));
        assert_eq!(single.local().console, None);
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (text, what) in [
            ("kind=single&cluster=main&name=a", "Disks: select"),
            ("kind=single&cluster=main&name=a&disk=/none", "Disks: cannot find the disk /none"),
            ("kind=single&cluster=Main&name=a&disk=/none", "Cluster name"),
            ("kind=pair&cluster=main&name=a&address=host", "Node addresses: \"host\" is not an IP address"),
            ("kind=pair&cluster=main&name=a&address=192.0.2.1&peer_name=b", "Second node"),
            ("kind=join&token=gemel", "Join token"),
            ("", "Cluster name"),
        ] {
            let reason = plan(text).unwrap_err();
            assert!(reason.starts_with(what), "{text}: {reason}");
        }
    }
}
