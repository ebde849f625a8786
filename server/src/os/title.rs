//! Overwrites the process's command line, because it may contain passwords and `ps` shows it to
//! every user of the machine. This works only on Linux.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;

/// The position of `arg_start` among the fields of /proc/self/stat that follow the program's name.
/// `arg_end` is the next field.
const ARG_START_FIELD: usize = 45;

/// Replaces the arguments of this process with `title`, truncated to fit. The program name is kept.
///
/// Afterwards, `std::env::args` returns the title.
///
/// # Errors
/// The system has no /proc, or does not let the process write to it.
pub fn set_process_title(title: &str) -> io::Result<()> {
    if !cfg!(target_os = "linux") {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let stat = fs::read("/proc/self/stat")?;
    let stat = String::from_utf8_lossy(&stat);
    let (_, fields) = stat.rsplit_once(')').ok_or(io::ErrorKind::InvalidData)?;
    let fields = fields.split_ascii_whitespace();
    let mut addresses = fields.skip(ARG_START_FIELD).map_while(|field| field.parse::<u64>().ok());
    let range = addresses.next().zip(addresses.next()).filter(|(start, end)| start < end);
    let (start, end) = range.ok_or(io::ErrorKind::Unsupported)?;
    let memory = File::options().read(true).write(true).open("/proc/self/mem")?;
    let mut bytes = vec![0; (end - start) as usize];
    memory.read_exact_at(&mut bytes, start)?;
    let program_bytes =
        bytes.iter().position(|byte| *byte == 0).ok_or(io::ErrorKind::InvalidData)?;
    let arguments = &mut bytes[program_bytes + 1..];
    arguments.fill(0);
    // Keep the last byte zero. Otherwise the kernel would show the environment as part of the
    // title.
    let length = title.len().min(arguments.len().saturating_sub(1));
    arguments[..length].copy_from_slice(&title.as_bytes()[..length]);
    memory.write_all_at(&bytes, start)
}
