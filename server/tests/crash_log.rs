//! A panic is logged whole. It has a process of its own, for that has one log.

use std::fs;

use steadfast_server::config::{LogFormat, LogSettings};
use steadfast_server::os::logging;

/// What was wrong, where, in which thread, and how it got there: one line of JSON.
#[test]
fn a_panic_is_logged_whole() {
    let path = std::env::temp_dir().join(format!("steadfast-crash-{}", std::process::id()));
    let file = path.display().to_string();
    let settings = LogSettings { file, format: LogFormat::Json, ..LogSettings::default() };
    logging::start(&settings).expect("the folder is writable");
    let work = std::thread::Builder::new().name("worker".to_owned());
    let ended = work.spawn(|| panic!("a \"bug\"\nin two lines")).expect("it starts").join();
    let text = fs::read_to_string(&path).expect("it is there");
    fs::remove_file(&path).expect("it is ours");
    assert!(ended.is_err());
    let told: serde_json::Value = serde_json::from_str(&text).expect(&text);
    let field = |name: &str| told.get(name).and_then(|value| value.as_str()).expect(name);
    assert_eq!(field("level"), "ERROR");
    assert!(field("message").ends_with("a \"bug\"\nin two lines"), "{text}");
    assert_eq!(field("thread"), "worker");
    assert!(field("place").contains("crash_log.rs:"), "{text}");
    assert!(field("backtrace").contains("a_panic_is_logged_whole"), "{text}");
}
