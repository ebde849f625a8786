//! `steadfast check`: verifies a data directory, an archive, an RDB file or a folder of RDB files.
//! Read-only.

mod archive;
pub(super) mod rdb;

use std::error::Error;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use steadfast_core::shard::is_valid_name;
use steadfast_replication::ports::Disk;
use steadfast_replication::storage::{CheckReport, check_directory};
use steadfast_server::os::FileDisk;
use steadfast_server::redis_format::check_coverage;

pub(crate) use rdb::{RdbSummary, verify_rdb};

use crate::bucket::{BucketPath, archives};
use crate::offline::past::is_archive;
use crate::progress::{Progress, Unit, exit_code, print_result};

/// Prints the report. Fails if anything is damaged or incomplete, or if there is nothing to check.
pub(crate) fn run(path: &Path) -> ExitCode {
    match check(path) {
        Ok(is_intact) => ExitCode::from(u8::from(!is_intact)),
        Err(error) => exit_code(Err(error)),
    }
}

fn check(path: &Path) -> Result<bool, Box<dyn Error>> {
    if let Some(url) = BucketPath::parse(path)? {
        return check_bucket(&url);
    }
    if path.as_os_str() == "-" {
        return Ok(check_rdb("standard input", &mut io::stdin(), None).is_some());
    }
    if !path.is_dir() {
        return Ok(check_file(path)?.is_some());
    }
    let directory = path.to_str().ok_or("the path is not valid UTF-8")?;
    if is_archive(path) {
        // A running archiver holds the lock of its archive.
        return archive::check_local(&FileDisk::unlocked(directory)?);
    }
    let disk = FileDisk::existing(directory)?;
    let (report, mut names) = (check_directory(&disk)?, disk.list()?);
    // A `dump.rdb` may be all that is left of an incomplete copy of a data directory.
    names.retain(|name| is_rdb_name(name) && name != "dump.rdb");
    if !report.is_empty || names.is_empty() {
        return Ok(print_directory(directory, &report));
    }
    names.sort();
    let (mut files, mut is_intact) = (Vec::new(), true);
    for name in &names {
        match path.join(name) {
            folder if folder.is_dir() => is_intact &= check(&folder)?,
            file => files.push((&**name, check_file(&file)?)),
        }
    }
    Ok(check_together(directory, &files) && is_intact)
}

/// Returns the files of the shards, if `path` is a folder that can be the backup of a sharded cluster.
pub(crate) fn shard_files(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut names: Vec<String> = match BucketPath::parse(path)? {
        Some(url) if url.size()?.is_none() => url.list()?.objects.into_keys().collect(),
        None if path.is_dir() => fs::read_dir(path)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect::<io::Result<_>>()?,
        _ => Vec::new(),
    };
    names.sort();
    Ok(names.iter().filter(|name| is_shard_file(name)).map(|name| path.join(name)).collect())
}

/// Returns whether the backup of a sharded cluster can have a file of this name.
pub(crate) fn is_shard_file(name: &str) -> bool {
    name.strip_suffix(".rdb").is_some_and(is_valid_name)
}

/// Returns whether the files of a folder are intact and, if they are the backup of a sharded
/// cluster, complete. A damaged file has no summary.
fn check_together(folder: impl Display, files: &[(&str, Option<RdbSummary>)]) -> bool {
    let named = files.iter().filter(|(name, _)| is_shard_file(name));
    let slots: Vec<_> =
        named.filter_map(|(_, summary)| Some(&summary.as_ref()?.shard.as_ref()?.slots)).collect();
    let coverage = (!slots.is_empty()).then(|| check_coverage(slots));
    match &coverage {
        Some(Ok(())) => print_result(format!("{folder}: a complete backup of all shards")),
        Some(Err(error)) => print_result(format!("{folder}: NOT COMPLETE: {error}")),
        None => {}
    }
    coverage.is_none_or(|it| it.is_ok()) && files.iter().all(|(_, summary)| summary.is_some())
}

fn is_rdb_name(name: &str) -> bool {
    Path::new(name).extension().is_some_and(|extension| extension == "rdb")
}

fn check_bucket(url: &BucketPath) -> Result<bool, Box<dyn Error>> {
    if let Some(size) = url.size()? {
        return Ok(check_object(url, size)?.is_some());
    }
    let (listing, mut files) = (url.list()?, Vec::new());
    for (name, size) in listing.objects.iter().filter(|(name, _)| is_rdb_name(name)) {
        files.push((&**name, check_object(&url.join(name), *size)?));
    }
    let mut results = Vec::from_iter((!files.is_empty()).then(|| check_together(url, &files)));
    for name in listing.folders.iter().filter(|name| is_rdb_name(name)) {
        // Some servers still list a folder after its last file is deleted.
        if !url.join(name).list()?.objects.is_empty() {
            results.push(check_bucket(&url.join(name))?);
        }
    }
    for archive in archives::find(url, &listing)? {
        results.push(archive::check_stored(&archive.disk)?);
    }
    if results.is_empty() {
        return Err(format!("{url} holds neither a backup nor an archive. Check the URL").into());
    }
    Ok(!results.contains(&false))
}

fn check_object(object: &BucketPath, size: u64) -> Result<Option<RdbSummary>, Box<dyn Error>> {
    Ok(check_rdb(object, &mut object.download(size)?, Some(size)))
}

fn check_file(path: &Path) -> Result<Option<RdbSummary>, Box<dyn Error>> {
    let mut file =
        File::open(path).map_err(|it| format!("cannot read {}: {it}", path.display()))?;
    let size = file.metadata()?.len();
    Ok(check_rdb(path.display(), &mut file, Some(size)))
}

fn check_rdb(name: impl Display, file: &mut dyn Read, size: Option<u64>) -> Option<RdbSummary> {
    let progress = Progress::start("checking", Unit::Bytes, size);
    let result = verify_rdb(file, &|_, bytes| progress.set_done(bytes));
    drop(progress);
    print_result(match &result {
        Ok(it) => format!("{name}: an intact RDB file with {} keys{}", it.keys, it.shard_note()),
        Err(error) => format!("{name}: NOT USABLE: {error}"),
    });
    result.ok()
}

fn print_directory(directory: &str, report: &CheckReport) -> bool {
    for (name, result) in &report.files {
        print_result(match result {
            Ok(text) => format!("{name}: {text}"),
            Err(error) => format!("{name}: DAMAGED: {error}"),
        });
    }
    match &report.summary {
        Ok(_) if report.is_empty => {
            print_result(format!(
                "{directory} holds no data from a Steadfast node. Check the path"
            ));
        }
        Ok(sentences) => sentences.iter().for_each(print_result),
        Err(error) => {
            print_result(format!("A node cannot start from this directory: {error}"));
            if let Some(command) = error.salvage_command() {
                print_result(format!(
                    "In a cluster of three or more voters, start the node. If it cannot get the \
                     data from its peers, it says what to do. Otherwise run: {command}"
                ));
            }
        }
    }
    report.is_complete
}
