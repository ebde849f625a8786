//! The keys that a user may access, for commands that find their keys in an index rather than in
//! their arguments.

use alloc::vec::Vec;

use super::selector::Selector;
use super::{AclRequest, User};
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::spec::KeyAccess;

/// The key patterns that apply to one command of one user.
pub(crate) struct KeyPermissions<'a> {
    /// The selectors that allow the command.
    selectors: Vec<&'a Selector>,
    patterns: usize,
    access: KeyAccess,
}

impl<'a> KeyPermissions<'a> {
    /// Returns `None` if `user` has `access` to all keys that start with one of `prefixes`. A user
    /// that was deleted has no access.
    pub(crate) fn new(
        user: Option<&'a User>,
        request: &AclRequest<'_>,
        access: KeyAccess,
        prefixes: &[Vec<u8>],
    ) -> Option<Self> {
        let selectors = user.into_iter().flat_map(User::all_selectors);
        let selectors: Vec<_> = selectors.filter(|it| request.check_selector(it).is_ok()).collect();
        let patterns = selectors.iter().map(|selector| 1 + selector.pattern_count()).sum();
        let allows_all = prefixes
            .iter()
            .all(|prefix| selectors.iter().any(|it| it.allows_prefix(prefix, access)));
        (!allows_all).then_some(Self { selectors, patterns, access })
    }

    /// Tests a key.
    ///
    /// # Errors
    /// `meter` is exhausted.
    pub(crate) fn allows(&self, key: &[u8], meter: &Meter<'_>) -> Result<bool> {
        meter.spend(self.patterns * (32 + 4 * key.len()))?;
        Ok(self.selectors.iter().any(|selector| selector.allows_key(key, self.access)))
    }
}
