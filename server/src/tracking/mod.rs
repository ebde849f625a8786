//! Client-side caching (CLIENT TRACKING): clients keep copies of what they have read, and are told when a key has changed since.
//!
//! Each node knows what its own clients have read, and none of it is part of the state. What tells of a change is this node's own apply, so
//! it does not matter which node a write came by, or whether a client, a deadline or the lack of memory has made it. What a client reads is
//! noted in the same step in which the state answers, so no change can come between.
//!
//! A client hears of its own changes behind the reply, as in Redis. Where this node can't know what has changed, everything has.

mod invalidate;
mod prefixes;
mod record;
mod table;

use std::collections::BTreeSet;
use std::sync::Arc;

use steadfast_core::commands::resolve;
use steadfast_core::state::local::tracking::Touched;

pub(crate) use invalidate::{InvalidationContext, Own};
use prefixes::Prefixes;
use table::Table;

use crate::client::tracking_mode::Mode;

/// What a node knows of clients that track.
#[derive(Debug, Default)]
pub(crate) struct Tracking {
    /// Who does.
    clients: BTreeSet<u64>,
    /// What they have read.
    table: Table,
    /// What they follow without reading it.
    prefixes: Prefixes,
}

impl Tracking {
    /// Whether anybody tracks.
    pub(crate) fn is_on(&self) -> bool {
        !self.clients.is_empty()
    }

    /// Whether this client does.
    pub(crate) fn has(&self, client: u64) -> bool {
        self.clients.contains(&client)
    }

    /// How many do.
    pub(crate) fn client_count(&self) -> usize {
        self.clients.len()
    }

    /// The numbers of tracked keys, of pairs of a key and a client, and of prefixes.
    pub(crate) fn size(&self) -> (usize, usize, usize) {
        let (keys, items) = self.table.size();
        (keys, items, self.prefixes.len())
    }

    /// The memory of the table of tracked keys.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.table.memory_bytes()
    }

    /// Changes the tracking mode of a client from `old` to `new`. `None` stands for off.
    pub(crate) fn set(&mut self, client: u64, old: Option<&Mode>, new: Option<&Mode>) {
        let prefixes =
            |mode: Option<&Mode>| mode.map(|mode| mode.prefixes.clone()).unwrap_or_default();
        for prefix in prefixes(old).difference(&prefixes(new)) {
            self.prefixes.leave(prefix, client);
        }
        for prefix in prefixes(new) {
            self.prefixes.follow(&prefix, client);
        }
        if new.is_some() {
            self.clients.insert(client);
        } else if self.clients.remove(&client) && !self.is_on() {
            self.table.forget();
        }
    }

    /// Keys have been touched by a request, of this client if it is one of this node: tells all who may have copies, but for `by`, who
    /// is told behind the reply.
    pub(crate) fn hear(
        &mut self,
        by: Option<u64>,
        touched: &Touched,
        cx: &InvalidationContext<'_>,
    ) -> Own {
        let mut own = Own::default();
        if touched.is_everything {
            self.table.forget();
            for client in &self.clients {
                let letter = cx.write(*client, None);
                if by == Some(*client) {
                    own.letters.extend(letter.map(|letter| (letter, false)));
                } else {
                    cx.send(letter);
                }
            }
        }
        for touch in &touched.keys {
            if touch.is_read && by.is_some() {
                own.read.push(Arc::clone(&touch.key));
            }
            if !touch.is_changed() {
                continue;
            }
            self.prefixes.change(&touch.key, by);
            let holders = self.table.take(&touch.key);
            let others = holders.iter().filter(|client| Some(**client) != by);
            for client in others.filter(|client| cx.is(**client, |mode| !mode.broadcast)) {
                cx.send(cx.write(*client, Some(&[&touch.key])));
            }
            let is_holder = by.is_some_and(|by| holders.contains(&by));
            if let Some(by) = by.filter(|_| is_holder || touch.is_outdated)
                && cx.is(by, |mode| !mode.broadcast && !mode.no_loop)
            {
                let letter = cx.write(by, Some(&[&touch.key]));
                own.letters.extend(letter.map(|letter| (letter, !is_holder)));
            }
        }
        own
    }

    /// Tells those who follow prefixes what has changed.
    pub(crate) fn broadcast(&mut self, cx: &InvalidationContext<'_>) {
        for (clients, changes) in self.prefixes.take_news() {
            for client in clients {
                let spares_own = cx.is(client, |mode| mode.no_loop);
                let heard = changes.iter().filter(|(_, by)| !spares_own || **by != Some(client));
                let keys: Vec<&[u8]> = heard.map(|(key, _)| &**key).collect();
                if !keys.is_empty() {
                    cx.send(cx.write(client, Some(&keys)));
                }
            }
        }
    }

    /// Any key may have changed: tells everybody.
    pub(crate) fn tell_everything(&mut self, cx: &InvalidationContext<'_>) {
        self.table.forget();
        for client in &self.clients {
            cx.send(cx.write(*client, None));
        }
    }

    /// Makes room in the table by telling that some keys have changed, at most so many.
    fn make_room(&mut self, limits: (usize, usize), count: usize, cx: &InvalidationContext<'_>) {
        for _ in 0..count {
            if !self.table.is_over(limits) {
                return;
            }
            let Some((key, clients)) = self.table.evict() else { return };
            clients.iter().for_each(|client| cx.send(cx.write(*client, Some(&[&key]))));
        }
    }
}

/// The keys that a read-only command looks at. One that might write is none, though it does not with these words.
fn keys_read<'a>(argv: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let Some(spec) = resolve(argv).ok().filter(|spec| !spec.handler.is_write()) else {
        return Vec::new();
    };
    spec.keys.of(argv).collect()
}
