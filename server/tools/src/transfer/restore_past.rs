//! `steadfast restore --to`: brings back the keys of a past state. The keys are written as new
//! commands, so the log is never rewound, and the restore can itself be undone.

use std::os::unix::ffi::OsStrExt;

use steadfast_server::history::{PastState, Point};
use steadfast_server::import::past::{ExistingKeys, PastRestore, RestoreCounts};
use steadfast_server::os::SystemClock;

use super::args::RestoreArgs;
use super::connect;
use super::report::{TransferError, notes};
use crate::offline::past::{self, Throttle};

pub(super) async fn run(args: &RestoreArgs, point: Point) -> Result<String, TransferError> {
    let restore = PastRestore {
        pattern: args.pattern.as_deref().map_or(b"*", OsStrExt::as_bytes),
        db: args.db.map(usize::from),
        existing: match (args.missing_only, args.empty_first) {
            (true, _) => ExistingKeys::Keep,
            (_, true) => ExistingKeys::Delete,
            _ => ExistingKeys::Overwrite,
        },
        restores_locks: args.with_locks,
        is_dry_run: args.dry_run,
        clock: &SystemClock,
    };
    // Report a wrong address or password before the replay. Connect again afterwards, because the
    // node may close an idle connection.
    let cluster = connect(&args.target, false).await?.cluster_id().await?;
    let PastState { machine: mut past, position, .. } =
        past::load(&args.dir.with_target_cluster(cluster), point, restore.db)?;
    past.return_all_jobs(&mut ());
    let mut copier = connect(&args.target, false).await?;
    let (mut counts, messages) = (RestoreCounts::default(), Throttle::for_progress());
    let on_progress = |counts: &RestoreCounts| {
        if messages.is_due() {
            eprintln!("{} so far", describe(&restore, counts));
        }
    };
    let result = restore.run(&past, &mut copier, &mut counts, &on_progress).await;
    let done = describe(&restore, &counts) + &notes(&copier.stats);
    match result {
        Err(source) if args.dry_run => Err(TransferError::NothingWritten(Box::new(source.into()))),
        Err(source) => {
            Err(TransferError::PartlyRestored { done, point: position.argument(), source })
        }
        Ok(()) if copier.stats.is_complete() => Ok(done),
        Ok(()) => {
            Err(TransferError::IncompleteRestore { done, missing: copier.stats.describe_omitted() })
        }
    }
}

fn describe(restore: &PastRestore<'_>, counts: &RestoreCounts) -> String {
    let verb = |done: &'static str, planned| if restore.is_dry_run { planned } else { done };
    let existing = match restore.existing {
        ExistingKeys::Keep => (verb("kept", "keep"), counts.existing, "existing key"),
        ExistingKeys::Overwrite => ("overwrite", counts.existing, "existing key"),
        ExistingKeys::Delete => (verb("first deleted", "first delete"), counts.deleted, "key"),
    };
    let others = [
        existing,
        (verb("skipped", "skip"), counts.locks, "lock"),
        (verb("skipped", "skip"), counts.expired, "expired key"),
    ];
    let others = others.iter().filter(|(_, count, _)| *count > 0);
    let first = (verb("restored", "would restore"), counts.restored, "key");
    let phrase = |(verb, count, noun): &(&str, u64, &str)| {
        format!("{verb} {count} {noun}{}", if *count == 1 { "" } else { "s" })
    };
    std::iter::once(&first).chain(others).map(phrase).collect::<Vec<_>>().join(", ")
}
