//! Injected bugs in shards.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const OWNER_UNCHECKED: CanarySpec = CanarySpec::new(
    "slot-owner-unchecked",
    InjectedBug::Product(Canary::SlotOwnerUnchecked),
    "a shard serves the keys of any slot",
    &["one-owner"],
)
.found_in("shard-loss", 5);

pub(super) const OWNER_UNCHECKED_BY_READS: CanarySpec = CanarySpec::new(
    "slot-owner-unchecked-by-reads",
    InjectedBug::Product(Canary::SlotOwnerUncheckedByReads),
    "a shard answers reads of another shard's keys",
    &["one-owner"],
)
.found_in("shard-loss", 5);

pub(super) const SETTLED_ANYWHERE: CanarySpec = CanarySpec::new(
    "once-settled-anywhere",
    InjectedBug::Product(Canary::OnceSettledAnywhere),
    "any shard settles a ONCE request, and may cancel one that has run",
    &["once"],
)
.found_in("shard-loss", 20);

pub(super) const SCRIPT_LEAVES_SLOT: CanarySpec = CanarySpec::new(
    "script-leaves-slot",
    InjectedBug::Product(Canary::ScriptLeavesSlot),
    "a script writes a key of another slot",
    &["one-owner"],
)
.found_in("shard-loss", 5);

pub(super) const DEAD_LETTER_IN_OTHER_SLOT: CanarySpec = CanarySpec::new(
    "dead-letter-in-other-slot",
    InjectedBug::Product(Canary::DeadLetterInOtherSlot),
    "the default dead-letter list is not in its queue's slot",
    &["one-owner"],
)
.found_in("shard-loss", 20);

pub(super) const NEW_SHARD_SERVES: CanarySpec = CanarySpec::new(
    "new-shard-serves",
    InjectedBug::Product(Canary::NewShardServes),
    "a shard serves keys before it has slots",
    &["one-owner"],
)
.found_in("shard-loss", 10)
.alone();

pub(super) const CONFIRMED_EARLY: CanarySpec = CanarySpec::new(
    "definitions-confirmed-early",
    InjectedBug::Product(Canary::DefinitionsConfirmedEarly),
    "a change of a definition is acknowledged before the last shard has it",
    &["definitions"],
)
.found_in("shard-loss", 10)
.alone();

pub(super) const CHANGED_LOCALLY: CanarySpec = CanarySpec::new(
    "definitions-changed-locally",
    InjectedBug::Product(Canary::DefinitionsChangedLocally),
    "a shard changes only its own users, settings and queue rules",
    &["definitions"],
)
.found_in("shard-loss", 5);

pub(super) const FORWARDED_BY_ALL: CanarySpec = CanarySpec::new(
    "message-forwarded-by-all",
    InjectedBug::Product(Canary::MessageForwardedByAll),
    "every replica sends a published message to the other shards",
    &["messages"],
)
.found_in("shard-loss", 5);

pub(super) const NOT_FORWARDED: CanarySpec = CanarySpec::new(
    "message-not-forwarded",
    InjectedBug::Product(Canary::MessageNotForwarded),
    "a published message does not reach the other shards",
    &["messages"],
)
.found_in("shard-loss", 10);
