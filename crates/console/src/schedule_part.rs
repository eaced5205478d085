//! The schedules by which snapshots of a volume are taken, on its page: what they are, one more or another one, and their end.

use std::time::Duration;

use maud::{Markup, html};

use super::html::{Form, View, cell, hidden, table, text, typed_back};
use gemel_cluster::state::user::Role;
use gemel_rpc::management::Volume;

pub fn schedule_part(view: View<'_>, volume: &Volume, here: &str) -> Markup {
    let schedules = volume.schedules();
    let rows = schedules.iter().map(|schedule| {
        let end = view.form(Form {
            call: "set_snapshot_schedule",
            button: view.say("End", "Arrêter"),
            back: here,
            least: Role::Administrator,
            danger: None,
            fields: html! {
                (hidden("volume", &volume.name))
                (hidden("every_seconds", &schedule.every_seconds.to_string()))
            },
        });
        let protection = match schedule.protect_seconds {
            0 => view.say("no", "non").to_owned(),
            seconds => length(seconds),
        };
        vec![cell(length(schedule.every_seconds)), cell(schedule.keep.to_string()), cell(protection), end]
    });
    let head = [
        view.say("A snapshot every", "Un instantané toutes les"),
        view.say("Kept", "Gardés"),
        view.say("Protected for", "Protégés pendant"),
        "",
    ];
    html! {
        @if !schedules.is_empty() { (table(view, &head, &rows.collect::<Vec<_>>())) }
        (view.folded(view.say("Schedule…", "Planification…"), Form {
            call: "set_snapshot_schedule",
            button: view.say("Set", "Appliquer"),
            back: here,
            least: Role::Administrator,
            danger: None,
            fields: html! {
                (hidden("volume", &volume.name))
                (text("schedule.every_seconds", view.say(
                    "Every (15m, 1h, 1day); changes the one that there is",
                    "Toutes les (15m, 1h, 1day) ; modifie celle qui existe",
                ), "", true))
                (text("schedule.keep", view.say("How many are kept", "Combien sont gardés"), "", true))
                (text("schedule.protect_seconds", view.say(
                    "Nobody can delete one for (7days, up to 90days; empty: not protected)",
                    "Personne ne peut en supprimer un pendant (7days, 90days au plus ; vide : pas de protection)",
                ), "", false))
                (typed_back(view.say(
                    "If there are more of these by now, the oldest are deleted, for good. To allow that, type:",
                    "S’il y en a déjà davantage, les plus anciens sont supprimés, définitivement. Pour l’accepter, saisir :",
                ), &volume.name, false))
            },
        }))
    }
}

fn length(seconds: u64) -> String {
    humantime::format_duration(Duration::from_secs(seconds)).to_string()
}
