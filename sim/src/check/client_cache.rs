//! Checks client-side caching (CLIENT TRACKING).
//!
//! On each connection, a node sends the invalidation before any reply that reflects the change. If
//! a key is still in the client's cache, reading the key must therefore return the cached value.

use std::collections::BTreeMap;

use crate::base::Violation;
use crate::history::value::Value;

/// The values that a client has read on one connection and that have not been invalidated.
#[derive(Debug, Default)]
pub struct ClientCache(BTreeMap<Vec<u8>, Value>);

impl ClientCache {
    /// Handles an invalidation message, which removes some keys or all of them.
    pub fn invalidate(&mut self, message: &Value) {
        match message {
            Value::Array(items) => match &items[..] {
                [Value::Bulk(_), Value::Array(keys)] => {
                    self.0.retain(|key, _| !keys.contains(&Value::Bulk(key.clone())));
                }
                _ => self.0.clear(),
            },
            _ => self.0.clear(),
        }
    }

    /// Caches a value that `client` has read. Returns a violation if a different value was still
    /// cached.
    pub fn read(&mut self, client: &str, key: &[u8], value: &Value) -> Option<Violation> {
        let cached = self.0.insert(key.to_vec(), value.clone()).filter(|copy| copy != value)?;
        let (copy, value) = (cached.readable(), value.readable());
        let key = String::from_utf8_lossy(key);
        let text = format!(
            "{client}: cached {copy} for {key}, received no invalidation, and then read {value}"
        );
        Some(Violation::new("client-cache", text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_without_invalidation_is_detected() {
        let bulk = |text: &str| Value::Bulk(text.as_bytes().to_vec());
        let invalidation = |keys: Value| Value::Array(vec![bulk("invalidate"), keys]);
        let mut cache = ClientCache::default();
        let is_violation = |client_cache: &mut ClientCache, key: &str, value: &Value| {
            client_cache.read("c1", key.as_bytes(), value).is_some()
        };
        assert!(
            !is_violation(&mut cache, "a", &bulk("1"))
                && !is_violation(&mut cache, "b", &Value::Nil)
        );
        assert!(!is_violation(&mut cache, "a", &bulk("1")), "nothing has changed");
        cache.invalidate(&invalidation(Value::Array(vec![bulk("a")])));
        assert!(!is_violation(&mut cache, "a", &bulk("2")));
        assert!(is_violation(&mut cache, "b", &bulk("3")), "only another key was invalidated");
        cache.invalidate(&invalidation(Value::Nil));
        assert!(
            !is_violation(&mut cache, "a", &bulk("4"))
                && !is_violation(&mut cache, "b", &bulk("5"))
        );
        assert!(
            is_violation(&mut cache, "a", &Value::Nil),
            "the key expired without an invalidation"
        );
    }
}
