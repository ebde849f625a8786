//! Deletes the keys of the target that a restore with `--empty-first` does not have. The others stay
//! until they are overwritten, so that none is missing meanwhile.

use std::collections::BTreeSet;

use steadfast_core::base::reply::Reply;
use steadfast_core::state::load::KeyId;

use super::ImportError;
use super::copier::Copier;
use super::feed::Batches;
use super::past::{KeyFilter, entries_of};

/// The keys that a restore has.
#[derive(Debug, Default)]
pub struct RestoredKeys {
    kept: BTreeSet<KeyId>,
    /// The keys that are deleted anyway, to make room for their other values.
    oversized: BTreeSet<KeyId>,
}

impl RestoredKeys {
    /// Adds the keys in `batches` that `filter` selects, unless they have expired at the Unix time
    /// `now_ms`. A lock is added anyway, because its holder may have extended it.
    ///
    /// # Errors
    /// The source cannot be read.
    pub async fn add(
        &mut self,
        mut batches: Batches,
        filter: &KeyFilter,
        now_ms: u64,
    ) -> Result<(), ImportError> {
        while let Some(batch) = batches.recv().await {
            let entries = entries_of(batch?).filter(|entry| filter.selects(entry));
            let entries = entries
                .filter(|it| it.header().is_lock() || it.expires_at.is_none_or(|at| at > now_ms));
            self.kept.extend(entries.map(|entry| KeyId::new(entry.db, &entry.key)));
        }
        Ok(())
    }

    /// Makes [`Self::delete_others`] delete this key too.
    pub fn remove(&mut self, key: KeyId) {
        self.kept.remove(&key);
        self.oversized.insert(key);
    }

    /// Returns the bytes of the locks that [`Self::delete_others`] would spare. Changes nothing.
    ///
    /// # Errors
    /// The target refuses a command.
    pub async fn spared_bytes(
        &self,
        copier: &mut Copier,
        filter: &KeyFilter,
    ) -> Result<u64, ImportError> {
        let stats = std::mem::take(&mut copier.stats);
        let result = self.delete_others(copier, filter, true).await;
        let bytes = std::mem::replace(&mut copier.stats, stats).held_lock_bytes;
        result.map(|()| bytes)
    }

    /// Deletes the other keys of the target that `filter` selects, or only counts them in a dry run.
    ///
    /// # Errors
    /// The target refuses a command.
    pub async fn delete_others(
        &self,
        copier: &mut Copier,
        filter: &KeyFilter,
        is_dry_run: bool,
    ) -> Result<(), ImportError> {
        let pattern = filter.pattern.as_deref().unwrap_or(b"*");
        if !is_dry_run {
            copier.start().await?;
        }
        // On a shard, the keys of one command must be in one slot.
        let keys_max = if copier.status().await?.shard().is_some() { 1 } else { usize::MAX };
        for db in (0..copier.status().await?.databases()).filter(|db| filter.has_database(*db)) {
            copier.select(db).await?;
            let mut cursor = Some(b"0".to_vec());
            while let Some(from) = cursor {
                let reply = copier
                    .query_ok(&[b"SCAN", &from, b"MATCH", pattern, b"COUNT", b"1000"])
                    .await?;
                let (next, mut keys) = parse_scan_reply(&reply).ok_or(ImportError::Protocol)?;
                keys.retain(|key| !self.kept.contains(&KeyId::new(db, key)));
                if !filter.restores_locks && !keys.is_empty() {
                    spare_locks(copier, db, &mut keys).await?;
                }
                if !is_dry_run && !keys.is_empty() {
                    let commands = keys.chunks(keys_max).map(|it| [&[&b"UNLINK"[..]], it].concat());
                    let commands: Vec<_> = commands.collect();
                    for reply in copier.target.query(&commands, &mut copier.stats).await? {
                        if let Reply::Error(error) = reply {
                            return Err(ImportError::refused("UNLINK".into(), &error));
                        }
                    }
                }
                keys.retain(|key| !self.oversized.contains(&KeyId::new(db, key)));
                copier.stats.deleted += keys.len() as u64;
                cursor = (next != b"0").then(|| next.to_vec());
            }
        }
        Ok(())
    }
}

/// Takes the locks out of `keys`. One that was released since the scan goes too, because its next holder
/// can arrive before the deletion.
async fn spare_locks(
    copier: &mut Copier,
    db: u64,
    keys: &mut Vec<&[u8]>,
) -> Result<(), ImportError> {
    let reply =
        copier.query_ok(&[&[&b"LOAD"[..], b"STATUS", b"LOCKS"], &keys[..]].concat()).await?;
    let Reply::Array(flags) = reply else { return Err(ImportError::Protocol) };
    let mut flags = flags.into_iter();
    keys.retain(|key| match flags.next() {
        Some(Reply::Int(0)) => true,
        Some(Reply::Int(bytes)) => {
            copier.stats.held_lock_bytes += bytes.unsigned_abs();
            copier.stats.held_locks.add(db, key);
            false
        }
        _ => false,
    });
    Ok(())
}

/// Parses a SCAN reply into the next cursor and the keys.
fn parse_scan_reply<'r>(reply: &'r Reply<'static>) -> Option<(&'r [u8], Vec<&'r [u8]>)> {
    let Reply::Array(parts) = reply else { return None };
    let [Reply::Bulk(cursor), Reply::Array(keys)] = &parts[..] else { return None };
    let keys = keys.iter().map(|key| if let Reply::Bulk(key) = key { Some(&**key) } else { None });
    Some((cursor, keys.collect::<Option<_>>()?))
}
