//! Closes a connection whose scripts are suspended (`core/src/machine/script_suspension.rs`).
//!
//! A client library may send a whole pipeline again if some replies are missing. The connection therefore
//! first runs the commands that have arrived. The client may still send more, and closing a socket that has
//! unread input resets it, which can discard the replies. So the connection then sends its outstanding
//! replies, ends its output, and discards its input until the client closes too.

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;

use super::Connection;
use super::input::ReadReason;

/// How long the client has to finish sending and to read its replies, once all of them are sent.
const LINGER: Duration = Duration::from_secs(2);
/// The most input that is discarded before other tasks run.
const DISCARDED_BYTES_MAX: usize = 16 << 10;

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Reads more of the pipeline, or closes the connection if no input is left. Returns the result of
    /// [`Self::poll`], or `None` if the connection has to go on as usual.
    #[cold]
    #[inline(never)]
    pub(super) fn finish_pipeline(
        &mut self,
        context: &mut Context<'_>,
        is_stalled: bool,
    ) -> Option<Poll<ControlFlow<()>>> {
        if self.client.replies.borrow().is_closing() {
            return Some(self.close_without_reset(context));
        }
        let has_yielded = std::mem::take(&mut self.has_yielded);
        if is_stalled || self.client.has_input_ended() {
            return None; // the rest of the pipeline may be waiting for the output to be sent
        }
        match self.read(context, ReadReason::NextRequest) {
            Poll::Ready(Ok(true)) => {}
            Poll::Ready(Ok(false)) => self.client.end_input(),
            Poll::Ready(Err(_)) => return Some(Poll::Ready(Break(()))),
            // The runtime has not polled the socket while the script was running.
            Poll::Pending if !has_yielded => self.has_yielded = true,
            Poll::Pending if self.unread() > 0 => return None,
            Poll::Pending => self.client.replies.borrow_mut().close_after_replies(),
        }
        self.release_reader();
        Some(Poll::Ready(Continue(())))
    }

    /// Takes the next steps to close the connection. Returns the result of [`Self::poll`].
    fn close_without_reset(&mut self, context: &mut Context<'_>) -> Poll<ControlFlow<()>> {
        self.reader = None; // no further command runs
        self.release_reader();
        if self.write(context).is_err() {
            return Poll::Ready(Break(()));
        }
        let resumes = self.client.replies.borrow_mut().try_resume_reads();
        if resumes {
            self.event_loop.borrow_mut().run_reads(&self.client);
            return Poll::Ready(Continue(()));
        }
        let replies = self.client.replies.borrow();
        let has_sent_all = replies.is_empty() && replies.output_bytes() == 0;
        drop(replies);
        if has_sent_all && self.end_output(context).is_ready() {
            return Poll::Ready(Break(()));
        }
        if !self.client.has_input_ended() {
            return self.discard_input(context);
        }
        let is_done = has_sent_all || self.client.block_state.is_blocked();
        if is_done { Poll::Ready(Break(())) } else { Poll::Pending }
    }

    /// Shuts down the sending side of the socket. Becomes ready [`LINGER`] after the first call.
    fn end_output(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.client.replies.borrow_mut().mute();
        // A failure shows in the next read.
        let _ = Pin::new(&mut self.stream).poll_shutdown(context);
        self.linger.get_or_insert_with(|| Box::pin(sleep(LINGER))).as_mut().poll(context)
    }

    /// Reads from the socket once, and drops the bytes.
    fn discard_input(&mut self, context: &mut Context<'_>) -> Poll<ControlFlow<()>> {
        let mut space = [0; DISCARDED_BYTES_MAX];
        let mut buffer = ReadBuf::new(&mut space);
        if ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer)).is_err() {
            return Poll::Ready(Break(()));
        }
        match buffer.filled().len() {
            0 => self.client.end_input(),
            bytes => self.traffic.receive(bytes),
        }
        Poll::Ready(Continue(()))
    }
}
