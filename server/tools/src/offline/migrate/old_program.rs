//! Runs the tools of the program that has written the data.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::MigrateError;

/// The old program and its input.
pub(super) struct OldProgram<'a> {
    path: PathBuf,
    copies: &'a [PathBuf],
    originals: &'a [PathBuf],
}

impl<'a> OldProgram<'a> {
    /// `path` names a file. A search in `PATH` would usually find the new program.
    pub(super) fn new(
        path: &Path,
        copies: &'a [PathBuf],
        originals: &'a [PathBuf],
    ) -> Result<Self, MigrateError> {
        let absolute = std::path::absolute(path);
        let path =
            absolute.map_err(|source| MigrateError::CannotRun { path: path.into(), source })?;
        Ok(Self { path, copies, originals })
    }

    fn command(&self, tool: &str) -> Command {
        let mut command = Command::new(&self.path);
        command.arg(tool).stdin(Stdio::null());
        command
    }

    /// Returns whether the program has the tool `recover`. One that cannot run fails later.
    pub(super) fn can_recover(&self) -> bool {
        self.command("help").arg("recover").output().map_or(true, |it| it.status.success())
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
            output.map_err(|source| MigrateError::CannotRun { path: self.path.clone(), source })?;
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
