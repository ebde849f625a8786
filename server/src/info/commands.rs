//! The INFO sections `commandstats`, `errorstats` and `latencystats`.

use super::{InfoValue, SectionContext, SectionFields};

pub(super) fn commandstats(
    SectionContext { node, .. }: SectionContext<'_>,
    out: &mut SectionFields,
) {
    for stats in node.front.stats.activity.commands.all() {
        let per_call = stats.nanos as f64 / 1000.0 / stats.calls.max(1) as f64;
        let parts = vec![
            ("calls", stats.calls.into()),
            ("usec", (stats.nanos / 1000).into()),
            ("usec_per_call", InfoValue::Float(per_call, 2)),
            ("rejected_calls", stats.rejected.into()),
            ("failed_calls", stats.failed.into()),
        ];
        out.put(format!("cmdstat_{}", stats.name.to_ascii_lowercase()), InfoValue::Parts(parts));
    }
}

pub(super) fn errorstats(SectionContext { node, .. }: SectionContext<'_>, out: &mut SectionFields) {
    for (code, count) in node.front.stats.activity.commands.errors() {
        out.put(format!("errorstat_{code}"), InfoValue::Parts(vec![("count", count.into())]));
    }
}

pub(super) fn latencystats(
    SectionContext { node, .. }: SectionContext<'_>,
    out: &mut SectionFields,
) {
    let percentiles = &node.config().stats.percentiles;
    for stats in node
        .front
        .stats
        .activity
        .commands
        .all()
        .into_iter()
        .filter(|command| command.times.is_some())
    {
        let values = stats.percentiles(percentiles);
        let formatted = percentiles
            .iter()
            .zip(values)
            .map(|(percentile, value)| format!("p{percentile}={value:.3}"));
        let name = format!("latency_percentiles_usec_{}", stats.name.to_ascii_lowercase());
        out.put(name, formatted.collect::<Vec<_>>().join(","));
    }
}
