//! The sections on single commands, and on errors.

use super::{Asked, Fields};

pub(super) fn commandstats(Asked { node, .. }: Asked<'_>, out: &mut Fields) {
    for own in node.front.stats.activity.commands.all() {
        let micros = own.nanos / 1000;
        let per_call = own.nanos as f64 / 1000.0 / own.calls.max(1) as f64;
        let about = format!(
            "calls={},usec={micros},usec_per_call={per_call:.2},rejected_calls={},failed_calls={}",
            own.calls, own.rejected, own.failed
        );
        out.put(format!("cmdstat_{}", own.name.to_ascii_lowercase()), about);
    }
}

pub(super) fn errorstats(Asked { node, .. }: Asked<'_>, out: &mut Fields) {
    for (code, count) in node.front.stats.activity.commands.errors() {
        out.put(format!("errorstat_{code}"), format!("count={count}"));
    }
}

pub(super) fn latencystats(Asked { node, .. }: Asked<'_>, out: &mut Fields) {
    let percentiles = &node.config().watching.percentiles;
    for own in
        node.front.stats.activity.commands.all().into_iter().filter(|own| own.times.is_some())
    {
        let values = own.percentiles(percentiles);
        let told = percentiles.iter().zip(values).map(|(one, value)| format!("p{one}={value:.3}"));
        let name = format!("latency_percentiles_usec_{}", own.name.to_ascii_lowercase());
        out.put(name, told.collect::<Vec<_>>().join(","));
    }
}
