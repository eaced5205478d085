//! The bulk actions that treat the selected volumes as one group: each is a single call, for all volumes or none.

use super::dialog::{Dialog, Field};
use super::layout::Page;

/// The dialog of a bulk action, if it is one of these. The caller adds the volumes.
pub fn dialog<'a>(page: &'a Page, action: &str, count: usize) -> Option<Dialog<'a>> {
    let source = [
        Field::text("snapshot", "console-group-snapshot-field").optional(),
        Field::time("at_ms", "console-group-time-field").optional(),
    ];
    Some(match action {
        "group" => page
            .dialog("create_snapshot_group", "console-group-snapshot-title", "console-create")
            .help("console-group-snapshot-help")
            .field(Field::text("name", "console-snapshot-name").optional()),
        "clone" => page
            .dialog("clone_group", "console-clone-title", "console-clone")
            .help("console-group-clone-help")
            .fields(source)
            .fields([
                Field::text("suffix", "console-group-suffix-field").optional(),
                Field::text("proxmox_guest", "console-group-guest-field").optional(),
                Field::text("labels", "console-add-labels-field").optional(),
            ]),
        "rollback" => page
            .dialog("roll_back_group", "console-roll-back-title", "console-roll-back")
            .for_administrators()
            .fields(source)
            .field(Field::check("force", "console-force-roll-back"))
            .field(Field::check("discard", "console-discard-contents"))
            .danger(&count.to_string(), "console-group-roll-back-warning"),
        _ => return None,
    })
}
