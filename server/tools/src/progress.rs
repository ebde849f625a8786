//! Progress and messages of a long operation: a bar on a terminal, and log lines elsewhere.
//!
//! Unlike `println!` and `eprintln!`, nothing here panics if the terminal has hung up or the pipe
//! is closed. A tool must still be able to finish its work then.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use indicatif::{HumanBytes, ProgressBar, ProgressStyle};

const LOG_INTERVAL: Duration = Duration::from_secs(5);
const DRAW_INTERVAL: Duration = Duration::from_millis(200);

/// Prints a line to standard output, and ignores a failure.
pub(crate) fn print_result(line: impl Display) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Prints a line to standard error, and ignores a failure. While a [`Progress`] exists, use
/// [`Progress::notice`] instead.
pub(crate) fn print_notice(line: impl Display) {
    let _ = io::stderr().write_all(format!("{line}\n").as_bytes());
}

/// Prints the error of a tool, if there is one, and returns the tool's exit code.
pub(crate) fn exit_code(result: Result<(), impl Display>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    print_notice(format_args!("steadfast: {error}"));
    ExitCode::FAILURE
}

/// Formats rows as aligned columns.
pub(crate) fn table<const N: usize>(
    header: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let rows: Vec<_> = std::iter::once(header.map(str::to_owned)).chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let lines = rows.iter().map(|row| {
        let cells = row.iter().enumerate().map(|(at, cell)| format!("{cell:<0$}", width(at)));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// What a [`Progress`] counts.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Unit {
    Bytes,
    /// Items with this plural name, such as `keys`.
    Items(&'static str),
}

/// Shows the progress of one operation on standard error, until it is dropped.
#[derive(Debug)]
pub(crate) struct Progress {
    bar: ProgressBar,
    unit: Unit,
    /// Dropping this sender ends the thread that prints log lines.
    _keeps_logging: mpsc::Sender<()>,
}

impl Progress {
    /// Starts to show progress. `label` names the operation, such as `restoring`.
    pub(crate) fn start(label: &str, unit: Unit, total: Option<u64>) -> Self {
        let bar =
            ProgressBar::no_length().with_style(style(unit, false)).with_prefix(label.to_owned());
        let (sender, receiver) = mpsc::channel();
        if bar.is_hidden() {
            let bar = bar.clone();
            // The operation can do without log lines if the thread does not start.
            let _ = thread::Builder::new().name("steadfast-progress".to_owned()).spawn(move || {
                while receiver.recv_timeout(LOG_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    print_notice(log_line(&bar, unit));
                }
            });
        } else {
            bar.enable_steady_tick(DRAW_INTERVAL);
        }
        let progress = Self { bar, unit, _keeps_logging: sender };
        if let Some(total) = total {
            progress.set_total(total);
        }
        progress
    }

    /// Ends this operation, and shows the next one in its place.
    pub(crate) fn restart(&mut self, label: &str, unit: Unit, total: Option<u64>) {
        self.bar.finish_and_clear();
        *self = Self::start(label, unit, total);
    }

    /// Sets the amount at which the operation is complete.
    pub(crate) fn set_total(&self, total: u64) {
        if self.bar.length().is_none() {
            self.bar.set_style(style(self.unit, true));
        }
        self.bar.set_length(total);
    }

    /// Sets the amount that is done. A total that was estimated too low rises with it.
    pub(crate) fn set_done(&self, done: u64) {
        if self.bar.length().is_some_and(|total| total < done) {
            self.bar.set_length(done);
        }
        self.bar.set_position(done);
    }

    /// Sets the text that follows the amounts.
    pub(crate) fn set_detail(&self, detail: impl Display) {
        self.bar.set_message(format!("; {detail}"));
    }

    /// Prints a line to standard error, above the bar.
    pub(crate) fn notice(&self, line: impl Display) {
        self.suspend(|| print_notice(line));
    }

    /// Hides the bar while `print` runs.
    pub(crate) fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bar.suspend(print)
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

fn style(unit: Unit, has_total: bool) -> ProgressStyle {
    let amounts = match (unit, has_total) {
        (Unit::Bytes, true) => "{bytes} of {total_bytes}".to_owned(),
        (Unit::Bytes, false) => "{bytes}".to_owned(),
        (Unit::Items(name), true) => format!("{{pos}} of {{len}} {name}"),
        (Unit::Items(name), false) => format!("{{pos}} {name}"),
    };
    let template = if has_total {
        format!("{{prefix}} [{{bar:20}}] {amounts} ({{percent}}%), {{eta}} left{{wide_msg}}")
    } else {
        format!("{{prefix}}: {amounts}{{wide_msg}}")
    };
    ProgressStyle::with_template(&template).expect("the template is valid").progress_chars("=> ")
}

fn log_line(bar: &ProgressBar, unit: Unit) -> String {
    let (done, total) = (bar.position(), bar.length());
    let amounts = match (unit, total) {
        (Unit::Bytes, Some(total)) => format!("{} of {}", HumanBytes(done), HumanBytes(total)),
        (Unit::Bytes, None) => HumanBytes(done).to_string(),
        (Unit::Items(name), Some(total)) => format!("{done} of {total} {name}"),
        (Unit::Items(name), None) => format!("{done} {name}"),
    };
    let percent = total.and_then(|total| done.saturating_mul(100).checked_div(total));
    let percent = percent.map_or_default(|percent| format!(" ({percent}%)"));
    format!("{}: {amounts}{percent}{}", bar.prefix(), bar.message())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_show_the_total_once_it_is_known() {
        let line = |progress: &Progress| log_line(&progress.bar, progress.unit);
        let keys = Progress::start("copying", Unit::Items("keys"), None);
        keys.set_done(5);
        assert_eq!(line(&keys), "copying: 5 keys");
        keys.set_total(20);
        keys.set_detail("database 3");
        assert_eq!(line(&keys), "copying: 5 of 20 keys (25%); database 3");

        let bytes = Progress::start("reading", Unit::Bytes, Some(0));
        assert_eq!(line(&bytes), "reading: 0 B of 0 B");
        bytes.set_done(2048);
        assert_eq!(line(&bytes), "reading: 2.00 KiB of 2.00 KiB (100%)");
    }
}
