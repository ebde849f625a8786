//! `steadfast check`: verifies each file of a data directory, and reports whether a node can start
//! from it. Read-only.
#![allow(clippy::print_stdout)] // command-line tool

use std::error::Error;
use std::process::ExitCode;

use steadfast_replication::storage::{CheckReport, check_directory};
use steadfast_server::os::FileDisk;

use crate::offline::exit_code;

/// Prints the report. Fails if a file is damaged, if a node could not start from the directory, or
/// if it holds no data.
pub(crate) fn run(directory: &str) -> ExitCode {
    let report = match check(directory) {
        Ok(checked) => checked,
        Err(error) => return exit_code(Err(error)),
    };
    let mut is_intact = report.summary.is_ok();
    for (name, result) in &report.files {
        match result {
            Ok(text) => println!("{name}: {text}"),
            Err(error) => {
                is_intact = false;
                println!("{name}: DAMAGED: {error}");
            }
        }
    }
    match &report.summary {
        Ok(_) if report.is_empty => {
            is_intact = false;
            println!("{directory} holds no data from a Steadfast node. Check the path");
        }
        Ok(sentences) => sentences.iter().for_each(|sentence| println!("{sentence}")),
        Err(error) => {
            println!("A node cannot start from this directory: {error}");
            if let Some(command) = error.salvage_command() {
                println!(
                    "In a cluster of three or more voters, start the node. If it cannot get the \
                     data from its peers, it says what to do. Otherwise run: {command}"
                );
            }
        }
    }
    if is_intact { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn check(directory: &str) -> Result<CheckReport, Box<dyn Error>> {
    Ok(check_directory(&FileDisk::existing(directory)?)?)
}
