//! The snapshot schedules on a volume's page, with forms to add, change and remove one.

use std::time::Duration;

use maud::{Markup, html};

use super::html::{Form, View, cell, confirmation_field, hidden, table, text};
use gemel_cluster::state::user::Role;
use gemel_rpc::management::Volume;

pub fn schedule_part(view: View<'_>, volume: &Volume, here: &str) -> Markup {
    let schedules = volume.schedules();
    let rows = schedules.iter().map(|schedule| {
        let end = view.form(Form {
            call: "set_snapshot_schedule",
            button: view.label("console-remove"),
            back: here,
            least: Role::Administrator,
            danger: None,
            fields: html! {
                (hidden("volume", &volume.name))
                (hidden("every_seconds", &schedule.every_seconds.to_string()))
            },
        });
        let protection = match schedule.protect_seconds {
            0 => view.label("console-no").to_owned(),
            seconds => length(seconds),
        };
        vec![cell(length(schedule.every_seconds)), cell(schedule.keep.to_string()), cell(protection), end]
    });
    let head = [
        view.label("console-schedule-interval"),
        view.label("console-schedule-keep"),
        view.label("console-schedule-protection"),
        "",
    ];
    html! {
        @if !schedules.is_empty() { (table(view, &head, &rows.collect::<Vec<_>>())) }
        (view.folded(view.label("console-schedule-title"), Form {
            call: "set_snapshot_schedule",
            button: view.label("console-save"),
            back: here,
            least: Role::Administrator,
            danger: None,
            fields: html! {
                (hidden("volume", &volume.name))
                (text("schedule.every_seconds", view.label("console-schedule-interval-field"), "", true))
                (text("schedule.keep", view.label("console-schedule-keep"), "", true))
                (text("schedule.protect_seconds", view.label("console-schedule-protection-field"), "", false))
                (confirmation_field(view.label("console-schedule-warning"), &volume.name, false))
            },
        }))
    }
}

fn length(seconds: u64) -> String {
    humantime::format_duration(Duration::from_secs(seconds)).to_string()
}
