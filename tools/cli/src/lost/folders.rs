//! Finds the folders of losses. `storage/src/log_dir/losses.rs` defines their names.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::reader::batches_in;

const LOSSES_DIR: &str = "klamm-lost";

/// The folder of one loss, or a copy of a partition's folder.
#[derive(Debug)]
pub(crate) struct LossFolder {
    pub path: PathBuf,
    pub topic: String,
    pub partition: i32,
    /// The segments may have other records too, such as deleted ones. `None` for a partition's folder.
    pub offsets: Option<Range<i64>>,
    pub lost_ms: Option<i64>,
    /// In the order of their offsets. There are none if the files were missing.
    pub segments: Vec<PathBuf>,
}

impl LossFolder {
    /// Parses `TOPIC-PARTITION.FROM.TO.MS.KIND` or `TOPIC-PARTITION`. The spare folder of a drill is no loss.
    fn from_name(path: &Path) -> Option<LossFolder> {
        let name = path.file_name()?.to_str()?;
        let (topic, rest) = name.rsplit_once('-')?;
        let (partition, offsets, lost_ms) = match Vec::from_iter(rest.split('.'))[..] {
            [partition] => (partition, None, None),
            [partition, start, end, ms, "missing" | "truncated"] => {
                let offsets = start.parse().ok()?..end.parse().ok()?;
                (partition, Some(offsets), Some(ms.parse().ok()?))
            }
            _ => return None,
        };
        Some(LossFolder {
            path: path.to_owned(),
            topic: topic.to_owned(),
            partition: partition.parse().ok()?,
            offsets,
            lost_ms,
            segments: Vec::new(),
        })
    }

    /// A truncation inside a batch removes all of it, but the folder's name has the offset that was asked for.
    fn with_segments(mut self, segments: Vec<PathBuf>) -> LossFolder {
        if let Some(offsets) = &mut self.offsets
            && let Some(Ok(first)) = segments.first().and_then(|path| batches_in(path).next())
            && first.header().last_offset() >= offsets.start
        {
            offsets.start = offsets.start.min(first.header().base_offset);
        }
        LossFolder { segments, ..self }
    }

    pub(crate) fn size_bytes(&self) -> io::Result<u64> {
        let sizes = self.segments.iter().map(|segment| Ok(segment.metadata()?.len()));
        sizes.sum()
    }
}

/// The losses in a log directory or its `klamm-lost`, or the one folder that `dir` is.
pub(crate) fn find_losses(dir: &Path) -> io::Result<Vec<LossFolder>> {
    // A log directory such as `data-1` has the name of a partition, but no segments.
    let segments = segments_in(dir)?;
    if let Some(folder) = LossFolder::from_name(dir)
        && (folder.offsets.is_some() || !segments.is_empty())
    {
        return Ok(vec![folder.with_segments(segments)]);
    }
    let inner = dir.join(LOSSES_DIR);
    let mut losses = Vec::new();
    for path in sorted_entries(if inner.try_exists()? { &inner } else { dir })? {
        if let Some(folder) = LossFolder::from_name(&path)
            && folder.offsets.is_some()
        {
            let segments = segments_in(&path)?;
            losses.push(folder.with_segments(segments));
        }
    }
    Ok(losses)
}

fn segments_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let base_offset = |path: &Path| {
        path.file_name()?
            .to_str()?
            .strip_suffix(".log")?
            .parse::<i64>()
            .ok()
    };
    let mut paths = sorted_entries(dir)?;
    paths.retain(|path| base_offset(path).is_some());
    Ok(paths)
}

fn sorted_entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = dir.read_dir()?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}
