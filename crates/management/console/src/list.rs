//! A table with search, sorting and pages. Its state is in the page's query, and only the visible rows are rendered.

use maud::{Html, html};

use super::html::hidden;
use super::layout::Page;
use gemel_message::message;

/// The numbers of rows per page that the user can choose.
const PAGE_SIZES: [usize; 2] = [50, 200];

/// What a column sorts by.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Number(u64),
    /// Runs of text, each with the number that follows it, so that `vm-2` comes before `vm-10`.
    Text(Vec<(String, u128)>),
}

impl Key {
    fn text(text: &str) -> Self {
        let mut runs = Vec::new();
        let mut rest = text;
        while !rest.is_empty() {
            let (letters, after) =
                rest.split_at(rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len()));
            let (digits, after) =
                after.split_at(after.find(|c: char| !c.is_ascii_digit()).unwrap_or(after.len()));
            runs.push((letters.to_lowercase(), digits.parse().unwrap_or(0)));
            rest = after;
        }
        Self::Text(runs)
    }
}

/// The name of a sort order in the query, and an item's key in that order.
type Order<T> = (&'static str, Box<dyn Fn(&T) -> Key>);

pub struct Column<T> {
    title: Html,
    order: Option<Order<T>>,
    is_largest_first: bool,
}

impl<T: 'static> Column<T> {
    pub fn plain(title: impl maud::ToHtml) -> Self {
        Self { title: title.to_html(), order: None, is_largest_first: false }
    }

    pub(crate) fn by_text(title: &str, name: &'static str, text: fn(&T) -> &str) -> Self {
        Self { order: Some((name, Box::new(move |item| Key::text(text(item))))), ..Self::plain(title) }
    }

    pub(crate) fn by_smallest(title: &str, name: &'static str, number: fn(&T) -> u64) -> Self {
        Self { order: Some((name, Box::new(move |item| Key::Number(number(item))))), ..Self::plain(title) }
    }

    /// Sorts in descending order, until the user reverses that.
    pub(crate) fn by_largest(title: &str, name: &'static str, number: fn(&T) -> u64) -> Self {
        Self { is_largest_first: true, ..Self::by_smallest(title, name, number) }
    }
}

/// A row, with a key that identifies it across refreshes.
pub type Row = (String, Vec<Html>);

/// Whether all words of the page's search occur in `text`.
pub fn matches(page: &Page, text: &str) -> bool {
    let text = text.to_lowercase();
    page.query.get("search").to_lowercase().split_whitespace().all(|word| text.contains(word))
}

/// The search field. `kept` names the other query parameters that it keeps.
pub fn search(page: &Page, placeholder: &'static str, kept: &[&str]) -> Html {
    html! {
        form.search method="get" action=(page.path()) role="search" {
            @for name in kept.iter().chain(&["sort", "rows"]) {
                @if !page.query.get(name).is_empty() { (hidden(name, page.query.get(name))) }
            }
            input type="search" name="search" value=(page.query.get("search"))
                placeholder=(page.label(placeholder)) aria-label=(page.label("console-search"));
            button { (page.label("console-search")) }
        }
    }
}

/// One page of `items`, which the caller has filtered. The default order is that of the first column that has one.
pub fn list<T>(
    page: &Page,
    title: &str,
    mut items: Vec<&T>,
    columns: &[Column<T>],
    row: impl Fn(&T) -> Row,
) -> Html {
    if items.is_empty() {
        let is_searched = !page.query.get("search").is_empty();
        return html! { p.empty { (page.label(if is_searched { "console-no-match" } else { "console-none" })) } };
    }
    let wanted = page.query.get("sort");
    let mut sortable =
        columns.iter().filter_map(|column| Some((column.order.as_ref()?, column.is_largest_first)));
    let chosen = sortable.clone().find(|((name, _), _)| *name == wanted.trim_start_matches('-'));
    let current = chosen.map(|(order, _)| (order, wanted.starts_with('-'))).or_else(|| sortable.next());
    let (order, is_descending) =
        (current.map(|(order, _)| order), current.is_some_and(|(_, is_descending)| is_descending));
    if let Some((_, key)) = order {
        items.sort_by_cached_key(|item| key(item));
    }
    if is_descending {
        items.reverse();
    }
    let window = Window::new(items.len(), page.query.get("rows"), page.query.get("page"));
    let heading = |column: &Column<T>| {
        let Some((name, _)) = column.order else { return html! { th scope="col" { (column.title) } } };
        let is_current = order.is_some_and(|(current, _)| *current == name);
        let is_next_descending = if is_current { !is_descending } else { column.is_largest_first };
        let next = if is_next_descending { format!("-{name}") } else { name.to_owned() };
        let direction = is_current.then_some(if is_descending { "descending" } else { "ascending" });
        html! {
            th scope="col" aria-sort=[direction] { a href=(page.link(&[("sort", &next), ("page", "")])) { (column.title) } }
        }
    };
    html! {
        div.wide tabindex="0" role="region" aria-label=(title) {
            table {
                thead { tr { @for column in columns { (heading(column)) } } }
                tbody {
                    @for (key, cells) in items[window.start..window.end].iter().map(|item| row(item)) {
                        tr data-key=(key) { @for cell in cells { td { (cell) } } }
                    }
                }
            }
        }
        @if items.len() > PAGE_SIZES[0] { (pager(page, &window, items.len())) }
    }
}

/// The rows of one page.
#[derive(Debug, PartialEq)]
struct Window {
    /// From 1.
    number: usize,
    size: usize,
    start: usize,
    end: usize,
}

impl Window {
    /// A page beyond the end is the last one, because a list may have shrunk since the link was made.
    fn new(total: usize, size: &str, number: &str) -> Self {
        let size = size.parse().ok().filter(|size| PAGE_SIZES.contains(size)).unwrap_or(PAGE_SIZES[0]);
        let number = number.parse().unwrap_or(1).clamp(1, total.div_ceil(size).max(1));
        let start = (number - 1) * size;
        Self { number, size, start, end: total.min(start + size) }
    }
}

fn pager(page: &Page, window: &Window, total: usize) -> Html {
    let to = |number: usize| page.link(&[("page", &number.to_string())]);
    html! {
        nav.pager aria-label=(page.label("console-pages")) {
            span { (page.text(&message!("console-rows-shown", first = window.start + 1, last = window.end, total))) }
            @for size in PAGE_SIZES.into_iter().filter(|size| *size != window.size) {
                a href=(page.link(&[("rows", &size.to_string()), ("page", "")])) {
                    (page.text(&message!("console-rows-per-page", count = size)))
                }
            }
            @if window.number > 1 { a.button rel="prev" href=(to(window.number - 1)) { (page.label("console-previous")) } }
            @if window.end < total { a.button rel="next" href=(to(window.number + 1)) { (page.label("console-next")) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_names_sort_by_value() {
        let mut names = ["vm-10", "VM-2", "db", "vm-2-b", "10", "9"];
        names.sort_by_key(|name| Key::text(name));
        assert_eq!(names, ["9", "10", "db", "VM-2", "vm-2-b", "vm-10"]);
    }

    #[test]
    fn any_page_number_selects_rows_that_exist() {
        let rows = |total, size, number| {
            let window = Window::new(total, size, number);
            window.start..window.end
        };
        assert_eq!(rows(120, "", ""), 0..50);
        assert_eq!(rows(120, "", "3"), 100..120);
        assert_eq!(rows(120, "", "99"), 100..120);
        assert_eq!(rows(120, "200", "0"), 0..120);
        assert_eq!(rows(120, "1000000", "-1"), 0..50);
        assert_eq!(rows(0, "", "2"), 0..0);
    }
}
