//! The REST API's routes, as the calls declare them. The console makes both its router and the OpenAPI document from them.

use std::sync::LazyLock;

use gemel_rpc::schema::{self, Call, Field, Kind, Message};

/// One method of a resource.
#[derive(Debug)]
pub struct Route {
    /// The HTTP method.
    pub method: &'static str,
    /// The path below `/api/v1`; a name in braces is a field of the request, or selects an item.
    pub path: &'static str,
    pub call: &'static str,
    /// The operation's name in the OpenAPI document.
    pub name: &'static str,
    /// How it differs from its call.
    pub shape: Shape,
}

/// How a route's request and response differ from those of its call.
#[derive(Clone, Copy, Debug)]
pub enum Shape {
    /// They are the same.
    Plain,
    /// The response has a list, which can be filtered and paged.
    List {
        field: &'static str,
        /// The fields that identify an item.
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

pub(crate) const BY_NAME: &[(&str, &str)] = &[("name", "name")];
pub(crate) const BY_INITIATOR: &[(&str, &str)] = &[("initiator", "initiator")];

pub(crate) const fn get(path: &'static str) -> Route {
    route("GET", path)
}

pub(crate) const fn post(path: &'static str) -> Route {
    route("POST", path)
}

pub(crate) const fn put(path: &'static str) -> Route {
    route("PUT", path)
}

pub(crate) const fn patch(path: &'static str) -> Route {
    route("PATCH", path)
}

pub(crate) const fn delete(path: &'static str) -> Route {
    route("DELETE", path)
}

/// [`ROUTES`] fills in the call and its name.
const fn route(method: &'static str, path: &'static str) -> Route {
    Route { method, path, call: "", name: "", shape: Shape::Plain }
}

impl Route {
    pub(crate) const fn shaped(self, shape: Shape) -> Self {
        Self { shape, ..self }
    }

    pub(crate) const fn named(self, name: &'static str) -> Self {
        Self { name, ..self }
    }

    pub(crate) const fn list(self, field: &'static str, key: &'static [&'static str]) -> Self {
        self.shaped(Shape::List { field, key })
    }

    pub(crate) const fn item(self, name: &'static str, steps: &'static [Step]) -> Self {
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

pub static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let calls = super::declared_routes().into_iter().chain([(EVENTS, EVENT_ROUTES)]);
    let of_call = |(call, routes): (&'static str, &'static [Route])| {
        routes.iter().map(move |route| Route {
            call,
            name: if route.name.is_empty() { call } else { route.name },
            ..*route
        })
    };
    let mut routes: Vec<Route> = calls.flat_map(of_call).collect();
    routes.sort_by_key(|route| {
        ["GET", "POST", "PUT", "PATCH", "DELETE"].iter().position(|method| *method == route.method)
    });
    routes
});

/// The one call that the console implements itself: the management service has no event search.
pub const EVENTS: &str = "find_events";
const EVENT_ROUTES: &[Route] = &[get("/events")];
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
