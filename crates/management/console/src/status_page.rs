//! The status page. It answers three questions (is my data safe, is it being served, must I do something), and then
//! shows the active alerts, the topology diagram, the impact of the next failure, capacity and performance.

use axum::response::Response;
use maud::{Html, html};

use super::alert_page::active_alerts;
use super::chart::Series;
use super::disk_page::{pool_title, unknown_pool, warning_percent};
use super::layout::{Content, Page, Unavailable};
use super::picture;
use super::widgets::{badge, capacity, card, meter, tabs};
use super::words::Language;
use gemel_control::history::{Activity, Sample};
use gemel_model::attention::Kind;
use gemel_rpc::management::{Attention, NodeState, PoolState, Severity, Status, VolumeState};
use gemel_rpc::size::show as size;

/// The number of alerts that the page shows.
const MAX_ALERTS: usize = 10;
/// The number of offline volumes that an answer names.
const NAMED_VOLUMES: usize = 5;
/// The periods of the charts, in days. 0 is the last hour.
const PERIODS: [(u64, &str); 3] = [(0, "console-1-hour"), (7, "console-7-days"), (30, "console-30-days")];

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

/// `GET /`
pub async fn status(page: Page) -> Result<Response, Unavailable> {
    page.require_status()?;
    let (status, language, notices) = (&page.status, page.language, page.service().notices().await);
    let activities = page.service().activities().await;
    let chosen = page.query.get("days").parse().ok();
    let days = PERIODS.map(|(days, _)| days).into_iter().find(|days| Some(*days) == chosen).unwrap_or(0);
    let periods =
        PERIODS.map(|(length, label)| (format!("/?days={length}"), page.label(label), length == days));
    let main = html! {
        (overview(status, &notices, language, warning_percent(&page.console)))
        (card(page.label("console-performance"), tabs(page.label("console-period"), periods), activity(status, language, &activities, days)))
    };
    Ok(page.respond(Content { has_charts: true, ..Content::live(page.label("console-status"), main) }))
}

/// Everything above the charts.
fn overview(status: &Status, notices: &[Attention], language: Language, warning_percent: u8) -> Html {
    let has_advice = status.attention.iter().chain(notices).any(|item| !needs_no_action(item));
    let action = match must_act(status, language) {
        (Grade::Good, answer) if answer == language.label("console-answer-no-action") && has_advice => {
            (Grade::Good, language.label("console-answer-notices").to_owned())
        }
        answer => answer,
    };
    let answers = [
        (language.label("console-question-safe"), safe(status, language)),
        (language.label("console-question-served"), served(status, language)),
        (language.label("console-question-action"), action),
    ];
    html! {
        div.answers {
            @for (question, (grade, answer)) in answers {
                @let (class, sign) = match grade { Grade::Good => ("good", "✓"), Grade::Warn => ("warn", "!"), Grade::Bad => ("bad", "✕") };
                section class={ "answer " (class) } { h2 { (question) } p { span aria-hidden="true" { (sign) } (answer) } }
            }
        }
        div #matters data-key="alerts" {
            @if !status.attention.is_empty() { (card(language.label("console-active-alerts"), "", active_alerts(&status.attention, MAX_ALERTS, language))) }
        }
        div.columns data-key="overview" {
            section.card {
                (Html::from_already_escaped(picture::draw(status, language)))
                p { small { (language.label("console-picture-help")) } }
                @if !status.summary.is_empty() {
                    h2.next { (language.label("console-next-failure")) } p { (language.render_field(&status.summary, &status.summary_text)) }
                }
            }
            (card(language.label("console-capacity"), "", html! {
                @for node in &status.nodes {
                    @let pool = status.pools.iter().find(|pool| pool.node == node.name);
                    h3 { (pool_title(language, node, pool)) }
                    (pool.map_or_else(|| unknown_pool(language), |pool| capacity(language, pool, warning_percent)))
                }
                (pool_notes(status, language))
                (volume_summary(status, language))
            }))
        }
        div #notices data-key="notices" {
            @if !notices.is_empty() { (card(language.label("console-notices"), "", active_alerts(notices, MAX_ALERTS, language))) }
        }
    }
}

/// Is my data safe?
pub fn safe(status: &Status, language: Language) -> Answer {
    let mut states = status.volumes.iter().map(|volume| volume.state());
    let is_unseen = states.clone().any(|state| state == VolumeState::Offline);
    // A single node has no mirror by design, so that is no reason for a warning.
    let is_pair = status.nodes.len() > 1;
    let is_on_one = states.any(|state| state != VolumeState::InSync)
        || (is_pair && status.volumes.iter().any(|volume| volume.mirrored == Some(false)));
    let label = |id| language.label(id).to_owned();
    let has_all_disks = status.pools.iter().all(|pool| pool.state() == PoolState::Ok);
    match (is_unseen, is_on_one, has_all_disks) {
        _ if has_alert(status, &[Kind::DataUnrecoverable, Kind::CopiesDiffer]) => {
            (Grade::Bad, label("console-answer-damaged"))
        }
        (true, ..) => (Grade::Bad, language.label("console-answer-data-offline").to_owned()),
        _ if has_alert(status, &[Kind::Migrating, Kind::MigrationStopped]) => {
            (Grade::Warn, label("console-answer-migrating"))
        }
        (_, true, _) => (Grade::Warn, language.label("console-answer-one-node").to_owned()),
        (_, _, false) => (Grade::Warn, language.label("console-answer-pool-degraded").to_owned()),
        _ if has_alert(status, &[Kind::DataServiceSilent, Kind::DiskFailing]) => {
            (Grade::Warn, label("console-answer-doubtful"))
        }
        _ => (Grade::Good, language.label("console-answer-redundant").to_owned()),
    }
}

/// Is it being served?
pub fn served(status: &Status, language: Language) -> Answer {
    let is_offline = |volume: &&gemel_rpc::management::Volume| volume.state() == VolumeState::Offline;
    let not: Vec<&str> =
        status.volumes.iter().filter(is_offline).map(|volume| volume.name.as_str()).collect();
    match (status.volumes.is_empty(), not.as_slice()) {
        (true, _) => (Grade::Good, language.label("console-answer-no-volumes").to_owned()),
        (_, []) if has_alert(status, &HOLDING_UP_HOSTS) => {
            (Grade::Warn, language.label("console-answer-doubtful").to_owned())
        }
        (_, []) => (Grade::Good, language.label("console-answer-all-served").to_owned()),
        _ => {
            let more =
                if not.len() > NAMED_VOLUMES { format!(", … ({})", not.len()) } else { String::new() };
            (
                Grade::Bad,
                format!(
                    "{} {}{more}",
                    language.label("console-answer-not-served"),
                    not[..not.len().min(NAMED_VOLUMES)].join(", ")
                ),
            )
        }
    }
}

/// Must I do something?
pub(crate) fn must_act(status: &Status, language: Language) -> Answer {
    let active_alerts = || status.attention.iter().filter(|item| item.severity() >= Severity::Warning);
    if !active_alerts().all(needs_no_action) {
        let is_bad = active_alerts().any(|item| item.severity() == Severity::Error);
        return (
            if is_bad { Grade::Bad } else { Grade::Warn },
            language.label("console-answer-action-needed").to_owned(),
        );
    }
    let answer = if active_alerts().next().is_some() {
        language.label("console-answer-recovering")
    } else {
        language.label("console-answer-no-action")
    };
    (Grade::Good, answer.to_owned())
}

fn has_alert(status: &Status, kinds: &[Kind]) -> bool {
    status.attention.iter().any(|alert| kinds.iter().any(|kind| kind.name() == alert.kind))
}

/// The alerts with which hosts may wait or get errors, although their volumes are online.
const HOLDING_UP_HOSTS: [Kind; 6] = [
    Kind::NotServed,
    Kind::MigrationStopped,
    Kind::DiskNoSpace,
    Kind::PoolStuck,
    Kind::DataServiceSilent,
    Kind::HostsMayHoldStill,
];

/// Whether an alert clears by itself.
fn needs_no_action(alert: &Attention) -> bool {
    alert.action_text.as_ref().is_some_and(|action| action.id.starts_with("no-action-"))
}

/// The number of volumes in each state, and the progress of all resyncs.
fn volume_summary(status: &Status, language: Language) -> Html {
    let states = [VolumeState::InSync, VolumeState::Resyncing, VolumeState::Solo, VolumeState::Offline];
    let resyncs = || status.volumes.iter().filter_map(|volume| volume.resync.as_ref());
    let copied: u64 = resyncs().map(|resync| resync.copied_bytes).sum();
    let total: u64 = resyncs().map(|resync| resync.to_copy_bytes).sum();
    html! {
        h3 { a href="/volumes?sort=-state" { (language.label("console-volumes")) } }
        p.counts {
            @if status.volumes.is_empty() { (language.label("console-none")) }
            @for state in states {
                @let count = status.volumes.iter().filter(|volume| volume.state() == state).count();
                @if count > 0 { span { strong { (count) } " " (badge::<VolumeState>(language, state.into())) } }
            }
            @if total > 0 { (meter(copied, total, format!("{} / {}", size(copied), size(total)))) }
        }
    }
}

/// Each node's charts for the last `days` days, or for the last hour.
fn activity(status: &Status, language: Language, activities: &[Activity], days: u64) -> Html {
    html! {
        @for node in &status.nodes {
            div data-key=(node.name) {
                h3 {
                    (language.label("console-activity-of-node")) " " (node.name)
                    @if node.state() != NodeState::Up { " " (badge::<NodeState>(language, node.state)) }
                }
                @match activities.iter().find(|activity| activity.node == node.name) {
                    Some(activity) => (charts(language, samples(activity, days), days > 0)),
                    None => p.empty { (language.label("console-state-unknown")) },
                }
            }
        }
    }
}

fn samples(activity: &Activity, days: u64) -> &[Sample] {
    if days == 0 {
        return &activity.hour;
    }
    let start_ms = activity.month.last().map_or(0, |last| last.time_ms.saturating_sub(days * 86_400_000));
    &activity.month[activity.month.partition_point(|sample| sample.time_ms < start_ms)..]
}

fn charts(language: Language, samples: &[Sample], with_pool_use: bool) -> Html {
    let series = Series { language, samples, time_ms: |sample| sample.time_ms };
    let chart = |title, unit: f64, values: fn(&Sample) -> [f64; 2]| {
        let [reads, writes] = [0, 1].map(|kind| move |sample: &Sample| values(sample)[kind] / unit);
        series.chart(
            title,
            &[(language.label("console-reads"), &reads), (language.label("console-writes"), &writes)],
        )
    };
    html! {
        div.charts {
            (chart(language.label("console-iops"), 1.0, |sample| sample.operations))
            (chart(language.label("console-throughput"), f64::from(1 << 20), |sample| sample.bytes))
            (chart(language.label("console-latency-p50"), 1000.0, |sample| sample.median_us))
            (chart(language.label("console-latency-p99"), 1000.0, |sample| sample.latency_us))
            @if with_pool_use { (series.chart(language.label("console-pool-usage"), &[(language.label("console-used"), &|sample| sample.pool_use * 100.0)])) }
        }
    }
}

/// Restripes, fast tiers, and the pool that limits mirrored volumes.
fn pool_notes(status: &Status, language: Language) -> Html {
    html! {
        div data-key="pool-notes" {
            @for pool in &status.pools {
                @for note in pool.notes() {
                    p.muted { (language.label("console-node")) " " (pool.node) " · " (language.render(&note)) }
                }
            }
            @if let Some(note) = status.limit_note() { p.muted { (language.render(&note)) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::alert_page::what_is_safe;
    use super::*;
    use gemel_control::control::attention::Kind;
    use gemel_message::message;
    use gemel_rpc::management::Text;
    use gemel_rpc::management::{Disk, Pool, Volume};
    use gemel_rpc::text::encode;

    fn main_part(status: &Status, language: Language, activities: &[Activity]) -> String {
        overview(status, &[], language, 80).into_string()
            + &activity(status, language, activities, 0).into_string()
    }

    fn status(state: VolumeState, pool: PoolState, action: &str) -> Status {
        let volume = Volume { name: "x".into(), state: state.into(), ..Volume::default() };
        let pool = Pool { state: pool.into(), ..Pool::default() };
        let alert =
            Attention { severity: Severity::Warning.into(), action: action.into(), ..Attention::default() };
        let attention = if action.is_empty() { Vec::new() } else { vec![alert] };
        Status { volumes: vec![volume], pools: vec![pool], attention, ..Status::default() }
    }

    #[test]
    fn the_three_questions_are_answered() {
        let language = Language::English;
        let grades = |status: &Status| {
            [safe(status, language).0, served(status, language).0, must_act(status, language).0]
        };
        use Grade::{Bad, Good, Warn};
        assert_eq!(grades(&status(VolumeState::InSync, PoolState::Ok, "")), [Good, Good, Good]);
        let mut resyncing = status(VolumeState::Resyncing, PoolState::Ok, "no action needed");
        resyncing.attention[0].action_text =
            Some(Text { id: "no-action-resync".to_owned(), arguments: Vec::new() });
        assert_eq!(grades(&resyncing), [Warn, Good, Good]);
        assert_eq!(must_act(&resyncing, language).1, language.label("console-answer-recovering"));
        for (id, grade) in [("no-action-resync", Good), ("action-start-replica-node", Warn)] {
            let mut status = status(VolumeState::Resyncing, PoolState::Ok, "text");
            status.attention[0].action_text = Some(Text { id: id.to_owned(), arguments: Vec::new() });
            assert_eq!(must_act(&status, language).0, grade, "{id}");
        }
        assert_eq!(grades(&status(VolumeState::Solo, PoolState::Ok, "start node b")), [Warn, Good, Warn]);
        assert_eq!(
            grades(&status(VolumeState::InSync, PoolState::Degraded, "replace it")),
            [Warn, Good, Warn]
        );
        assert_eq!(grades(&status(VolumeState::Offline, PoolState::Ok, "start node b")), [Bad, Bad, Warn]);
        assert_eq!(
            served(&Status::default(), language),
            (Good, language.label("console-answer-no-volumes").to_owned())
        );
        let mut local = status(VolumeState::InSync, PoolState::Ok, "");
        local.volumes[0].mirrored = Some(false);
        local.nodes = vec![Default::default()];
        assert_eq!(grades(&local), [Good, Good, Good], "there is one node only");
        local.nodes.push(Default::default());
        assert_eq!(safe(&local, language), (Warn, language.label("console-answer-one-node").to_owned()));
        for (kind, expected) in
            [(Kind::DataUnrecoverable, [Grade::Bad, Grade::Good]), (Kind::MigrationStopped, [Warn; 2])]
        {
            let attention = vec![kind.item(Severity::Error, "", Default::default(), Default::default())];
            let status = Status { attention, ..local.clone() };
            assert_eq!([safe(&status, language).0, served(&status, language).0], expected);
        }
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
        let page = main_part(&status, Language::French, &[]);
        for part in [
            "<strong>le nœud a ne répond pas</strong>",
            "<dt>Action</dt><dd>Aucune modification : saisir &lt;b&gt; pour confirmer.</dd>",
            "<span lang=\"en\">what a later release says.</span>",
            ">sur un seul nœud</span>",
        ] {
            assert!(page.contains(part), "{part} in {page}");
        }
        let page = main_part(&status, Language::English, &[]);
        assert!(page.contains("<dt>What is safe</dt><dd>what a later release says.</dd>"), "{page}");
    }

    #[test]
    fn a_pool_says_when_it_is_full_at_this_rate() {
        let mut status = status(VolumeState::InSync, PoolState::Ok, "");
        let language = Language::English;
        status.nodes.push(Default::default());
        assert!(!main_part(&status, language, &[]).contains("full on"));
        status.pools[0].full_ms = Some(1_800_000_000_000);
        let page = main_part(&status, language, &[]);
        assert!(page.contains("full on") && page.contains(">2027-01-15<"), "{page}");
    }

    #[test]
    fn a_node_that_is_down_is_shown_as_down() {
        let mut status = status(VolumeState::Solo, PoolState::Ok, "");
        status.nodes.push(gemel_rpc::management::Node {
            name: "b".into(),
            state: NodeState::Down.into(),
            ..Default::default()
        });
        let page = main_part(&status, Language::English, &[]);
        for title in ["Pool on node b", "Activity of node b"] {
            assert!(page.contains(&format!("{title} <span class=\"state down\">")), "{page}");
        }
    }

    #[test]
    fn a_restripe_and_a_limiting_pool_are_notes_and_not_alerts() {
        let mut status = status(VolumeState::InSync, PoolState::Ok, "");
        status.pools.push(Pool { node: "b".into(), capacity_bytes: 1 << 30, ..status.pools[0].clone() });
        (status.pools[0].capacity_bytes, status.pools[0].restripe) = (2 << 30, Some(Default::default()));
        let language = Language::French;
        assert_eq!([safe(&status, language).0, must_act(&status, language).0], [Grade::Good; 2]);
        let notes = pool_notes(&status, language).into_string();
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
        let language = Language::French;
        let activity = Activity { node: evil.into(), ..Activity::default() };
        let page = main_part(&status, language, &[activity]);
        assert!(page.contains("&lt;script&gt;&quot;") && !page.contains("<script>"), "{page}");
    }
}
