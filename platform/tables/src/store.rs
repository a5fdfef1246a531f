//! [`Store`]: where tables are kept, and [`Folder`]: the prefix of one table in it.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A store of objects, whose names have `/` between their parts. Every call blocks for a limited time, and returns the
/// reason if it fails. A failed write may still take effect.
pub trait Store: Send + Sync {
    /// Stores an object, whole or not at all.
    fn put(&self, name: &str, content: Bytes) -> Result<(), String>;

    /// Stores an object if it has the content `expected`, or with `None` if it does not exist. Returns whether it did.
    fn put_if(&self, name: &str, expected: Option<&[u8]>, content: Bytes) -> Result<bool, String>;

    /// Reads a part of an object.
    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, String>;

    /// Some of the names in a folder that come after `after`, sorted and without the folder; none if there are no more.
    fn list(&self, folder: &str, after: &str) -> Result<Vec<String>, String>;

    /// Deletes an object, if it exists.
    fn delete(&self, name: &str) -> Result<(), String>;
}

/// An object in a [`Folder`]. A store reads only ranges, so each reference has the size.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Object {
    pub name: String,
    pub bytes: u64,
}

/// A folder of a store.
#[derive(Clone)]
pub(crate) struct Folder {
    pub store: Arc<dyn Store>,
    /// Its name in the store; empty for the whole store.
    pub path: String,
    /// Its address for readers, such as `s3://lake/tables`.
    pub url: String,
}

impl Folder {
    /// A folder in this one.
    pub(crate) fn child(&self, name: &str) -> Folder {
        Folder {
            store: Arc::clone(&self.store),
            path: self.path_of(name),
            url: self.url_of(name),
        }
    }

    pub(crate) fn path_of(&self, name: &str) -> String {
        match self.path.as_str() {
            "" => name.to_owned(),
            path => format!("{path}/{name}"),
        }
    }

    pub(crate) fn url_of(&self, name: &str) -> String {
        format!("{}/{name}", self.url)
    }

    /// The opposite of [`Folder::url_of`].
    pub(crate) fn name_of<'a>(&self, url: &'a str) -> Result<&'a str, String> {
        let name = url
            .strip_prefix(&self.url)
            .and_then(|rest| rest.strip_prefix('/'));
        name.ok_or_else(|| format!("the table at {} refers to {url}, which is outside it", self.url))
    }

    /// Writes a new object, named `KIND/NUMBER-RANDOM.ENDING`. No other writer chooses the same name.
    pub(crate) fn add(
        &self,
        kind: &str,
        number: i64,
        ending: &str,
        content: impl Into<Bytes>,
    ) -> Result<Object, String> {
        let content: Bytes = content.into();
        let name = format!("{kind}/{number:010}-{:016x}.{ending}", rand::random::<u64>());
        let bytes = content.len() as u64;
        self.store.put(&self.path_of(&name), content)?;
        Ok(Object { name, bytes })
    }

    pub(crate) fn read(&self, object: &Object) -> Result<Bytes, String> {
        self.store.get(&self.path_of(&object.name), 0..object.bytes)
    }

    /// Calls `visit` with the name and number of each object that [`Folder::add`] made, up to the number `last`.
    pub(crate) fn each(
        &self,
        kind: &str,
        last: i64,
        visit: &mut dyn FnMut(&str, i64) -> Result<(), String>,
    ) -> Result<(), String> {
        let (folder, mut after) = (self.path_of(kind), String::new());
        loop {
            let mut names = self.store.list(&folder, &after)?;
            for name in &names {
                match number_of(name) {
                    Some(number) if number > last => return Ok(()),
                    Some(number) => visit(&format!("{kind}/{name}"), number)?,
                    None => {}
                }
            }
            match names.pop() {
                Some(name) => after = name,
                None => return Ok(()),
            }
        }
    }
}

/// The number in a file's name; `None` for the files of other programs, such as an external catalog.
pub(crate) fn number_of(name: &str) -> Option<i64> {
    let (number, random) = name.split_once('.')?.0.split_once('-')?;
    let is_own = number.len() == 10 && random.len() == 16 && u64::from_str_radix(random, 16).is_ok();
    number.parse().ok().filter(|_| is_own)
}
