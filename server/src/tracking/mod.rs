//! Client-side caching (CLIENT TRACKING): clients keep copies of what they have read, and are told when a key has changed since.
//!
//! Each node knows what its own clients have read, and none of it is part of the state. What tells of a change is this node's own apply, so
//! it does not matter which node a write came by, or whether a client, a deadline or the lack of memory has made it. What a client reads is
//! noted in the same step in which the state answers, so no change can come between.
//!
//! A client hears of its own changes behind the reply, as in Redis. Where this node can't know what has changed, everything has.

mod hooks;
mod invalidate;
mod prefixes;
mod table;

use std::collections::BTreeSet;
use std::sync::Arc;

use steadfast_core::commands::resolve;
use steadfast_core::state::local::tracking::Touched;

pub(crate) use invalidate::{Mail, Own};
pub(crate) use prefixes::Prefixes;
pub(crate) use table::Table;

use crate::client::tracking_mode::Mode;

/// What a node knows of clients that track.
#[derive(Debug, Default)]
pub struct Tracking {
    /// Who does.
    clients: BTreeSet<u64>,
    /// What they have read.
    pub table: Table,
    /// What they follow without reading it.
    pub prefixes: Prefixes,
}

impl Tracking {
    /// Whether anybody tracks.
    pub fn is_on(&self) -> bool {
        !self.clients.is_empty()
    }

    /// Whether this client does.
    pub fn has(&self, client: u64) -> bool {
        self.clients.contains(&client)
    }

    /// How many do.
    pub fn client_count(&self) -> usize {
        self.clients.len()
    }

    /// A client tracks like this from now on; none for no more.
    pub fn set(&mut self, client: u64, old: Option<&Mode>, new: Option<&Mode>) {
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
    pub(crate) fn hear(&mut self, by: Option<u64>, touched: &Touched, mail: &Mail<'_>) -> Own {
        let mut own = Own::default();
        if touched.is_everything {
            self.table.forget();
            for client in &self.clients {
                let letter = mail.write(*client, None);
                if by == Some(*client) {
                    own.letters.extend(letter.map(|letter| (letter, false)));
                } else {
                    mail.send(letter);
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
            for client in others.filter(|client| mail.is(**client, |mode| !mode.broadcast)) {
                mail.send(mail.write(*client, Some(&[&touch.key])));
            }
            let is_holder = by.is_some_and(|by| holders.contains(&by));
            if let Some(by) = by.filter(|_| is_holder || touch.is_outdated)
                && mail.is(by, |mode| !mode.broadcast && !mode.no_loop)
            {
                let letter = mail.write(by, Some(&[&touch.key]));
                own.letters.extend(letter.map(|letter| (letter, !is_holder)));
            }
        }
        own
    }

    /// Tells those who follow prefixes what has changed.
    pub(crate) fn broadcast(&mut self, mail: &Mail<'_>) {
        for (clients, changes) in self.prefixes.take_news() {
            for client in clients {
                let spares_own = mail.is(client, |mode| mode.no_loop);
                let heard = changes.iter().filter(|(_, by)| !spares_own || **by != Some(client));
                let keys: Vec<&[u8]> = heard.map(|(key, _)| &**key).collect();
                if !keys.is_empty() {
                    mail.send(mail.write(client, Some(&keys)));
                }
            }
        }
    }

    /// Any key may have changed: tells everybody.
    pub(crate) fn tell_everything(&mut self, mail: &Mail<'_>) {
        self.table.forget();
        for client in &self.clients {
            mail.send(mail.write(*client, None));
        }
    }

    /// Makes room in the table by telling that some keys have changed, at most so many.
    pub(crate) fn make_room(&mut self, limits: (usize, usize), count: usize, mail: &Mail<'_>) {
        for _ in 0..count {
            if !self.table.is_over(limits) {
                return;
            }
            let Some((key, clients)) = self.table.evict() else { return };
            clients.iter().for_each(|client| mail.send(mail.write(*client, Some(&[&key]))));
        }
    }
}

/// The keys that a read-only command looks at. One that might write is none, though it does not with these words.
pub(crate) fn keys_read<'a>(argv: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let Some(spec) = resolve(argv).ok().filter(|spec| !spec.handler.is_write()) else {
        return Vec::new();
    };
    spec.keys.of(argv).collect()
}
