//! A fact that only this node knows, and that must outlast a restart. It is a JSON file in the state directory.
//!
//! A damaged file gives the default value, and is set aside for [`damaged_files`] to find. A failed save is repeated by the next
//! one; a state directory that cannot be written has an alert of its own.

use std::ops::DerefMut;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::Serialize;
use serde::de::DeserializeOwned;

use gemel_base::sync::Mutex;
use gemel_peer::authority::write_secret;

/// Such a fact. The default has no file.
#[derive(Default)]
pub struct Remembered<T>(Arc<Inner<T>>);

#[derive(Default)]
struct Inner<T> {
    value: Mutex<T>,
    path: Option<PathBuf>,
    /// The file's contents. Locked while it is written, so that older contents are never written last.
    saved: Mutex<String>,
    is_save_queued: AtomicBool,
}

impl<T: Default + Serialize + DeserializeOwned + Send + 'static> Remembered<T> {
    /// Reads the file `name`.
    pub fn load(state_dir: &Path, name: &str) -> Self {
        let path = state_dir.join(name);
        let read = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let value: T = read.unwrap_or_else(|| {
            // This fails if there is no file.
            _ = std::fs::rename(&path, path.with_extension(DAMAGED));
            T::default()
        });
        let saved = Mutex::new(encode(&value));
        Self(Arc::new(Inner {
            value: Mutex::new(value),
            path: Some(path),
            saved,
            is_save_queued: false.into(),
        }))
    }

    /// The value. The next save includes any change to it.
    pub fn lock(&self) -> impl DerefMut<Target = T> {
        self.0.value.lock()
    }

    /// Changes the value, and saves it in the background.
    pub fn update<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let (result, inner) = (change(&mut self.lock()), self.0.clone());
        if inner.path.is_some() && !inner.is_save_queued.swap(true, Ordering::SeqCst) {
            tokio::task::spawn_blocking(move || inner.save());
        }
        result
    }

    /// Saves the value if it has changed.
    pub async fn save(&self) {
        let inner = self.0.clone();
        _ = tokio::task::spawn_blocking(move || inner.save()).await;
    }
}

impl<T: Serialize> Inner<T> {
    fn save(&self) {
        let mut saved = self.saved.lock();
        self.is_save_queued.store(false, Ordering::SeqCst);
        let text = encode(&*self.value.lock());
        if text != *saved && self.path.as_ref().is_some_and(|path| write_secret(path, &text).is_ok()) {
            *saved = text;
        }
    }
}

/// The files that could not be read at some start, and that no one has deleted since.
pub fn damaged_files(state_dir: &Path) -> Vec<PathBuf> {
    let paths = state_dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == DAMAGED)).collect()
}

const DAMAGED: &str = "json-damaged";

fn encode(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("plain values always encode")
}
