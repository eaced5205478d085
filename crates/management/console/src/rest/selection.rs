//! Filters and pages of lists, and single items, taken from the complete response of a call.
//!
//! A page's cursor is the key of its last item, so a client that pages while others create and delete sees every
//! lasting item exactly once.

use serde_json::Value;

use super::Texts;
use gemel_api::calls::routes::{Route, Shape, Step};
use gemel_message::{Message, message};
use gemel_rpc::schema::{Field, Kind};

/// The largest page.
pub(crate) const MAX_LIMIT: usize = 10_000;

/// The parameters of a request that apply to the call's response.
#[derive(Debug, Default)]
pub struct Selection {
    /// For a list, the values that fields must have. For an item, the path parameters.
    wanted: Texts,
    limit: Option<usize>,
    after: Option<String>,
}

impl Selection {
    /// Takes the parameters that are not for the call out of `fields`.
    ///
    /// # Errors
    /// If one of them has an invalid value.
    pub fn take(route: &Route, fields: &mut Texts) -> Result<Self, Message> {
        let mut selection = Self::default();
        match route.shape {
            Shape::Item(_) => {
                selection.wanted = fields.clone();
                let is_for_call = |name: &str| {
                    route
                        .request()
                        .is_some_and(|request| request.fields.iter().any(|field| field.name == name))
                };
                fields.retain(|(name, _)| {
                    is_for_call(name) || route.parameters().all(|parameter| parameter != name)
                });
            }
            Shape::List { .. } => {
                let filters = route.filters();
                for (name, value) in std::mem::take(fields) {
                    match (name.as_str(), filters.iter().find(|field| field.name == name)) {
                        ("limit", _) => {
                            let limit = value.parse().ok().filter(|limit| (1..=MAX_LIMIT).contains(limit));
                            selection.limit =
                                Some(limit.ok_or_else(|| message!("rest-limit-invalid", most = MAX_LIMIT))?);
                        }
                        ("after", _) => selection.after = Some(value),
                        (_, Some(field)) => selection.wanted.push((name, checked(field, value)?)),
                        (_, None) => fields.push((name, value)),
                    }
                }
            }
            _ => {}
        }
        Ok(selection)
    }

    /// The route's response. `None` if the item does not exist.
    pub fn apply(&self, route: &Route, mut answer: Value) -> Option<Value> {
        match route.shape {
            Shape::Item(steps) => steps.iter().try_fold(answer, |answer, step| self.item(answer, step)),
            Shape::List { field, key } => {
                let Value::Array(mut items) = answer[field].take() else { return None };
                items.retain(|item| self.wanted.iter().all(|(name, value)| text(&item[name]) == *value));
                answer["total"] = items.len().into();
                answer["next"] = self.page(&mut items, key).into();
                answer[field] = items.into();
                Some(answer)
            }
            _ => Some(answer),
        }
    }

    fn item(&self, mut answer: Value, (list, fields): &Step) -> Option<Value> {
        let given =
            |parameter: &str| self.wanted.iter().find(|(name, _)| name == parameter).map(|(_, value)| value);
        // iSCSI names are stored in lower case. Only the names of snapshots have upper case.
        let is_same = if *list == "snapshots" { str::eq } else { str::eq_ignore_ascii_case };
        let is_it = |item: &&mut Value| {
            fields.iter().all(|(parameter, field)| {
                given(parameter).is_some_and(|value| is_same(value, &text(&item[field])))
            })
        };
        answer[list].as_array_mut()?.iter_mut().find(is_it).map(Value::take)
    }

    /// Reduces `items` to the page, and returns the cursor of the next one. A list that is not paged keeps its order.
    fn page(&self, items: &mut Vec<Value>, key: &[&str]) -> Option<String> {
        if self.limit.is_none() && self.after.is_none() {
            return None;
        }
        let cursor = |item: &Value| key.iter().map(|field| text(&item[field])).collect::<Vec<_>>().join(",");
        items.retain(|item| self.after.as_ref().is_none_or(|after| cursor(item) > *after));
        items.sort_by_cached_key(cursor);
        let limit = self.limit.filter(|limit| *limit < items.len())?;
        items.truncate(limit);
        items.last().map(cursor)
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Rejects a filter that no item could match, because that is a typing error.
fn checked(field: &Field, value: String) -> Result<String, Message> {
    let values = match field.kind {
        Kind::YesNo => &["true", "false"][..],
        Kind::Word(words) => words,
        _ => return Ok(value),
    };
    if values.contains(&value.as_str()) {
        return Ok(value);
    }
    Err(message!("rest-filter-invalid", field = field.name, values = values.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_api::calls::routes::ROUTES;
    use serde_json::json;

    fn select(name: &str, query: &[(&str, &str)], answer: &Value) -> Result<Option<Value>, Message> {
        let route = ROUTES.iter().find(|route| route.name == name).unwrap();
        let mut fields =
            query.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Ok(Selection::take(route, &mut fields)?.apply(route, answer.clone()))
    }

    #[test]
    fn paging_returns_every_lasting_item_once_while_others_come_and_go() {
        let list = |names: &[&str]| json!({ "volumes": names.iter().map(|name| json!({ "name": name })).collect::<Vec<_>>() });
        let first = select("list_volumes", &[("limit", "2")], &list(&["d", "b", "c", "e"])).unwrap().unwrap();
        assert_eq!(first, json!({ "volumes": [{ "name": "b" }, { "name": "c" }], "total": 4, "next": "c" }));
        let query = [("limit", "2"), ("after", "c")];
        let second = select("list_volumes", &query, &list(&["d", "a", "e"])).unwrap().unwrap();
        assert_eq!(
            second,
            json!({ "volumes": [{ "name": "d" }, { "name": "e" }], "total": 3, "next": null })
        );
        let all = select("list_volumes", &[], &list(&["d", "b"])).unwrap().unwrap();
        assert_eq!(all["volumes"], list(&["d", "b"])["volumes"]);
        assert!(select("list_volumes", &[("limit", "0")], &all).is_err());
    }

    #[test]
    fn a_list_is_filtered_by_the_fields_of_its_items() {
        let answer = json!({ "volumes": [
            { "name": "a", "state": "solo", "mirrored": true },
            { "name": "b", "state": "solo", "mirrored": false },
            { "name": "c", "state": "in-sync", "mirrored": true },
        ] });
        let found =
            select("list_volumes", &[("state", "solo"), ("mirrored", "true")], &answer).unwrap().unwrap();
        assert_eq!((&found["total"], &found["volumes"][0]["name"]), (&json!(1), &json!("a")));
        let refused = select("list_volumes", &[("state", "alone")], &answer).unwrap_err();
        assert!(refused.contains("in-sync"), "{refused}");
    }

    #[test]
    fn an_item_is_selected_step_by_step() {
        let answer =
            json!({ "users": [{ "name": "a", "tokens": [] }, { "name": "b", "tokens": [{ "name": "t" }] }] });
        let token = |user| select("get_api_token", &[("user", user), ("name", "t")], &answer).unwrap();
        assert_eq!((token("b"), token("a"), token("c")), (Some(json!({ "name": "t" })), None, None));
    }
}
