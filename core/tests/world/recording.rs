//! Saves the entries that a test applies, as input for `machine/levels.rs`. It is active only if
//! `RECORD_ENTRIES_TO` names a directory, and needs nextest, which gives each test its own process.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::{LazyLock, Mutex};

use steadfast_core::machine::StateMachine;

/// Limits for one test. Some tests apply millions of entries.
const ENTRIES_MAX: usize = 400;
const BYTES_MAX: usize = 256 << 10;

/// The file of this test, and the numbers of entries and bytes so far.
static RECORDING: LazyLock<Option<Mutex<(File, usize, usize)>>> = LazyLock::new(|| {
    let directory = std::env::var_os("RECORD_ENTRIES_TO")?;
    let test = std::env::var("NEXTEST_TEST_NAME").expect("nextest runs the test");
    // A test that starts itself again in a child process records only one of the two.
    let file = File::create_new(Path::new(&directory).join(test.replace('/', "::")));
    Some(Mutex::new((file.ok()?, 0, 0)))
});

/// Saves the entry that `machine` has just applied.
pub fn add(machine: &StateMachine, entry: &[u8]) {
    let Some(recording) = &*RECORDING else { return };
    let (file, entries, bytes) = &mut *recording.lock().expect("no write has failed");
    (*entries, *bytes) = (*entries + 1, *bytes + entry.len());
    if *entries <= ENTRIES_MAX && *bytes <= BYTES_MAX {
        let header = [machine.cluster_id() as u64, machine.applied_index(), entry.len() as u64]
            .map(u64::to_le_bytes);
        file.write_all(&[header.as_flattened(), entry].concat()).expect("write file");
    }
}

/// Returns the logs in a directory, each with the name of its test. Where a test has applied the
/// same index on several machines of one cluster, only the first entry is kept.
pub fn read(directory: &Path) -> Vec<(String, Vec<Vec<u8>>)> {
    let mut logs: Vec<(String, Vec<Vec<u8>>)> = Vec::new();
    for file in fs::read_dir(directory).expect("list directory").flatten() {
        let bytes = fs::read(file.path()).expect("read file");
        // The position in `logs` of each cluster's latest log. The entries of shards alternate.
        let (mut rest, mut latest) = (&bytes[..], BTreeMap::new());
        while let [cluster, index, length, ..] = rest.as_chunks().0 {
            let [index, length] = [index, length].map(|it| u64::from_le_bytes(*it) as usize);
            if index == 1 {
                latest.insert(cluster, logs.len());
                logs.push((file.file_name().to_string_lossy().into_owned(), Vec::new()));
            }
            let log = latest.get(cluster).map(|at| &mut logs[*at].1);
            if let Some(log) = log.filter(|log| log.len() + 1 == index) {
                log.push(rest[24..24 + length].to_vec());
            }
            rest = &rest[24 + length..];
        }
    }
    logs.retain(|(_, log)| log.len() > 1);
    logs.sort();
    logs.dedup();
    logs
}
