//! The table of the REST API's routes, from which both the router and the OpenAPI document are made.

use gemel_rpc::schema::{self, Call, Field, Kind, Message};

/// One method of a resource.
#[derive(Debug)]
pub struct Route {
    /// The HTTP method.
    pub method: &'static str,
    /// The path below `/api/v1`; a name in braces is a field of the request, or selects an item.
    pub path: &'static str,
    /// The call.
    pub call: &'static str,
    /// The operation's name in the OpenAPI document.
    pub name: &'static str,
    pub shape: Shape,
}

/// How a route's request and response differ from those of its call.
#[derive(Clone, Copy, Debug)]
pub enum Shape {
    Plain,
    /// The response has a list in `field`, which can be filtered and paged. The `key` fields identify an item.
    List {
        field: &'static str,
        key: &'static [&'static str],
    },
    /// The response is one item, selected from the call's response step by step.
    Item(&'static [Step]),
    /// This field of the request is always true.
    Preset(&'static str),
    /// The body is this field of the request.
    Within(&'static str),
}

/// A list field, and the path parameters that select an item of it, each with the item's field that it must equal.
pub type Step = (&'static str, &'static [(&'static str, &'static str)]);

const BY_NAME: &[(&str, &str)] = &[("name", "name")];
const BY_INITIATOR: &[(&str, &str)] = &[("initiator", "initiator")];

const fn route(method: &'static str, path: &'static str, call: &'static str) -> Route {
    Route { method, path, call, name: call, shape: Shape::Plain }
}

impl Route {
    const fn shaped(self, shape: Shape) -> Self {
        Self { shape, ..self }
    }

    const fn named(self, name: &'static str) -> Self {
        Self { name, ..self }
    }

    const fn list(self, field: &'static str, key: &'static [&'static str]) -> Self {
        self.shaped(Shape::List { field, key })
    }

    const fn item(self, name: &'static str, steps: &'static [Step]) -> Self {
        self.shaped(Shape::Item(steps)).named(name)
    }

    /// The names in braces in the path.
    pub fn parameters(&self) -> impl Iterator<Item = &'static str> {
        self.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
    }

    /// The message whose fields the client sends.
    pub fn request(&self) -> Option<&'static Message> {
        let request = schema::message(call(self.call)?.request)?;
        match self.shape {
            Shape::Within(field) => inner(request, field),
            _ => Some(request),
        }
    }

    /// The message that the client receives.
    pub fn response(&self) -> Option<&'static Message> {
        let response = schema::message(call(self.call)?.response)?;
        match self.shape {
            Shape::Item(steps) => {
                steps.iter().try_fold(response, |message, (field, _)| inner(message, field))
            }
            _ => Some(response),
        }
    }

    /// The fields of a list's items that a query can filter by. A field of the request takes precedence.
    pub fn filters(&self) -> Vec<&'static Field> {
        let (Shape::List { field, .. }, Some(request)) = (self.shape, self.request()) else {
            return Vec::new();
        };
        let fields =
            self.response().and_then(|response| inner(response, field)).map_or(&[][..], |item| item.fields);
        let is_simple = |field: &&Field| {
            matches!(field.kind, Kind::Text | Kind::YesNo | Kind::Word(_))
                && !field.is_list
                && !field.is_hidden
        };
        let is_free = |field: &&Field| request.fields.iter().all(|other| other.name != field.name);
        fields.iter().filter(is_simple).filter(is_free).collect()
    }
}

/// The message in a field of another.
fn inner(message: &Message, field: &str) -> Option<&'static Message> {
    match message.fields.iter().find(|other| other.name == field)?.kind {
        Kind::Message(name) => schema::message(name),
        _ => None,
    }
}

/// All routes.
pub const ROUTES: &[Route] = &[
    route("GET", "/status", "get_status"),
    route("GET", "/cluster", "get_cluster"),
    route("PATCH", "/cluster", "change_settings"),
    route("POST", "/cluster/shutdown", "shutdown_cluster"),
    route("POST", "/cluster/tokens", "create_join_token"),
    route("GET", "/members/{name}", "get_cluster").item("get_member", &[("members", BY_NAME)]),
    route("GET", "/nodes/{node}", "get_status").item("get_node", &[("nodes", &[("node", "name")])]),
    route("DELETE", "/administrators/{name}", "revoke_administrator"),
    route("POST", "/members/{name}/replace", "replace_member"),
    route("DELETE", "/members/{name}", "remove_member"),
    route("PUT", "/members/{name}/room", "set_room"),
    route("POST", "/nodes/{node}/maintenance", "set_maintenance"),
    route("POST", "/nodes/{node}/shutdown", "shutdown_node"),
    route("GET", "/volumes", "list_volumes").list("volumes", &["name"]),
    route("POST", "/volumes", "create_volume"),
    route("POST", "/pool/adopt-volumes", "adopt_volumes"),
    route("GET", "/volumes/{name}", "get_volume"),
    route("PATCH", "/volumes/{name}", "set_volume"),
    route("DELETE", "/volumes/{name}", "delete_volume"),
    route("POST", "/volumes/{name}/resize", "resize_volume"),
    route("POST", "/volumes/{name}/rename", "rename_volume"),
    route("POST", "/volumes/{name}/undelete", "undelete_volume"),
    route("POST", "/volumes/{name}/purge", "purge_volume"),
    route("POST", "/volumes/{name}/detach", "detach_clone"),
    route("POST", "/volumes/{volume}/clone", "clone_volume"),
    route("POST", "/volumes/{name}/move", "move_volume"),
    route("PUT", "/volumes/{name}/home", "set_volume_home"),
    route("POST", "/volumes/{name}/force-primary", "force_primary"),
    route("PUT", "/volumes/{volume}/snapshot-schedule", "set_snapshot_schedule"),
    route("PUT", "/volumes/{volume}/retention-window", "set_retention_window"),
    route("POST", "/volumes/{volume}/snapshots", "create_snapshot"),
    route("POST", "/snapshot-groups", "create_snapshot_group"),
    route("GET", "/volumes/{volume}/snapshots", "list_snapshots")
        .list("snapshots", &["name"])
        .named("list_volume_snapshots"),
    route("GET", "/volumes/{volume}/snapshots/{name}", "list_snapshots")
        .item("get_snapshot", &[("snapshots", BY_NAME)]),
    route("POST", "/volumes/{volume}/snapshots/{name}/rollback", "roll_back_snapshot"),
    route("DELETE", "/volumes/{volume}/snapshots/{name}", "delete_snapshot"),
    route("GET", "/snapshots", "list_snapshots").list("snapshots", &["volume", "name"]),
    route("GET", "/access", "list_access").list("entries", &["volume", "initiator"]),
    route("GET", "/host-groups", "list_host_groups").list("groups", &["name"]),
    route("PATCH", "/host-groups/{name}", "change_host_group"),
    route("GET", "/host-groups/{name}", "list_host_groups").item("get_host_group", &[("groups", BY_NAME)]),
    route("PUT", "/host-groups/{name}", "change_host_group")
        .shaped(Shape::Preset("replace"))
        .named("put_host_group"),
    route("DELETE", "/host-groups/{name}", "remove_host_group"),
    route("PUT", "/volumes/{volume}/access/{initiator}", "allow_access"),
    route("DELETE", "/volumes/{volume}/access/{initiator}", "deny_access"),
    route("PUT", "/chap/{initiator}", "set_chap"),
    route("DELETE", "/chap/{initiator}", "clear_chap"),
    route("GET", "/chap", "list_chap").list("credentials", &["initiator"]),
    route("GET", "/chap/{initiator}", "list_chap").item("get_chap", &[("credentials", BY_INITIATOR)]),
    route("GET", "/volumes/{volume}/access/{initiator}", "list_access")
        .item("get_access", &[("entries", BY_INITIATOR)]),
    route("GET", "/hosts", "list_hosts").list("hosts", &["initiator"]),
    route("GET", "/hosts/{initiator}", "list_hosts").item("get_host", &[("hosts", BY_INITIATOR)]),
    route("POST", "/hosts/{initiator}/acknowledge", "acknowledge_host"),
    route("GET", "/reservations", "list_reservations").list("reservations", &["volume"]),
    route("DELETE", "/volumes/{volume}/reservations", "clear_reservations"),
    route("GET", "/load", "get_load"),
    route("GET", "/remotes", "list_remotes").list("remotes", &["name"]),
    route("POST", "/remotes", "add_remote"),
    route("POST", "/remote-tokens", "create_remote_token"),
    route("GET", "/remotes/{name}", "list_remotes").item("get_remote", &[("remotes", BY_NAME)]),
    route("PATCH", "/remotes/{name}", "set_remote"),
    route("DELETE", "/remotes/{name}", "remove_remote"),
    route("GET", "/replications", "list_replications").list("replications", &["volume"]),
    route("POST", "/replications", "add_replication"),
    route("GET", "/replications/{volume}", "list_replications")
        .item("get_replication", &[("replications", &[("volume", "volume")])]),
    route("PATCH", "/replications/{volume}", "set_replication"),
    route("DELETE", "/replications/{volume}", "remove_replication"),
    route("POST", "/replications/{volume}/run", "run_replication"),
    route("POST", "/replications/{volume}/promote", "promote_replica"),
    route("POST", "/replications/{volume}/reverse", "reverse_replication"),
    route("POST", "/replications/{volume}/accept", "accept_replication"),
    route("GET", "/disks", "list_disks").list("disks", &["node", "id", "path"]),
    route("POST", "/disks/fail", "fail_disk"),
    route("POST", "/disks/replace", "replace_disk"),
    route("POST", "/disks/spare", "change_spare"),
    route("GET", "/pool", "get_pool"),
    route("POST", "/pool/expand", "expand_pool"),
    route("PUT", "/pool/rebuild-priority", "set_rebuild_priority"),
    route("POST", "/pool/scrub", "control_scrub"),
    route("GET", "/performance", "get_performance"),
    route("GET", "/alerts", "list_alerts").list("alerts", &["name"]),
    route("PUT", "/alerts", "set_alert"),
    route("GET", "/alerts/{name}", "list_alerts").item("get_alert", &[("alerts", BY_NAME)]),
    route("PUT", "/alerts/{name}", "set_alert").shaped(Shape::Within("alert")).named("put_alert"),
    route("DELETE", "/alerts/{name}", "remove_alert"),
    route("POST", "/alerts/test", "test_alerts"),
    route("GET", "/users", "list_users").list("users", &["name"]),
    route("POST", "/users", "add_user"),
    route("GET", "/users/{name}", "list_users").item("get_user", &[("users", BY_NAME)]),
    route("GET", "/users/{user}/tokens/{name}", "list_users")
        .item("get_api_token", &[("users", &[("user", "name")]), ("tokens", BY_NAME)]),
    route("DELETE", "/users/{name}", "remove_user"),
    route("PUT", "/users/{name}/role", "set_user_role"),
    route("PUT", "/users/{name}/password", "set_password"),
    route("POST", "/users/{user}/tokens", "create_api_token"),
    route("DELETE", "/users/{user}/tokens/{name}", "remove_api_token"),
    route("GET", "/events", EVENTS),
];

/// The one call that this crate implements itself: the management service has no event search.
pub const EVENTS: &str = "find_events";
static FIND_EVENTS: Call = Call {
    name: EVENTS,
    about: "Search a node's event log, newest first.",
    request: "FindEventsRequest",
    response: "FindEventsResponse",
};

/// A call by its name.
pub fn call(name: &str) -> Option<&'static Call> {
    if name == EVENTS { Some(&FIND_EVENTS) } else { schema::call(name) }
}
