//! The search for a seed that finds a planted bug.
//!
//! Which seeds find a bug changes with the broker, so no test names one. But a search can take minutes, and a seed that has
//! found a bug often finds it again: it chooses the same layout and faults. So each test keeps its last finds in a file of
//! the folder `$KLAMM_BUG_SEEDS`, and tries those first. Without the variable, or the file, it only takes longer.

use std::path::{Path, PathBuf};

/// How many finds are kept for each search.
const FINDS_MAX: usize = 8;

/// Returns a seed among `seeds` for which `finds` holds. `name` is that of the search, and of its file.
pub(crate) fn first_find(
    name: &str,
    seeds: impl Iterator<Item = u64>,
    finds: impl FnMut(u64) -> bool,
) -> Option<u64> {
    let file = std::env::var_os("KLAMM_BUG_SEEDS").map(|folder| PathBuf::from(folder).join(name));
    first_find_with(file.as_deref(), seeds, finds)
}

fn first_find_with(
    file: Option<&Path>,
    seeds: impl Iterator<Item = u64>,
    mut finds: impl FnMut(u64) -> bool,
) -> Option<u64> {
    let text = file.and_then(|file| std::fs::read_to_string(file).ok());
    let mut earlier: Vec<u64> = text.unwrap_or_default().lines().flat_map(str::parse).collect();
    let mut seeds: Vec<u64> = seeds.collect();
    seeds.sort_by_key(|seed| earlier.iter().position(|find| find == seed).unwrap_or(usize::MAX));
    let found = seeds.into_iter().find(|&seed| finds(seed))?;
    if let Some(file) = file {
        earlier.retain(|&find| find != found);
        earlier.insert(0, found);
        earlier.truncate(FINDS_MAX);
        if let Err(error) = write_finds(file, &earlier) {
            println!("{} cannot keep seed {found}: {error}", file.display());
        }
    }
    Some(found)
}

fn write_finds(file: &Path, finds: &[u64]) -> std::io::Result<()> {
    file.parent().map(std::fs::create_dir_all).transpose()?;
    let lines: Vec<String> = finds.iter().map(u64::to_string).collect();
    std::fs::write(file, lines.join("\n"))
}

#[test]
fn earlier_finds_are_tried_first_and_then_all_other_seeds() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("seeds/bug");
    let tried_for = |seeds: std::ops::Range<u64>, finding: u64| {
        let mut tried = Vec::new();
        let found = first_find_with(Some(&file), seeds.clone(), |seed| {
            tried.push(seed);
            seed == finding
        });
        assert_eq!(found, seeds.contains(&finding).then_some(finding));
        tried
    };
    assert_eq!(tried_for(0..5, 2), [0, 1, 2]);
    assert_eq!(tried_for(0..5, 2), [2]);
    assert_eq!(tried_for(0..5, 3), [2, 0, 1, 3]);
    assert_eq!(tried_for(0..5, 9), [3, 2, 0, 1, 4]);
    // A find outside of the test's range does not count.
    assert_eq!(tried_for(0..3, 3), [2, 0, 1]);
}
