//! A button that opens a dialog with a form. If the form is refused, the next page shows the dialog again, with what
//! was typed and with the error at its field.
//!
//! The browser opens a dialog by itself (`command="show-modal"`), so none of this needs JavaScript.

use std::hash::{DefaultHasher, Hash, Hasher};

use maud::{Html, Output, ToHtml, html};

use super::actions::is_secret;
use super::html::hidden;
use super::layout::Page;
use super::visitor::{EACH, FORM_ID, FORM_KEY};
use gemel_cluster::state::user::Role;

/// A form that runs a management call. It renders as nothing if the user's role does not allow the call.
#[must_use]
pub struct Dialog<'a> {
    page: &'a Page,
    action: String,
    opener: &'static str,
    submit: &'static str,
    least: Role,
    style: Option<&'static str>,
    is_destructive: bool,
    presentation: Presentation,
    subject: String,
    back: String,
    hidden: Vec<(String, String)>,
    notes: Vec<Html>,
    fields: Vec<Field>,
}

#[derive(Clone, Copy, PartialEq)]
enum Presentation {
    /// A button that opens the dialog.
    Closed,
    /// The dialog, already open.
    Open,
    /// The form as part of the page.
    Inline,
    /// A button that submits at once.
    Button,
}

/// A visible field.
#[must_use]
pub struct Field {
    name: &'static str,
    label: &'static str,
    kind: Kind,
    value: String,
    is_required: bool,
}

enum Kind {
    /// With the values to suggest, each with a description.
    Text(Vec<(String, String)>),
    /// With the value of `autocomplete`.
    Secret(&'static str),
    Choice(Vec<(String, String)>),
    Check,
    Date,
    Time,
    /// With the name to type.
    Confirmation(String),
}

impl Page {
    /// A dialog for an operator. `opener` and `submit` identify the labels of its buttons.
    pub fn dialog(&self, call: &str, opener: &'static str, submit: &'static str) -> Dialog<'_> {
        Dialog {
            page: self,
            action: format!("/act/{call}"),
            opener,
            submit,
            least: Role::Operator,
            style: None,
            is_destructive: false,
            presentation: Presentation::Closed,
            subject: String::new(),
            back: self.link(&[]),
            hidden: Vec::new(),
            notes: Vec::new(),
            fields: Vec::new(),
        }
    }

    /// A button that runs a call without asking.
    pub fn button(&self, call: &str, label: &'static str) -> Dialog<'_> {
        Dialog { presentation: Presentation::Button, ..self.dialog(call, label, label) }
    }
}

impl Dialog<'_> {
    /// Submits to another handler than that of the calls.
    pub(crate) fn posting_to(self, path: &str) -> Self {
        Self { action: path.to_owned(), ..self }
    }

    pub fn role(self, least: Role) -> Self {
        Self { least, ..self }
    }

    pub(crate) fn for_administrators(self) -> Self {
        self.role(Role::Administrator)
    }

    /// Marks the main action of a page.
    pub fn primary(self) -> Self {
        Self { style: Some("primary"), ..self }
    }

    pub fn open(self) -> Self {
        Self { presentation: Presentation::Open, ..self }
    }

    pub(crate) fn inline(self) -> Self {
        Self { presentation: Presentation::Inline, ..self }
    }

    /// Names what the dialog acts on, under its title.
    pub fn about(self, subject: &str) -> Self {
        Self { subject: subject.to_owned(), ..self }
    }

    /// Names the subject, and submits it as `field`.
    pub(crate) fn acting_on(self, field: &'static str, subject: &str) -> Self {
        self.about(subject).hidden(field, subject)
    }

    /// The page to show after a refusal, and after success.
    pub fn back(self, refused: &str, done: &str) -> Self {
        Self { back: format!("{refused}#{done}"), ..self }
    }

    /// Returns to where an earlier form would have.
    pub(crate) fn returning(self, back: &str) -> Self {
        Self { back: back.to_owned(), ..self }
    }

    /// The page to show after success, instead of this one.
    pub fn then(self, done: &str) -> Self {
        let here = self.page.link(&[]);
        self.back(&here, done)
    }

    pub fn hidden(mut self, name: &str, value: impl ToString) -> Self {
        self.hidden.push((name.to_owned(), value.to_string()));
        self
    }

    pub fn field(mut self, field: Field) -> Self {
        self.fields.push(field);
        self
    }

    pub fn fields(mut self, fields: impl IntoIterator<Item = Field>) -> Self {
        self.fields.extend(fields);
        self
    }

    /// Explains the action, above the fields.
    pub fn help(mut self, id: &'static str) -> Self {
        self.notes.push(html! { p { (self.page.label(id)) } });
        self
    }

    /// Warns of a consequence, above the fields.
    pub fn warning(mut self, text: impl ToHtml) -> Self {
        self.notes.push(html! { p.danger { (text) } });
        Self { is_destructive: true, ..self }
    }

    /// Warns of a consequence, and has the user type a name. Call it after adding the other fields.
    pub fn danger(self, name: &str, warning: &'static str) -> Self {
        let text = self.page.label(warning);
        self.warning(text).field(Field::confirmation("console-type-to-confirm", name))
    }

    /// Where the form is sent for a dry run. A plan repeats the form, so none is offered for secrets or for several volumes.
    fn plan_path(&self) -> Option<String> {
        let call = self.action.strip_prefix("/act/").filter(|call| gemel_rpc::intent::changes(call))?;
        let mut names =
            self.fields.iter().map(|field| field.name).chain(self.hidden.iter().map(|(name, _)| &**name));
        (!names.any(|name| is_secret(name) || name == EACH))
            .then(|| super::plan_page::path(call, self.opener))
    }

    /// The same for the same dialog on every rendering of a page.
    fn id(&self) -> String {
        let mut hasher = DefaultHasher::new();
        (&self.action, self.opener, &self.subject, &self.hidden).hash(&mut hasher);
        format!("form-{:x}", hasher.finish())
    }
}

impl ToHtml for Dialog<'_> {
    fn append_html_to(&self, output: &mut Output) {
        output.push(self.render());
    }
}

impl Dialog<'_> {
    fn render(&self) -> Html {
        let page = self.page;
        if !page.may(self.least) {
            return html! {};
        }
        let id = self.id();
        let is_button = self.presentation == Presentation::Button;
        let refusal = if is_button { None } else { page.take_refusal(&id) };
        let is_dialog = matches!(self.presentation, Presentation::Closed | Presentation::Open);
        let error = refusal.map(|(_, error)| {
            let text = Html::from_already_escaped(error.to_owned());
            html! { p.notice.bad id={ (id) "-error" } role="alert" { (text) } }
        });
        let invalid =
            refusal.and_then(|(form, _)| self.fields.iter().position(|field| field.name == form.field));
        let style = if self.is_destructive { Some("danger") } else { (!is_button).then_some("primary") };
        let form = html! {
            form class=(if is_button { "button" } else { "act" }) method="post" action=(self.action) {
                (hidden(FORM_KEY, &page.session.form_key)) (hidden("back", &self.back))
                @if !is_button { (hidden(FORM_ID, &id)) }
                @for (name, value) in &self.hidden { (hidden(name, value)) }
                @for note in &self.notes { (note) }
                @if invalid.is_none() { @if let Some(error) = &error { (error) } }
                @for (index, field) in self.fields.iter().enumerate() {
                    @let typed = refusal.map(|(form, _)| form.value(field.name));
                    (field.render(page, &id, typed, invalid == Some(index)))
                    @if invalid == Some(index) { @if let Some(error) = &error { (error) } }
                }
                div.buttons {
                    // The first button is the one that Enter presses.
                    button class=[style.or(self.style)] { (page.label(self.submit)) }
                    @if let Some(path) = self.plan_path().filter(|_| is_dialog) {
                        button formaction=(path) formnovalidate { (page.label("console-show-plan")) }
                    }
                    @if is_dialog { button formmethod="dialog" formnovalidate { (page.label("console-cancel")) } }
                }
            }
        };
        if !is_dialog {
            return form;
        }
        let is_open = refusal.is_some() || self.presentation == Presentation::Open;
        let opener = page.label(self.opener);
        html! {
            @if self.presentation == Presentation::Closed {
                button type="button" class=[self.style] command="show-modal" commandfor=(id) { (opener) }
            }
            dialog id=(id) open[is_open] aria-labelledby={ (id) "-title" } data-key=(id) {
                h2 id={ (id) "-title" } { (opener.trim_end_matches('…')) }
                @if !self.subject.is_empty() { p.subject { (self.subject) } }
                (form)
            }
        }
    }
}

impl Field {
    fn new(name: &'static str, label: &'static str, kind: Kind) -> Self {
        Self { name, label, kind, value: String::new(), is_required: true }
    }

    /// `label` identifies a label. A field is required unless it is made [`optional`](Self::optional).
    pub fn text(name: &'static str, label: &'static str) -> Self {
        Self::new(name, label, Kind::Text(Vec::new()))
    }

    /// A text field that offers these values, each with a description.
    pub(crate) fn suggesting(name: &'static str, label: &'static str, values: Vec<(String, String)>) -> Self {
        Self::new(name, label, Kind::Text(values))
    }

    /// A password field, which is never filled in again. `purpose` is its `autocomplete` attribute.
    pub fn secret(name: &'static str, label: &'static str, purpose: &'static str) -> Self {
        Self::new(name, label, Kind::Secret(purpose))
    }

    /// A drop-down list of values, each with its text.
    pub fn choice<T: ToString>(
        name: &'static str,
        label: &'static str,
        values: impl IntoIterator<Item = (T, T)>,
    ) -> Self {
        let values = values.into_iter().map(|(value, text)| (value.to_string(), text.to_string()));
        Self::new(name, label, Kind::Choice(values.collect()))
    }

    pub fn check(name: &'static str, label: &'static str) -> Self {
        Self::new(name, label, Kind::Check)
    }

    pub fn date(name: &'static str, label: &'static str) -> Self {
        Self::new(name, label, Kind::Date)
    }

    /// A time in the browser's time zone, or in UTC without JavaScript.
    pub fn time(name: &'static str, label: &'static str) -> Self {
        Self::new(name, label, Kind::Time)
    }

    /// The field in which the user types `name` to confirm.
    pub(crate) fn confirmation(label: &'static str, name: &str) -> Self {
        Self::new("confirm", label, Kind::Confirmation(name.to_owned()))
    }

    pub fn value(self, value: impl ToString) -> Self {
        Self { value: value.to_string(), ..self }
    }

    pub(crate) fn optional(self) -> Self {
        Self { is_required: false, ..self }
    }

    fn render(&self, page: &Page, form: &str, typed: Option<&str>, is_invalid: bool) -> Html {
        let (name, required) = (self.name, self.is_required);
        let is_optional =
            !required && !matches!(self.kind, Kind::Check | Kind::Choice(_) | Kind::Confirmation(_));
        let label = html! { span { (page.label(self.label)) @if is_optional { " " small { (page.label("console-optional")) } } } };
        let value = typed.unwrap_or(&self.value);
        let invalid = is_invalid.then_some("true");
        let error = is_invalid.then(|| format!("{form}-error"));
        let input = |kind: &str, value: &str, purpose: &str, list: Option<&str>| {
            html! {
                input type=(kind) name=(name) value=(value) required[required] autocomplete=(purpose) list=[list]
                    step=[(kind == "datetime-local").then_some("1")] autocapitalize="none" spellcheck="false"
                    autofocus[is_invalid] aria-invalid=[invalid] aria-describedby=[&error];
            }
        };
        html! {
            @match &self.kind {
                Kind::Text(values) => {
                    @let list = format!("{form}-{name}");
                    label { (label) (input("text", value, "off", (!values.is_empty()).then_some(list.as_str()))) }
                    @if !values.is_empty() {
                        datalist id=(list) { @for (value, about) in values { option value=(value) { (about) } } }
                    }
                }
                Kind::Secret(purpose) => label { (label) (input("password", "", purpose, None)) },
                Kind::Date => label { (label) (input("date", value, "off", None)) },
                Kind::Time => label {
                    span { (label) " (" span.zone { "UTC" } ")" }
                    // Without the offset that the script has added.
                    (input("datetime-local", value.get(..19).unwrap_or(value), "off", None))
                },
                Kind::Confirmation(word) => label { span { (label) " " code { (word) } } (input("text", value, "off", None)) },
                Kind::Check => label.check { input type="checkbox" name=(name) value="on" checked[value == "on"]; (label) },
                Kind::Choice(values) => label {
                    (label)
                    select name=(name) autofocus[is_invalid] aria-invalid=[invalid] aria-describedby=[&error] {
                        @for (choice, text) in values { option value=(choice) selected[choice == value] { (text) } }
                    }
                },
            }
        }
    }
}

/// A field's value. A time has no zone if the browser runs no scripts; its label then says UTC.
pub(crate) fn with_zone(name: &str, value: &str) -> String {
    let is_in_utc = name == "at_ms" && value.contains('T') && !gemel_rpc::time::has_zone(value);
    format!("{value}{}", if is_in_utc { "Z" } else { "" })
}
