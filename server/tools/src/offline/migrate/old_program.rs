//! Runs the tools of the program that has written the data.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::MigrateError;

/// What `--version` prints for version 0.1.0, and for the development builds before and after it.
const OLD_VERSIONS: [&str; 2] = ["steadfast 0.1.0", "steadfast 0.2.0-dev"];

/// Returns the absolute path of the program, once it has proved to be an old one. A search in `PATH`
/// would usually find the new program.
pub(super) fn locate(path: &Path) -> Result<PathBuf, MigrateError> {
    let to_error = |source| MigrateError::CannotRun { path: path.into(), source };
    let absolute = std::path::absolute(path).map_err(to_error)?;
    let output = Command::new(&absolute).arg("--version").output().map_err(to_error)?;
    let version = String::from_utf8_lossy(&output.stdout).lines().take(1).collect::<String>();
    if !OLD_VERSIONS.iter().any(|old| version.starts_with(old)) {
        return Err(MigrateError::WrongProgram { path: path.into(), version });
    }
    Ok(absolute)
}

/// The old program and its input.
pub(super) struct OldProgram<'a> {
    pub(super) path: &'a Path,
    pub(super) copies: &'a [PathBuf],
    pub(super) originals: &'a [PathBuf],
}

impl OldProgram<'_> {
    fn command(&self, tool: &str) -> Command {
        let mut command = Command::new(self.path);
        command.arg(tool).stdin(Stdio::null());
        command
    }

    /// Returns whether the program has the tool `recover`.
    pub(super) fn can_recover(&self) -> bool {
        self.command("help").arg("recover").output().is_ok_and(|it| it.status.success())
    }

    /// Replays the most recent log of the copies into the directory `output`.
    pub(super) fn recover(&self, output: &Path, accept_loss: bool) -> Result<(), MigrateError> {
        let mut command = self.command("recover");
        for copy in self.copies {
            command.arg("--dir").arg(copy);
        }
        self.run(command.arg("--output").arg(output).args(accept_loss.then_some("--accept-loss")))
    }

    /// Writes the last state of `dir` to an RDB file.
    pub(super) fn export(
        &self,
        dir: &Path,
        is_archive: bool,
        file: &Path,
    ) -> Result<(), MigrateError> {
        let point = is_archive.then_some("--to=latest");
        self.run(self.command("export").arg(file).arg("--dir").arg(dir).args(point))
    }

    /// Runs a tool, and passes on what it says about the input.
    fn run(&self, command: &mut Command) -> Result<(), MigrateError> {
        println!("Replaying the log with {}.", self.path.display());
        let output = command.output();
        let output =
            output.map_err(|source| MigrateError::CannotRun { path: self.path.into(), source })?;
        self.report(&output.stdout).for_each(|line| println!("  {line}"));
        self.report(&output.stderr).for_each(|line| eprintln!("  {line}"));
        let status = output.status;
        status.success().then_some(()).ok_or(MigrateError::OldProgramFailed(status))
    }

    /// Returns the lines of a tool with the names of the original directories. It leaves out the lines
    /// about the copy, and the advice on how to start the temporary result.
    fn report(&self, output: &[u8]) -> impl Iterator<Item = String> {
        let mut text = String::from_utf8_lossy(output).into_owned();
        for (copy, original) in self.copies.iter().zip(self.originals) {
            text = text.replace(&*copy.to_string_lossy(), &original.to_string_lossy());
        }
        let lines = text.lines().take_while(|line| !line.starts_with("Wrote "));
        let lines = lines.filter(|line| !line.trim_start().starts_with("This is a copy."));
        lines.map(str::to_owned).collect::<Vec<_>>().into_iter()
    }
}
