//! The next segment. It is filled with zeroes before it is used, so that an append is an overwrite: it needs no room and no metadata. That
//! is done beside the log while the segment before it is in use. Where no answer waits for a sync, or each sync is of much, the file system
//! is asked for the room alone: to write each byte of the log twice costs more then.

use std::io::ErrorKind;

use tokio::sync::oneshot;

use crate::ports::File;
use crate::storage::{Doing, StoreError};

/// Zeroes that are written at once, and synced: short enough not to hold up an append on the same disk.
static ZEROES: [u8; 256 << 10] = [0; 256 << 10];

/// Whether there is one.
pub(super) enum Spare<F> {
    None,
    /// It is being filled.
    Coming(oneshot::Receiver<Result<Filled<F>, StoreError>>),
    Ready(Filled<F>),
}

/// A file full of zeroes, which are durable.
pub(in crate::storage) struct Filled<F> {
    pub(in crate::storage) file: F,
    pub(in crate::storage) bytes: u64,
}

/// A file that is being filled.
pub(in crate::storage) struct Fill<F> {
    file: F,
    /// Another handle of it: no answer waits for what is synced here.
    beside: Option<F>,
    zeroed: u64,
    bytes: u64,
    /// The room is enough, if the file system can give it without zeroes.
    is_room_enough: bool,
    /// For error messages.
    described: String,
}

impl<F: File> Fill<F> {
    pub(in crate::storage) fn new(
        file: F,
        bytes: u64,
        is_room_enough: bool,
        described: String,
    ) -> Self {
        Self { beside: file.again().ok(), file, zeroed: 0, bytes, is_room_enough, described }
    }

    /// Writes the next piece; whether that was the last one. An error of a sync is final, like any other of that kind.
    pub(in crate::storage) async fn step(&mut self) -> Result<bool, StoreError> {
        let doing = || format!("prepare the next segment {}", self.described);
        let file = self.beside.as_mut().unwrap_or(&mut self.file);
        let allocated = self.is_room_enough.then(|| file.allocate(self.bytes));
        self.is_room_enough = false;
        let piece = match allocated {
            Some(Ok(())) => self.bytes,
            Some(Err(error)) if error.kind() != ErrorKind::Unsupported => {
                return Err(error).doing(doing);
            }
            _ => {
                let piece = (ZEROES.len() as u64).min(self.bytes - self.zeroed);
                file.write_at(&ZEROES[..piece as usize], self.zeroed).doing(doing)?;
                piece
            }
        };
        file.sync().await.doing(doing).map_err(StoreError::made_final)?;
        self.zeroed += piece;
        Ok(self.zeroed == self.bytes)
    }

    /// All at once.
    pub(in crate::storage) async fn run(mut self) -> Result<Filled<F>, StoreError> {
        while !self.step().await? {}
        Ok(self.end())
    }

    pub(in crate::storage) fn end(self) -> Filled<F> {
        Filled { file: self.file, bytes: self.bytes }
    }
}
