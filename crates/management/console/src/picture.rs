//! The topology diagram: two nodes with their disks, the witness, and the links between them. A failed component has a
//! dashed outline and one in an unknown state a dotted outline, so the diagram does not rely on colour.

use std::fmt::Write;

use super::words::Language;
use gemel_control::control::attention::Kind;
use gemel_rpc::in_room;
use gemel_rpc::management::{DiskState, Node, NodeState, PoolState, Status, VolumeState};

/// Width of the diagram, in SVG units.
const WIDTH: u32 = 640;
/// Width of a node.
const NODE: u32 = 220;
/// Distance of the nodes from the top.
const TOP: u32 = 100;
/// Side length of a disk, and the pitch between disks.
const DISK: [u32; 2] = [16, 22];
/// Disks per row of a node.
const DISKS_PER_ROW: usize = 9;
/// Characters of a room's name that fit beside the witness and under a node.
const ROOM_CHARACTERS: usize = 32;

/// The diagram as SVG.
pub(crate) fn draw(status: &Status, language: Language) -> String {
    let mut shapes = String::new();
    let mut described = Vec::new();
    let nodes: Vec<_> = status.nodes.iter().take(2).collect();
    let rows =
        status.pools.iter().map(|pool| pool.disks.len().div_ceil(DISKS_PER_ROW)).max().unwrap_or(1).max(1);
    let height = 70 + DISK[1] * rows as u32;
    // Writing to a string does not fail.
    if let Some(witness) = &status.witness {
        let is_up = is_witness_up(&nodes);
        for (index, node) in nodes.iter().enumerate() {
            let class = outline(node.reaches_witness);
            let x = center(index, nodes.len());
            let _ = write!(
                shapes,
                "<line class=\"{class}\" x1=\"{}\" y1=\"50\" x2=\"{x}\" y2=\"{TOP}\"/>",
                WIDTH / 2
            );
        }
        let class = outline(is_up);
        shapes += &link("witness", language);
        let _ = write!(
            shapes,
            "<rect class=\"box {class}\" x=\"{}\" y=\"10\" width=\"120\" height=\"40\" rx=\"8\"/>\
             <text x=\"{}\" y=\"35\" text-anchor=\"middle\">{} {}</text></a>",
            WIDTH / 2 - 60,
            WIDTH / 2,
            language.label("console-witness"),
            mark(is_up)
        );
        shapes += &room([WIDTH / 2 + 70, 35], "start", &witness.room);
        described.push(format!(
            "{}{} {}",
            language.label("console-witness"),
            in_room(&escape(&witness.room)),
            screen_reader_state(is_up, language)
        ));
    }
    if nodes.len() == 2 {
        let is_mirrored = status.volumes.iter().all(|volume| volume.state() == VolumeState::InSync);
        let has_bad_link = status.attention.iter().any(|item| {
            matches!(Kind::named(&item.kind), Some(Kind::LinkLost | Kind::LinkDegraded))
                && nodes.iter().any(|node| node.name == item.about)
        });
        let class = match (nodes.iter().all(|node| is_reached(node)), is_mirrored && !has_bad_link) {
            (true, true) => "ok",
            (true, false) => "reduced",
            (false, _) => "gone",
        };
        let y = TOP + height / 2;
        let (from, to) = (center(0, 2) + NODE / 2, center(1, 2) - NODE / 2);
        shapes += &link("link", language);
        let _ = write!(shapes, "<line class=\"{class}\" x1=\"{from}\" y1=\"{y}\" x2=\"{to}\" y2=\"{y}\"/>");
        // A line is too thin to click.
        let _ =
            write!(shapes, "<path d=\"M{from} {y}H{to}\" stroke=\"transparent\" stroke-width=\"24\"/></a>");
    }
    for (index, node) in nodes.iter().enumerate() {
        let pool = status.pools.iter().find(|pool| pool.node == node.name);
        let is_up = is_node_up(node);
        let class = match (is_up, pool.map(|pool| pool.state())) {
            (Some(true), Some(PoolState::Offline)) => "gone",
            (Some(true), Some(PoolState::Ok)) => "ok",
            (Some(true), _) => "reduced",
            (unseen, _) => outline(unseen),
        };
        let left = center(index, nodes.len()) - NODE / 2;
        let served = status.volumes.iter().filter(|volume| volume.primary == node.name).count();
        let name = escape(&node.name);
        shapes += &link(&format!("node:{}", node.name), language);
        let _ = write!(
            shapes,
            "<rect class=\"box {class}\" x=\"{left}\" y=\"{TOP}\" width=\"{NODE}\" height=\"{height}\" rx=\"10\"/>\
             <text x=\"{}\" y=\"{}\">{} {name} {}</text><text x=\"{}\" y=\"{}\">{}: {served}</text></a>",
            left + 12,
            TOP + 24,
            language.label("console-node"),
            mark(is_up),
            left + 12,
            TOP + 44,
            language.label("console-volumes"),
        );
        if is_up.is_none() {
            let _ = write!(
                shapes,
                "<text x=\"{}\" y=\"{}\">{}</text>",
                left + 12,
                TOP + 64,
                language.label("console-state-unknown")
            );
        }
        for (place, disk) in pool.iter().flat_map(|pool| &pool.disks).enumerate() {
            let class = match disk.state() {
                DiskState::Ok => "ok",
                DiskState::Spare | DiskState::Rebuilding | DiskState::Failing => "reduced",
                _ => "gone",
            };
            let x = left + 12 + DISK[1] * (place % DISKS_PER_ROW) as u32;
            let y = TOP + 56 + DISK[1] * (place / DISKS_PER_ROW) as u32;
            let title = escape(&format!("{} {}", disk.path, language.state_of::<DiskState>(disk.state)));
            // A spare's failure changes nothing.
            let (open, close) = match disk.slot {
                Some(slot) => (link(&format!("disk:{}:{slot}", node.name), language), "</a>"),
                None => (String::new(), ""),
            };
            let _ = write!(
                shapes,
                "{open}<rect class=\"box disk {class}\" x=\"{x}\" y=\"{y}\" width=\"{0}\" height=\"{0}\" rx=\"3\">\
                 <title>{title}</title></rect>{close}",
                DISK[0]
            );
        }
        shapes += &room([center(index, nodes.len()), TOP + height + 18], "middle", &node.room);
        described.push(format!(
            "{} {name}{} {}",
            language.label("console-node"),
            in_room(&escape(&node.room)),
            screen_reader_state(is_up, language)
        ));
    }
    format!(
        "<svg class=\"picture\" role=\"group\" aria-label=\"{}\" viewBox=\"0 0 {WIDTH} {}\">{shapes}</svg>",
        described.join(", "),
        TOP + height + 26
    )
}

/// Opens a link to what the failure of a part would do.
fn link(part: &str, language: Language) -> String {
    let title = escape(&language.translate(&gemel_message::message!("console-if-failed", parts = part)));
    let part = String::from_iter(form_urlencoded::byte_serialize(part.as_bytes()));
    format!("<a href=\"/if?part={part}\" aria-label=\"{title}\">")
}

/// Escapes text for HTML content or for an attribute value.
fn escape(text: &str) -> String {
    maud::html! { (text) }.into_string()
}

/// A room's name at this position. A long name is truncated, with the full name as a tooltip.
fn room([x, y]: [u32; 2], anchor: &str, name: &str) -> String {
    let shown: String = match name.char_indices().nth(ROOM_CHARACTERS) {
        Some(_) => name.chars().take(ROOM_CHARACTERS - 1).chain(['…']).collect(),
        None => name.to_owned(),
    };
    if name.is_empty() {
        return shown;
    }
    let (shown, name) = (escape(&shown), escape(name));
    format!("<text x=\"{x}\" y=\"{y}\" text-anchor=\"{anchor}\">{shown}<title>{name}</title></text>")
}

/// The x coordinate of a node's centre.
fn center(index: usize, count: usize) -> u32 {
    match (count, index) {
        (2, 0) => 130,
        (2, _) => WIDTH - 130,
        _ => WIDTH / 2,
    }
}

/// Whether the node is this node or is reachable from it.
fn is_reached(node: &Node) -> bool {
    node.state() != NodeState::Down
}

/// Whether a node is up. For an unreachable node only the witness can tell; otherwise the state is unknown.
fn is_node_up(node: &Node) -> Option<bool> {
    (is_reached(node) || node.reaches_witness == Some(true)).then_some(true)
}

/// Whether the witness is up: yes if any node reaches it, no only if all nodes report that they do not.
fn is_witness_up(nodes: &[&Node]) -> Option<bool> {
    let is_said = |reaches: Option<bool>| nodes.iter().any(|node| node.reaches_witness == reaches);
    if is_said(Some(true)) { Some(true) } else { (!is_said(None)).then_some(false) }
}

/// The CSS class for up, down or unknown.
fn outline(is_up: Option<bool>) -> &'static str {
    match is_up {
        Some(true) => "ok",
        Some(false) => "gone",
        None => "unknown",
    }
}

/// A symbol for the state, independent of colour.
fn mark(is_up: Option<bool>) -> &'static str {
    match is_up {
        Some(true) => "✓",
        Some(false) => "✕",
        None => "?",
    }
}

fn screen_reader_state(is_up: Option<bool>, language: Language) -> &'static str {
    if is_up.is_none() { language.label("console-state-unknown") } else { mark(is_up) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_rpc::management::Witness;

    fn drawn(state: NodeState, reaches_witness: [Option<bool>; 2]) -> String {
        let [own, other] = reaches_witness;
        let node = |name: &str, state: NodeState, reaches_witness| Node {
            name: name.into(),
            state: state.into(),
            reaches_witness,
            ..Node::default()
        };
        let nodes = vec![node("a", NodeState::Up, own), node("b", state, other)];
        draw(&Status { nodes, witness: Some(Witness::default()), ..Status::default() }, Language::English)
    }

    #[test]
    fn an_unknown_state_is_not_drawn_as_down() {
        for (state, reaches_witness, described) in [
            (NodeState::Up, [Some(true); 2], "Witness ✓, Node a ✓, Node b ✓"),
            // Only the link between the rooms is down, and the witness confirms that.
            (NodeState::Down, [Some(true); 2], "Witness ✓, Node a ✓, Node b ✓"),
            (NodeState::Down, [Some(true), None], "Witness ✓, Node a ✓, Node b state unknown"),
            (NodeState::Down, [Some(false), None], "Witness state unknown, Node a ✓, Node b state unknown"),
            (NodeState::Up, [Some(false), Some(true)], "Witness ✓, Node a ✓, Node b ✓"),
            (NodeState::Up, [Some(false); 2], "Witness ✕, Node a ✓, Node b ✓"),
        ] {
            let picture = drawn(state, reaches_witness);
            assert!(picture.contains(&format!("aria-label=\"{described}\"")), "{described} in {picture}");
        }
    }

    #[test]
    fn rooms_have_their_names() {
        let node = |name: &str, room: &str| Node { name: name.into(), room: room.into(), ..Node::default() };
        let nodes = vec![node("a", "Building <A>"), node("b", &"é".repeat(33))];
        let witness = Some(Witness { room: "attic".into(), ..Witness::default() });
        let picture = draw(&Status { nodes, witness, ..Status::default() }, Language::English);
        let long = format!(">{}…<title>{}</title>", "é".repeat(31), "é".repeat(33));
        for part in
            [">attic<", "Witness (attic) ", ">Building &lt;A&gt;<", "Node a (Building &lt;A&gt;) ", &long]
        {
            assert!(picture.contains(part), "{part} in {picture}");
        }
    }

    #[test]
    fn a_link_that_is_cut_is_drawn_as_one() {
        let lines = |picture: String| {
            let classes = picture.split("<line class=\"").skip(1).filter_map(|line| line.split('"').next());
            classes.map(str::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(lines(drawn(NodeState::Up, [Some(true), Some(false)])), ["ok", "gone", "ok"]);
        assert_eq!(lines(drawn(NodeState::Down, [Some(true); 2])), ["ok", "ok", "gone"]);
        assert_eq!(lines(drawn(NodeState::Down, [Some(true), None])), ["ok", "unknown", "gone"]);
    }
}
