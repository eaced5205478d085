//! The stored layout of formats before 24, which keep parts of a record in tables beside it. Members that run 1.1.0 read the
//! snapshots of this one, so the layout is written too, until the format is raised.

use serde::de::Error;
use serde_json::{Map, Value, json};

/// Where a field of records is stored. Places are JSON pointers.
struct Table {
    records: &'static str,
    /// What the key of a record has before its key in the table.
    prefix: &'static str,
    field: &'static str,
    place: &'static str,
    /// Whether the table is a list of the keys whose field is true.
    is_list: bool,
}

/// Moves the parts of records into their tables.
pub(super) fn with_tables(mut state: Value) -> Value {
    for table in TABLES {
        let records = state.pointer_mut(table.records).and_then(Value::as_object_mut).into_iter().flatten();
        let parts = records.filter_map(|(key, record)| {
            Some((key.strip_prefix(table.prefix)?.to_owned(), take(record, table.field)?))
        });
        let parts = Map::from_iter(parts);
        let listed = |key: &String| key.parse::<u32>().map_or_else(|_| json!(key), Value::from);
        if !parts.is_empty() {
            let stored =
                if table.is_list { parts.keys().map(listed).collect() } else { Value::Object(parts) };
            put(&mut state, table.place, stored);
        }
    }
    for record in volumes(&mut state) {
        rename(record, "/deletion/unix_ms", "/deleted_unix_ms");
        take(record, "/deletion");
        rename(record, "/retirement", RETIREMENT);
    }
    take(&mut state, HOSTS);
    for (new, old) in MOVED {
        rename(&mut state, new, old);
    }
    for (parent, key, empty) in [
        ("/compression", "is_default", json!(false)),
        ("/compression", "volumes", json!({})),
        ("/hosts/nvme", "volumes", json!([])),
        ("/hosts/nvme", "portals", json!({})),
    ] {
        if let Some(Value::Object(required)) = state.pointer_mut(parent) {
            required.entry(key).or_insert(empty);
        }
    }
    state
}

/// Moves the contents of the tables into their records. What they say of a record that is gone is dropped.
pub(super) fn without_tables(bytes: &[u8]) -> serde_json::Result<Vec<u8>> {
    let mut state: Value = serde_json::from_slice(bytes)?;
    for table in TABLES {
        let key = |listed: Value| listed.as_str().map_or_else(|| listed.to_string(), str::to_owned);
        let parts = match take(&mut state, table.place) {
            None => continue,
            Some(Value::Array(keys)) if table.is_list => {
                keys.into_iter().map(|listed| (key(listed), json!(true))).collect()
            }
            Some(Value::Object(parts)) if !table.is_list => parts,
            Some(_) => return Err(Error::custom(format_args!("invalid type at {}", table.place))),
        };
        for (key, part) in parts {
            let record = format!("{}/{}{key}", table.records, table.prefix);
            if table.field == "/initiators" || state.pointer(&record).is_some() {
                put(&mut state, &(record + table.field), part);
            }
        }
    }
    for record in volumes(&mut state) {
        rename(record, "/deleted_unix_ms", "/deletion/unix_ms");
        rename(record, RETIREMENT, "/retirement");
    }
    for (new, old) in MOVED {
        rename(&mut state, old, new);
    }
    serde_json::to_vec(&state)
}

fn volumes(state: &mut Value) -> impl Iterator<Item = &mut Value> {
    state.pointer_mut(VOLUMES).and_then(Value::as_object_mut).into_iter().flat_map(Map::values_mut)
}

fn rename(root: &mut Value, from: &str, to: &str) {
    if let Some(value) = take(root, from) {
        put(root, to, value);
    }
}

fn take(root: &mut Value, place: &str) -> Option<Value> {
    let (parent, key) = place.rsplit_once('/')?;
    root.pointer_mut(parent)?
        .as_object_mut()?
        .remove(&key.replace("~1", "/"))
        .filter(|value| !value.is_null())
}

/// Creates the objects on the way. A state that has something else there fails to parse anyway.
fn put(root: &mut Value, place: &str, value: Value) {
    let mut keys = place.split('/').skip(1).map(|key| key.replace("~1", "/"));
    if let Some(slot) =
        keys.try_fold(root, |parent, key| Some(parent.as_object_mut()?.entry(key).or_insert(json!({}))))
    {
        *slot = value;
    }
}

const fn map(records: &'static str, field: &'static str, place: &'static str) -> Table {
    Table { records, prefix: "", field, place, is_list: false }
}

const fn list(records: &'static str, field: &'static str, place: &'static str) -> Table {
    Table { is_list: true, ..map(records, field, place) }
}

const VOLUMES: &str = "/volumes";
const RETIREMENT: &str = "/labels/csi.gemel.io~1deleted";
const HOSTS: &str = "/host_records";
/// The initiators come before the other parts of hosts, because every host and group has them.
const TABLES: [Table; 20] = [
    map(VOLUMES, "/compress", "/compression/volumes"),
    list(VOLUMES, "/is_nvme", "/hosts/nvme/volumes"),
    list(VOLUMES, "/is_formatting", "/formatting"),
    map(VOLUMES, "/replication", "/replications"),
    map(VOLUMES, "/role_history", "/deferred/third_site/histories"),
    map(VOLUMES, "/former_policies", "/former_policies"),
    map(VOLUMES, "/deleted_snapshots", "/deferred/snapshots"),
    map(VOLUMES, "/rollback", "/deferred/rollbacks"),
    map(VOLUMES, "/migration", "/deferred/migrations"),
    map(VOLUMES, "/former_replica", "/deferred/former_replicas"),
    list(VOLUMES, "/deletion/is_purge", "/deferred/purged"),
    map(VOLUMES, "/deletion/retained", "/deferred/retained"),
    map("/nodes", "/nvme_portals", "/hosts/nvme/portals"),
    Table { prefix: "host:", ..map(HOSTS, "/initiators", "/hosts/initiators") },
    Table { prefix: "group:", ..map(HOSTS, "/initiators", "/host_groups") },
    Table { prefix: "group:", ..map(HOSTS, "/hosts", "/hosts/groups") },
    map(HOSTS, "/chap", "/hosts/chap"),
    map(HOSTS, "/target", "/hosts/targets"),
    map(HOSTS, "/scope", "/scopes/owners"),
    list(HOSTS, "/has_foreign_chap", "/scopes/foreign_chap"),
];
/// The other fields that have a new place, and their old one.
const MOVED: [(&str, &str); 2] =
    [("/compresses_new_volumes", "/compression/is_default"), ("/former_chap", "/hosts/former_chap")];
