//! `steadfast check`: what a data directory holds, file by file, and whether a node can begin with it. Changes nothing.
#![allow(clippy::print_stdout)] // a tool on the command line

use std::error::Error;
use std::process::ExitCode;

use steadfast_replication::storage::{Examined, examine};
use steadfast_server::os::FileDisk;

/// Prints what was found; fails if something is damaged, or if no node would start with it.
pub(crate) fn run(directory: &str) -> ExitCode {
    let examined = match examine_directory(directory) {
        Ok(examined) => examined,
        Err(error) => {
            eprintln!("steadfast: {error}");
            return ExitCode::FAILURE;
        }
    };
    let mut is_whole = examined.whole.is_ok();
    for (name, told) in &examined.files {
        match told {
            Ok(text) => println!("{name}: {text}"),
            Err(error) => {
                is_whole = false;
                println!("{name}: DAMAGED: {error}");
            }
        }
    }
    match &examined.whole {
        Ok(sentences) => sentences.iter().for_each(|sentence| println!("{sentence}")),
        Err(error) => {
            println!("No node starts with this directory: {error}");
            if let Some(command) = error.salvage_command() {
                println!(
                    "A member of three or more voters gets its data back from the others. For a \
                     single node, restore a backup or run: {command}"
                );
            }
        }
    }
    if is_whole { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn examine_directory(directory: &str) -> Result<Examined, Box<dyn Error>> {
    Ok(examine(&FileDisk::existing(directory)?)?)
}
