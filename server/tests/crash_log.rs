//! Tests the logging of panics. This is a separate test binary because the logger is global to the
//! process.

use std::fs;

use steadfast_server::config::{LogFormat, LogSettings};
use steadfast_server::os::logging;

/// The message, location, thread and backtrace are logged as one line of JSON.
#[test]
fn panic_is_logged_with_all_details() {
    let path = std::env::temp_dir().join(format!("steadfast-crash-{}", std::process::id()));
    let file = path.display().to_string();
    let settings = LogSettings { file, format: LogFormat::Json, ..LogSettings::default() };
    logging::start(&settings).expect("start logging");
    let builder = std::thread::Builder::new().name("worker".to_owned());
    let result = builder.spawn(|| panic!("a \"bug\"\nin two lines")).expect("spawn thread").join();
    logging::flush();
    let text = fs::read_to_string(&path).expect("read log file");
    fs::remove_file(&path).expect("remove log file");
    assert!(result.is_err());
    let record: serde_json::Value = serde_json::from_str(&text).expect(&text);
    let field = |name: &str| record.get(name).and_then(|value| value.as_str()).expect(name);
    assert_eq!(field("level"), "ERROR");
    assert!(field("message").ends_with("a \"bug\"\nin two lines"), "{text}");
    assert_eq!(field("thread"), "worker");
    assert!(field("location").contains("crash_log.rs:"), "{text}");
    assert!(field("backtrace").contains("panic_is_logged_with_all_details"), "{text}");
}
