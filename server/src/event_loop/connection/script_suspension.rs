//! Finds the end of a pipeline whose scripts are suspended (`replica/blocked.rs`).
//!
//! The connection reads all available input before it sends more replies. A script that the client
//! sends in response to the error can therefore not be mistaken for a part of the pipeline.

use std::ops::ControlFlow::{self, Break, Continue};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite};

use super::Connection;
use super::input::ReadReason;
use crate::event_loop::EventLoop;

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Reads more of the pipeline, or resumes the client's scripts if no input is left. Returns
    /// `None` if the output may be sent, and otherwise the result of [`Self::poll`].
    #[cold]
    pub(super) fn read_suspended_pipeline(
        &mut self,
        context: &mut Context<'_>,
        is_stalled: bool,
    ) -> Option<ControlFlow<()>> {
        let has_yielded = std::mem::take(&mut self.has_yielded);
        if is_stalled || self.client.has_input_ended() {
            return None; // the rest of the pipeline may be waiting for the output to be sent
        }
        match self.read(context, ReadReason::NextRequest) {
            Poll::Ready(Ok(true)) => {}
            Poll::Ready(Ok(false)) => self.client.end_input(),
            Poll::Ready(Err(_)) => return Some(Break(())),
            // The runtime has not polled the socket while the script was running.
            Poll::Pending if !has_yielded => self.has_yielded = true,
            Poll::Pending => {
                if self.unread() == 0 {
                    let EventLoop { replica, front, .. } = &mut *self.event_loop.borrow_mut();
                    replica.resume_scripts(&front.env, &self.client);
                }
                return None;
            }
        }
        self.release_reader();
        Some(Continue(()))
    }
}
