//! A page of a long list.

use serde::Deserialize;

/// Rows per page.
const PAGE_ROWS: usize = 50;
const PAGE_ROWS_MAX: usize = 200;

/// Selects the rows of a list.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Page {
    /// A part of the name, in any case.
    #[serde(default)]
    search: String,
    /// The page, from 0.
    #[serde(default)]
    page: usize,
    rows: Option<usize>,
}

impl Page {
    pub(crate) fn rows(&self) -> usize {
        self.rows.unwrap_or(PAGE_ROWS).clamp(1, PAGE_ROWS_MAX)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.search.is_empty() || name.to_lowercase().contains(&self.search.trim().to_lowercase())
    }

    /// The rows of this page.
    pub(crate) fn of<T>(&self, all: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        let first = self.page.saturating_mul(self.rows());
        all.into_iter().skip(first).take(self.rows())
    }
}
