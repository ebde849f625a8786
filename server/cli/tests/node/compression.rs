//! When a node compresses strings, and how its tools handle them.

use std::fs;
use std::ops::Range;

use crate::golden::{copy, golden_dir};
use crate::harness::{TempDir, query, steadfast};
use crate::loader::{Site, connect, tool};
use crate::reference::Redis;

const CACHE: [&str; 4] = ["--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru"];

/// Returns rows of JSON. Most values have 4 kB, and a few have 300 kB.
fn value(number: usize) -> Vec<u8> {
    let row =
        |it: usize| format!(r#"{{"id":{},"state":"active","plan":"enterprise"}},"#, it * number);
    (0..)
        .flat_map(|it| row(it).into_bytes())
        .take(if number % 1000 == 999 { 300_000 } else { 4000 })
        .collect()
}

fn write(site: &Site, numbers: Range<usize>) {
    let mut client = connect(&site.node);
    for numbers in Vec::from_iter(numbers).chunks(20) {
        let mut pipe = redis::pipe();
        numbers.iter().for_each(|it| _ = pipe.set_ex(it, value(*it), 3600));
        pipe.exec(&mut client).expect("the writes fit");
    }
}

/// Returns the numbers of the keys, after checking their values.
fn contents(site: &Site) -> Vec<usize> {
    let mut client = connect(&site.node);
    let mut keys: Vec<usize> = redis::cmd("KEYS").arg("*").query(&mut client).expect("it works");
    keys.sort_unstable();
    let values: Vec<Vec<u8>> = redis::cmd("MGET").arg(&keys).query(&mut client).expect("it works");
    assert!(keys.iter().zip(values).all(|(key, found)| found == value(*key)));
    keys
}

fn run_on_directory(site: &Site, args: &[&str]) -> String {
    let output = steadfast(args).arg("--dir").arg(site.dir.path()).output().expect("it runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn full_cache() -> (Site, Vec<usize>) {
    let site = Site::new(&CACHE);
    write(&site, 0..12_000);
    let keys = contents(&site);
    assert!(keys.len() > 4000 && site.number("evicted_keys") > 0, "{}", keys.len());
    (site, keys)
}

#[test]
fn compression_begins_at_half_of_an_evicting_limit() {
    let site = Site::new(&CACHE);
    let compressed_after = |numbers| {
        write(&site, numbers);
        site.number("compressed_keys")
    };
    assert_eq!(compressed_after(0..480), 0);
    let count = compressed_after(480..600);
    assert!((60..100).contains(&count), "{count}");
    assert!(site.number("compression_saved_memory") > count * 3000);
    site.run("CONFIG SET compression no");
    assert_eq!(compressed_after(600..620), count);
    site.run("CONFIG SET compression auto maxmemory-policy noeviction");
    assert_eq!(compressed_after(620..640), count);
    assert_eq!(contents(&site).len(), 640);
    site.run("FLUSHALL; CONFIG SET compression yes");
    assert_eq!(compressed_after(0..20), 20);
}

#[test]
fn backup_of_a_full_cache_fits_an_equal_node() {
    let (source, keys) = full_cache();
    let file = source.backup();
    let expanded = source.number("used_memory") + source.number("compression_saved_memory");
    assert!(fs::metadata(&file).expect("the backup exists").len() < expanded as u64 / 3);
    let off = [&CACHE[..], &["--compression", "no"]].concat();
    for flags in [&CACHE[..], &[], &off] {
        let target = Site::new(flags);
        target.run("SET 0 own");
        tool(&target.node, "restore --empty-first", &file, 0);
        assert!(contents(&target) == keys);
        assert!(target.number("compressed_keys") >= source.number("compressed_keys"));
    }
}

#[test]
fn load_compresses_other_strings_only_for_a_cache() {
    let source = Site::new(&[]);
    write(&source, 0..100);
    let (file, off) = (source.backup(), [&CACHE[..], &["--compression", "no"]].concat());
    for (flags, expected) in [(&CACHE[..], 100), (&[], 0), (&off, 0)] {
        let target = Site::new(flags);
        target.run("SET 0 own");
        tool(&target.node, "restore --empty-first", &file, 0);
        assert_eq!((contents(&target).len(), target.number("compressed_keys")), (100, expected));
    }
}

#[test]
fn undo_and_history_follow_a_full_cache() {
    let (site, keys) = full_cache();
    site.run("FLUSHALL; CONFIG SET maxmemory 4200kb");
    site.undo(0);
    assert!(contents(&site) == keys);

    let newest = keys[keys.len() - 2].to_string();
    let history = run_on_directory(&site, &["history", "key", &newest]);
    assert!(history.contains(r#""3600" "{\"id\":0,"#), "{history}");
}

#[test]
#[ignore = "needs a real Redis"]
fn redis_keeps_an_export_in_the_memory_that_it_names() {
    let ((site, keys), dir) = (full_cache(), TempDir::new());
    let file = dir.path().join("dump.rdb").display().to_string();
    let text = run_on_directory(&site, &["export", &file]);
    assert!(text.contains("add `--to latest`"), "{text}");
    let text = run_on_directory(&site, &["export", &file, "--to", "latest"]);
    let limit = text.split([' ', ',']).find(|word| word.ends_with("mb")).expect(&text);
    let flags = ["--maxmemory", limit, "--maxmemory-policy", "allkeys-lru"];
    let redis = Redis::start("STEADFAST_REDIS", &dir, &flags);
    let mut client = redis.client();
    assert_eq!(query(&mut client, "SET first write"), "OK");
    assert_eq!(query(&mut client, "DBSIZE"), (keys.len() + 1).to_string());
}

#[test]
fn nothing_is_compressed_before_the_upgrade_is_finalized() {
    let dir = TempDir::new();
    copy(&golden_dir().join("0.2/alone/1"), dir.path());
    let site = Site::on(dir, &["--compression", "yes"]);
    site.run("FLUSHALL; CONFIG SET maxmemory 4mb maxmemory-policy allkeys-lru");
    write(&site, 0..1500);
    assert!(site.number("compressed_keys") == 0 && site.number("evicted_keys") > 0);

    let source = Site::new(&["--compression", "yes"]);
    write(&source, 0..20);
    source.run("FLUSHALL");
    site.run("FLUSHALL");
    tool(&site.node, "restore --other-cluster --to before-flush --dir", source.dir.path(), 0);
    assert_eq!((contents(&site).len(), site.number("compressed_keys")), (20, 0));
}

#[test]
fn inspect_shows_the_arguments_that_the_client_has_sent() {
    let site = Site::new(&["--compression", "yes"]);
    write(&site, 0..1);
    let Site { node, dir } = site;
    drop(node);
    let output = steadfast(&["inspect", "log", "--no-values"]).arg(dir.path()).output();
    let text = String::from_utf8(output.expect("it runs").stdout).expect("it is text");
    assert!(text.contains("(4000 bytes)"), "{text}");
}
