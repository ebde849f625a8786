//! Tests of files that an older or a newer release has written.

use std::sync::Arc;

use steadfast_base::format::FORMAT;
use steadfast_replication::storage::memory::MemoryDisk;
use steadfast_replication::storage::{
    DamagePolicy, HistoryReader, LogConfig, Salvage, StoreError, check_directory, open,
    remove_history,
};

use super::closed_log;
use super::log_harness::{SMALL_SEGMENTS, run};

/// Sets the format number in the envelope at the start of a file, and corrects its checksum.
fn set_format(file: &mut [u8], format: u8) {
    file[7] = format;
    let end = 12 + u32::from_le_bytes(file[8..12].try_into().expect("four bytes")) as usize;
    let checksum = crc32fast::hash(&file[..end]);
    file[end..end + 4].copy_from_slice(&checksum.to_le_bytes());
}

/// This holds even for a file that recovery would not read, and if the directory is also damaged.
#[test]
fn file_in_another_format_is_reported_and_nothing_is_changed() {
    run(async {
        let (mut files, _) = closed_log(true).await;
        let segment = files.keys().find(|name| name.starts_with("log-")).expect("a log").clone();
        files.insert("history-log-0000000000000001".to_owned(), files[&segment].clone());
        files.remove("spare");
        let config = LogConfig { damage: DamagePolicy::Quarantine, ..SMALL_SEGMENTS };
        let cases =
            [(FORMAT - 1, false), (FORMAT - 1, true), (FORMAT + 1, false), (FORMAT + 1, true)];
        for (name, (format, is_damaged)) in files.keys().flat_map(|name| cases.map(|it| (name, it)))
        {
            let mut files = files.clone();
            set_format(files.get_mut(name).expect("the file exists"), format);
            if is_damaged {
                files.insert("log-0000000000000fff".to_owned(), vec![7; 100]);
            }
            let disk = MemoryDisk::with_files(files.clone());
            for error in [
                open(Arc::new(disk.clone()), config).await.err(),
                check_directory(&disk).err(),
                Salvage::read(Arc::new(disk.clone())).err(),
                HistoryReader::open(&disk).err(),
                remove_history(&disk).await.err(),
            ] {
                let path = format!("memory/{name}");
                let is_reported =
                    matches!(&error, Some(StoreError::OtherFormat { file, .. }) if *file == path);
                assert!(is_reported, "{name}: {error:?}");
            }
            assert!(disk.files() == files, "{name}");
        }
    });
}
