//! The keys that a user may access, for commands that find their keys in an index rather than in
//! their arguments.

use alloc::rc::Rc;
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
    access: KeyAccess,
}

impl<'a> KeyPermissions<'a> {
    /// Returns `None` if `user` has `access` to all keys that start with one of `prefixes`. A user
    /// that was deleted has no access.
    ///
    /// # Errors
    /// `meter` is exhausted.
    pub(crate) fn new(
        user: Option<&'a User>,
        request: &AclRequest<'_>,
        access: KeyAccess,
        prefixes: &[Rc<[u8]>],
        meter: &Meter<'_>,
    ) -> Result<Option<Self>> {
        let selectors = user.into_iter().flat_map(User::all_selectors);
        let selectors: Vec<_> = selectors.filter(|it| request.check_selector(it).is_ok()).collect();
        let permissions = Self { selectors, access };
        for prefix in prefixes {
            permissions.charge(prefix, meter)?;
            if !permissions.selectors.iter().any(|it| it.allows_prefix(prefix, access)) {
                return Ok(Some(permissions));
            }
        }
        Ok(None)
    }

    fn charge(&self, key: &[u8], meter: &Meter<'_>) -> Result<()> {
        meter.spend(32 + self.selectors.iter().map(|it| it.work_to_match(key)).sum::<usize>())
    }

    /// Tests a key.
    ///
    /// # Errors
    /// `meter` is exhausted.
    pub(crate) fn allows(&self, key: &[u8], meter: &Meter<'_>) -> Result<bool> {
        self.charge(key, meter)?;
        Ok(self.selectors.iter().any(|selector| selector.allows_key(key, self.access)))
    }
}
