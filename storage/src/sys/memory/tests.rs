//! What the file system in memory keeps after a kill, after a power cut, and on a full disk.

use super::*;

fn read(fs: &MemoryFs, path: &str) -> io::Result<Vec<u8>> {
    super::super::read_all(fs, Path::new(path), usize::MAX)
}

#[test]
fn a_power_cut_keeps_what_was_synced_and_a_kill_keeps_all() {
    for seed in 0..50 {
        let fs = MemoryFs::new();
        fs.create_dir(Path::new("/d")).unwrap();
        fs.sync_dir(Path::new("/")).unwrap();
        let file = fs.open(Path::new("/d/f"), Mode::Create).unwrap();
        fs.sync_dir(Path::new("/d")).unwrap();
        file.write_at(0, &[Bytes::from_static(b"sure")]).unwrap();
        file.sync_data().unwrap();
        file.write_at(4, &[Bytes::from_static(b"perhaps")]).unwrap();
        let fs = fs.kill();
        assert_eq!(read(&fs, "/d/f").unwrap(), b"sureperhaps");
        assert!(file.len().is_err(), "a handle of the dead process");
        let fs = fs.power_cut(seed);
        let left = read(&fs, "/d/f").unwrap();
        let whole = b"sureperhaps".starts_with(&left[..]);
        let without_a_sector = left == b"sure\0\0\0\0\0\0\0";
        assert!(
            left.starts_with(b"sure") && (whole || without_a_sector),
            "seed {seed}"
        );
    }
}

#[test]
fn a_name_is_durable_only_after_its_directory_is_synced() {
    let lost = (0..50).filter(|seed| {
        let fs = MemoryFs::new();
        fs.open(Path::new("/f"), Mode::Create)
            .unwrap()
            .sync_data()
            .unwrap();
        !fs.power_cut(*seed).exists(Path::new("/f")).unwrap()
    });
    let lost = lost.count();
    assert!(lost > 0 && lost < 50);
}

#[test]
fn a_full_disk_takes_what_fits() {
    let fs = MemoryFs::new();
    fs.set_capacity(3);
    let file = fs.open(Path::new("/f"), Mode::Create).unwrap();
    let error = file.write_at(0, &[Bytes::from_static(b"abcdef")]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::StorageFull);
    assert_eq!(read(&fs, "/f").unwrap(), b"abc");
    assert!(file.reserve(0, 4).is_err());
}
