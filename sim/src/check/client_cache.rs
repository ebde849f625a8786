//! Copies that a client keeps of what it has read, until it is told that they are old (CLIENT TRACKING). On one connection a node tells of
//! a change before it answers a read that sees it. So a copy that the client still has must be what it reads.

use std::collections::BTreeMap;

use crate::base::Violation;
use crate::history::value::Value;

/// What one client has read on one connection, and was not told to be old.
#[derive(Debug, Default)]
pub struct Copies(BTreeMap<Vec<u8>, Value>);

impl Copies {
    /// Something came that was not asked for: some copies are old, or all.
    pub fn hear(&mut self, message: &Value) {
        match message {
            Value::Array(words) => match &words[..] {
                [Value::Bulk(_), Value::Array(keys)] => {
                    self.0.retain(|key, _| !keys.contains(&Value::Bulk(key.clone())));
                }
                _ => self.0.clear(),
            },
            _ => self.0.clear(),
        }
    }

    /// A key was read, by `who`: the copy that there is must be that value.
    pub fn read(&mut self, who: &str, key: &[u8], value: &Value) -> Option<Violation> {
        let copy = self.0.insert(key.to_vec(), value.clone()).filter(|copy| copy != value)?;
        let (copy, value) = (copy.readable(), value.readable());
        let key = String::from_utf8_lossy(key);
        let text = format!(
            "{who}: it has {copy} as {key}, was not told that this is old, and reads {value}"
        );
        Some(Violation::new("copies", text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A change that was told is no surprise, by its key or with all others; one that was not is found.
    #[test]
    fn a_change_must_have_been_told() {
        let bulk = |text: &str| Value::Bulk(text.as_bytes().to_vec());
        let told = |keys: Value| Value::Array(vec![bulk("invalidate"), keys]);
        let mut copies = Copies::default();
        let finds = |copies: &mut Copies, key: &str, value: &Value| {
            copies.read("c1", key.as_bytes(), value).is_some()
        };
        assert!(!finds(&mut copies, "a", &bulk("1")) && !finds(&mut copies, "b", &Value::Nil));
        assert!(!finds(&mut copies, "a", &bulk("1")), "nothing has changed");
        copies.hear(&told(Value::Array(vec![bulk("a")])));
        assert!(!finds(&mut copies, "a", &bulk("2")));
        assert!(finds(&mut copies, "b", &bulk("3")), "it was told of another key");
        copies.hear(&told(Value::Nil));
        assert!(!finds(&mut copies, "a", &bulk("4")) && !finds(&mut copies, "b", &bulk("5")));
        assert!(finds(&mut copies, "a", &Value::Nil), "it has ended, and nobody has said so");
    }
}
