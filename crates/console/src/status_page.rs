//! The status page. It answers three questions (is my data safe, is it being served, must I do something), and then
//! shows the topology diagram, active alerts, performance charts and tables.

use std::fmt::Write;

use maud::{Markup, html};

use super::html::{cell, day};
use super::picture;
use super::plot::plot;
use super::words::Words;
use gemel_control::history::Activity;
use gemel_message::Message;
use gemel_rpc::json::name;
use gemel_rpc::management::{Attention, DiskState, PoolState, Severity, Status, VolumeState};
use gemel_rpc::size::show as size;
use gemel_rpc::text::decode;
use gemel_rpc::time::show_duration;

/// The severity of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grade {
    /// Healthy.
    Good,
    /// Degraded.
    Warn,
    /// Critical.
    Bad,
}

/// An answer on the status page.
pub type Answer = (Grade, String);

/// The part of the page that is refreshed.
pub fn main_part(status: &Status, words: &Words, activities: &[Activity]) -> String {
    let mut page = String::from("<div class=\"answers\">");
    let answers = [
        (words.is_it_safe, safe(status, words)),
        (words.is_it_served, served(status, words)),
        (words.must_i_act, must_act(status, words)),
    ];
    // Writing to a string does not fail.
    for (question, (grade, answer)) in answers {
        let (class, sign) = match grade {
            Grade::Good => ("good", "✓"),
            Grade::Warn => ("warn", "!"),
            Grade::Bad => ("bad", "✕"),
        };
        let _ = write!(
            page,
            "<section class=\"answer {class}\"><h2>{question}</h2><p><span aria-hidden=\"true\">{sign}</span> {}</p></section>",
            escape(&answer)
        );
    }
    page.push_str("</div>");
    page.push_str(&picture::draw(status, words));
    active_alerts(&mut page, status, words);
    activity(&mut page, words, activities);
    tables(&mut page, status, words);
    page
}

/// Is my data safe?
pub fn safe(status: &Status, words: &Words) -> Answer {
    let mut states = status.volumes.iter().map(|volume| volume.state());
    let is_unseen = states.clone().any(|state| state == VolumeState::Offline);
    // A single node has no mirror by design, so that is no reason for a warning.
    let is_pair = status.nodes.len() > 1;
    let is_on_one = states.any(|state| state != VolumeState::InSync)
        || (is_pair && status.volumes.iter().any(|volume| volume.mirrored == Some(false)));
    let has_all_disks = status.pools.iter().all(|pool| pool.state() == PoolState::Ok);
    match (is_unseen, is_on_one, has_all_disks) {
        (true, ..) => (Grade::Bad, words.safe_unseen.to_owned()),
        (_, true, _) => (Grade::Warn, words.safe_on_one.to_owned()),
        (_, _, false) => (Grade::Warn, words.safe_disks.to_owned()),
        _ => (Grade::Good, words.safe.to_owned()),
    }
}

/// Is it being served?
pub fn served(status: &Status, words: &Words) -> Answer {
    let is_offline = |volume: &&gemel_rpc::management::Volume| volume.state() == VolumeState::Offline;
    let not: Vec<&str> =
        status.volumes.iter().filter(is_offline).map(|volume| volume.name.as_str()).collect();
    match (status.volumes.is_empty(), not.as_slice()) {
        (true, _) => (Grade::Good, words.served_none.to_owned()),
        (_, []) => (Grade::Good, words.served.to_owned()),
        _ => (Grade::Bad, format!("{} {}", words.not_served, not.join(", "))),
    }
}

/// Must I do something?
pub fn must_act(status: &Status, words: &Words) -> Answer {
    let active_alerts = || status.attention.iter().filter(|item| item.severity() >= Severity::Warning);
    if !active_alerts().all(needs_no_action) {
        let is_bad = active_alerts().any(|item| item.severity() == Severity::Error);
        return (if is_bad { Grade::Bad } else { Grade::Warn }, words.act.to_owned());
    }
    let answer = if active_alerts().next().is_some() { words.heals } else { words.nothing };
    (Grade::Good, answer.to_owned())
}

/// Whether an alert clears by itself. Release 0.1.0 sends no identifier, and starts such an action with "nothing".
fn needs_no_action(alert: &Attention) -> bool {
    match &alert.action_text {
        Some(action) => action.id.starts_with("no-action-"),
        None => alert.action.starts_with("nothing"),
    }
}

fn active_alerts(page: &mut String, status: &Status, words: &Words) {
    let shown = |message: Message| words.language.render(&message).into_string();
    let colon = words.language.say(":", " :");
    let _ = write!(page, "<section id=\"matters\" tabindex=\"-1\">");
    if !status.attention.is_empty() {
        let _ = write!(page, "<h2>{}</h2><ul class=\"matters\">", words.attention);
        for item in &status.attention {
            let key = escape(&format!("{} {} {}", item.kind, item.about, item.node));
            let severity = name::<Severity>(item.severity);
            let _ = write!(page, "<li class=\"{severity}\" data-key=\"{key}\">");
            let _ = write!(page, "<strong>{}</strong>", shown(decode(&item.message, &item.message_text)));
            for event in &item.why {
                let (kind, node) = (escape(&event.kind), escape(&item.node));
                let why = match event.sequence {
                    // The event is derived from the control state and is not in the log.
                    0 => words.why.to_owned(),
                    _ => format!("<a href=\"/events?search={kind}&amp;node={node}\">{}</a>", words.why),
                };
                let _ = write!(
                    page,
                    "<br>{why}{colon} {} <span>{}</span>",
                    escape(&event.time),
                    shown(decode(&event.message, &event.message_text))
                );
            }
            if !item.safe.is_empty() {
                let _ = write!(
                    page,
                    "<br>{}{colon} <span>{}</span>",
                    words.what_is_safe,
                    shown(what_is_safe(item))
                );
            }
            let action = shown(decode(&item.action, &item.action_text));
            let _ = write!(page, "<br>{}{colon} <span>{action}</span></li>", words.to_do);
        }
        page.push_str("</ul>");
    }
    if !status.summary.is_empty() {
        let _ = write!(
            page,
            "<h2>{}</h2><p>{}</p>",
            words.next_loss,
            shown(decode(&status.summary, &status.summary_text))
        );
    }
    page.push_str("</section>");
}

/// What is safe during an alert. The English comes from the runbook, and `safe.ftl` translates it by the alert's kind.
fn what_is_safe(alert: &Attention) -> Message {
    Message::from_parts(alert.safe.clone(), format!("safe-{}", alert.kind), Vec::new())
}

fn activity(page: &mut String, words: &Words, activities: &[Activity]) {
    let hours = activities.iter().map(|done| (&done.node, &done.hour, words.hour));
    let months = activities.iter().map(|done| (&done.node, &done.month, words.month));
    for (node, samples, time) in hours.chain(months.filter(|(_, samples, _)| samples.len() > 1)) {
        let node = escape(node);
        let _ = write!(page, "<h2>{} {node}, {time}</h2><div class=\"plots\">", words.activity);
        let both = [words.reads, words.writes];
        page.push_str(&plot(words.operations, &both, samples, words, |sample| sample.operations.to_vec()));
        page.push_str(&plot(words.throughput, &both, samples, words, |sample| {
            sample.bytes.map(|bytes| bytes / f64::from(1 << 20)).to_vec()
        }));
        page.push_str(&plot(words.latency, &both, samples, words, |sample| {
            sample.latency_us.map(|us| us / 1000.0).to_vec()
        }));
        page.push_str(&plot(words.median, &both, samples, words, |sample| {
            sample.median_us.map(|us| us / 1000.0).to_vec()
        }));
        page.push_str(&plot(words.pool_use, &[""], samples, words, |sample| vec![sample.pool_use * 100.0]));
        page.push_str("</div>");
    }
}

fn tables(page: &mut String, status: &Status, words: &Words) {
    let volumes = status.volumes.iter().map(|volume| {
        let progress = volume.resync.as_ref().map_or_else(String::new, |resync| {
            let left = resync
                .remaining_seconds
                .map_or_else(String::new, |seconds| format!(" ({})", show_duration(seconds)));
            format!("{} / {}{left}", size(resync.copied_bytes), size(resync.to_copy_bytes))
        });
        let cells = [
            volume.name.clone(),
            words.state_of::<VolumeState>(volume.state),
            words.yes_or_no(volume.mirrored).to_owned(),
            volume.primary.clone(),
            size(volume.size_bytes),
            size(volume.used_bytes),
            progress,
            volume.target.clone(),
        ];
        (&volume.name, cells.map(cell))
    });
    let head = [
        words.name,
        words.state,
        words.mirrored,
        words.node,
        words.size,
        words.used,
        words.progress,
        words.target,
    ];
    table(page, words.volumes, words.none, &head, volumes);
    let pools = status.pools.iter().map(|pool| {
        let state = words.state_of::<PoolState>(pool.state);
        let full = pool.full_ms.map_or_else(|| cell("–"), day);
        let cells = [
            cell(&pool.node),
            cell(state),
            cell(size(pool.capacity_bytes)),
            cell(size(pool.used_bytes)),
            full,
        ];
        (&pool.node, cells)
    });
    let head = [words.node, words.state, words.size, words.used, words.full_on];
    table(page, words.pools, words.none, &head, pools);
    page.push_str(&pool_notes(status, words).into_string());
    let disks = status.pools.iter().flat_map(|pool| &pool.disks).map(|disk| {
        let state = words.state_of::<DiskState>(disk.state);
        let cells = [
            cell(&disk.node),
            cell(state),
            cell(size(disk.size_bytes)),
            cell(&disk.path),
            cell(&disk.id),
            words.language.render_field(&disk.reason, &disk.reason_text),
        ];
        (&disk.id, cells)
    });
    let head = [words.node, words.state, words.size, words.path, words.name, words.reason];
    table(page, words.disks, words.none, &head, disks);
}

/// Restripes, fast tiers, and the pool that limits mirrored volumes.
fn pool_notes(status: &Status, words: &Words) -> Markup {
    let language = words.language;
    html! {
        div data-key="pool-notes" {
            @for pool in &status.pools {
                @for note in pool.notes() {
                    p { (words.node) " " (pool.node) " · " (language.render(&note)) }
                }
            }
            @if let Some(note) = status.limit_note() { p { (language.render(&note)) } }
        }
    }
}

/// Each row has a key that identifies it across refreshes.
fn table<'a, const N: usize>(
    page: &mut String,
    title: &str,
    none: &str,
    head: &[&str; N],
    rows: impl Iterator<Item = (&'a String, [Markup; N])>,
) {
    let rows: Vec<_> = rows.collect();
    let table = html! {
        h2 { (title) }
        @if rows.is_empty() { p { (none) } }
        @else {
            div.wide tabindex="0" role="region" aria-label=(title) data-key=(title) {
                table {
                    thead { tr { @for cell in head { th scope="col" { (cell) } } } }
                    tbody { @for (key, cells) in &rows { tr data-key=(key) { @for cell in cells { td { (cell) } } } } }
                }
            }
        }
    };
    page.push_str(&table.into_string());
}

/// Escapes text for HTML content or for an attribute value.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::super::words::Language;
    use super::*;
    use gemel_control::control::attention::Kind;
    use gemel_message::message;
    use gemel_rpc::management::Text;
    use gemel_rpc::management::{Disk, Pool, Volume};
    use gemel_rpc::text::encode;

    fn status(state: VolumeState, pool: PoolState, action: &str) -> Status {
        let volume = Volume { name: "x".into(), state: state.into(), ..Volume::default() };
        let pool = Pool { state: pool.into(), ..Pool::default() };
        let matter =
            Attention { severity: Severity::Warning.into(), action: action.into(), ..Attention::default() };
        let attention = if action.is_empty() { Vec::new() } else { vec![matter] };
        Status { volumes: vec![volume], pools: vec![pool], attention, ..Status::default() }
    }

    #[test]
    fn the_three_questions_are_answered() {
        let words = Language::English.words();
        let grades =
            |status: &Status| [safe(status, words).0, served(status, words).0, must_act(status, words).0];
        use Grade::{Bad, Good, Warn};
        assert_eq!(grades(&status(VolumeState::InSync, PoolState::Ok, "")), [Good, Good, Good]);
        let resyncing = status(VolumeState::Resyncing, PoolState::Ok, "nothing: it recovers automatically");
        assert_eq!(grades(&resyncing), [Warn, Good, Good]);
        assert_eq!(must_act(&resyncing, words).1, words.heals);
        for (id, grade) in [("no-action-resync", Good), ("action-start-replica-node", Warn)] {
            let mut status = status(VolumeState::Resyncing, PoolState::Ok, "text");
            status.attention[0].action_text = Some(Text { id: id.to_owned(), arguments: Vec::new() });
            assert_eq!(must_act(&status, words).0, grade, "{id}");
        }
        assert_eq!(grades(&status(VolumeState::Solo, PoolState::Ok, "start node b")), [Warn, Good, Warn]);
        assert_eq!(
            grades(&status(VolumeState::InSync, PoolState::Degraded, "replace it")),
            [Warn, Good, Warn]
        );
        assert_eq!(grades(&status(VolumeState::Offline, PoolState::Ok, "start node b")), [Bad, Bad, Warn]);
        assert_eq!(served(&Status::default(), words), (Good, words.served_none.to_owned()));
        let mut local = status(VolumeState::InSync, PoolState::Ok, "");
        local.volumes[0].mirrored = Some(false);
        local.nodes = vec![Default::default()];
        assert_eq!(grades(&local), [Good, Good, Good], "there is one node only");
        local.nodes.push(Default::default());
        assert_eq!(safe(&local, words), (Warn, words.safe_on_one.to_owned()));
        assert!(main_part(&local, words, &[]).contains(&format!("<td>{}</td>", words.no)));
        local.volumes[0].mirrored = Some(true);
        assert_eq!(grades(&local), [Good, Good, Good]);
    }

    #[test]
    fn every_alert_kind_has_french_text_for_what_is_safe() {
        for kind in Kind::ALL {
            let alert =
                Attention { kind: kind.name().into(), safe: "everything".into(), ..Attention::default() };
            let safe = Language::French.render(&what_is_safe(&alert)).into_string();
            assert!(!safe.contains("lang="), "locales/fr/safe.ftl lacks {}", kind.name());
        }
    }

    #[test]
    fn an_alert_is_translated_where_a_translation_exists() {
        let mut status = status(VolumeState::Solo, PoolState::Ok, "start node b");
        let alert = &mut status.attention[0];
        (alert.message, alert.message_text) = encode(&message!("console-node-timed-out", node = "a"));
        (alert.action, alert.action_text) = encode(&message!("console-confirmation-required", name = "<b>"));
        alert.safe = "what a later release says.".to_owned();
        let page = main_part(&status, Language::French.words(), &[]);
        for part in [
            "<strong>le nœud a ne répond pas</strong>",
            "Action : <span>Aucune modification : saisir &lt;b&gt; pour confirmer.</span>",
            "<span lang=\"en\">what a later release says.</span>",
            "<td>sur un seul nœud</td>",
        ] {
            assert!(page.contains(part), "{part} in {page}");
        }
        let page = main_part(&status, Language::English.words(), &[]);
        assert!(page.contains("<br>What is safe: <span>what a later release says.</span>"), "{page}");
    }

    #[test]
    fn a_pool_says_when_it_is_full_at_this_rate() {
        let mut status = status(VolumeState::InSync, PoolState::Ok, "");
        let words = Language::English.words();
        assert!(main_part(&status, words, &[]).contains("<td>–</td>"));
        status.pools[0].full_ms = Some(1_800_000_000_000);
        let page = main_part(&status, words, &[]);
        assert!(page.contains(words.full_on) && page.contains(">2027-01-15<"), "{page}");
    }

    #[test]
    fn a_restripe_and_a_limiting_pool_are_notes_and_not_alerts() {
        let mut status = status(VolumeState::InSync, PoolState::Ok, "");
        status.pools.push(Pool { node: "b".into(), capacity_bytes: 1 << 30, ..status.pools[0].clone() });
        (status.pools[0].capacity_bytes, status.pools[0].restripe) = (2 << 30, Some(Default::default()));
        let words = Language::French.words();
        assert_eq!([safe(&status, words).0, must_act(&status, words).0], [Grade::Good; 2]);
        let notes = pool_notes(&status, words).into_string();
        assert!(
            notes.contains("redistribution") && notes.contains("limite les volumes en miroir"),
            "{notes}"
        );
    }

    #[test]
    fn nothing_that_is_shown_can_inject_html() {
        let evil = "<script>\"'&";
        let disk = Disk { path: evil.into(), ..Disk::default() };
        let mut status = status(VolumeState::Offline, PoolState::Ok, evil);
        status.pools[0].disks.push(disk);
        (status.volumes[0].name, status.cluster) = (evil.into(), evil.into());
        status.nodes.push(gemel_rpc::management::Node { name: evil.into(), ..Default::default() });
        let words = Language::French.words();
        let activity = Activity { node: evil.into(), ..Activity::default() };
        let page = main_part(&status, words, &[activity]);
        assert!(page.contains("&lt;script&gt;&quot;") && !page.contains("<script>"), "{page}");
    }
}
