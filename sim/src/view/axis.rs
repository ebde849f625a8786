//! The time axis, which runs downwards. Knots are the times of notable events. The distance between
//! two knots grows with the square root of the elapsed time, up to a limit, so that idle periods
//! are compressed. A long period that reaches the limit is drawn as a break.

use std::collections::BTreeMap;
use std::time::Duration;

/// The scale of one part of the axis.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Scale {
    /// Pixels per square root of the elapsed milliseconds.
    pub(super) px_per_sqrt_ms: f64,
    /// The maximum distance between two knots, in pixels.
    pub(super) max_step: f64,
}

/// The shortest compressed period that is drawn as a break.
const MIN_BREAK: Duration = Duration::from_millis(400);

/// Maps simulated time to a y coordinate.
#[derive(Debug)]
pub(super) struct Axis {
    /// Pairs of a time in microseconds and its y coordinate, both increasing.
    knots: Vec<(u64, f64)>,
    /// The breaks, as `(top, bottom, duration)`.
    pub(super) breaks: Vec<(f64, f64, Duration)>,
}

impl Axis {
    /// Builds the axis. `min_heights` maps each knot to the space that its marks and notes need
    /// below it, and `scale` returns the scale at a given time.
    pub(super) fn new(
        top: f64,
        min_heights: &BTreeMap<Duration, f64>,
        scale: impl Fn(Duration) -> Scale,
    ) -> Self {
        let mut knots: Vec<(u64, f64)> = vec![(0, top)];
        let mut breaks = Vec::new();
        let (mut last, mut required) = (Duration::ZERO, 0.0);
        for (at, min_height) in min_heights {
            let y = knots.last().map_or(top, |(_, y)| *y);
            let gap = at.saturating_sub(last);
            if gap.is_zero() {
                required = f64::max(required, *min_height);
                continue;
            }
            let scale = scale(*at);
            let natural_step = scale.px_per_sqrt_ms * (gap.as_secs_f64() * 1000.0).sqrt();
            let step = natural_step.min(scale.max_step).max(required);
            if natural_step > scale.max_step && gap >= MIN_BREAK {
                breaks.push((y, y + step, gap));
            }
            knots.push((at.as_micros() as u64, y + step));
            (last, required) = (*at, *min_height);
        }
        Self { knots, breaks }
    }

    /// Returns the y coordinate of a time.
    pub(super) fn y(&self, at: Duration) -> f64 {
        let at = at.as_micros() as u64;
        let next = self.knots.partition_point(|(time, _)| *time < at);
        let Some((time, y)) = self.knots.get(next) else { return self.bottom() };
        let Some((before, above)) = next.checked_sub(1).and_then(|at| self.knots.get(at)) else {
            return *y;
        };
        above + (y - above) * ((at - before) as f64 / (time - before) as f64)
    }

    /// Returns the y coordinate of the last knot.
    pub(super) fn bottom(&self) -> f64 {
        self.knots.last().map_or(0.0, |(_, y)| *y)
    }

    /// Selects the times to label: first those in `preferred`, then other knots, keeping a minimum
    /// distance between labels.
    pub(super) fn labels(
        &self,
        preferred: &[Duration],
        preferred_gap: f64,
        other_gap: f64,
    ) -> Vec<(f64, Duration)> {
        let mut labels: Vec<(f64, Duration)> = Vec::new();
        let mut add = |at: Duration, gap: f64| {
            let y = self.y(at);
            let next = labels.partition_point(|(other, _)| *other < y);
            let above = next.checked_sub(1).and_then(|above| labels.get(above));
            let is_free = above.is_none_or(|(above, _)| y - above >= gap)
                && labels.get(next).is_none_or(|(below, _)| below - y >= gap);
            if is_free {
                labels.insert(next, (y, at));
            }
        };
        preferred.iter().for_each(|at| add(*at, preferred_gap));
        self.knots.iter().for_each(|(time, _)| add(Duration::from_micros(*time), other_gap));
        labels
    }
}

/// Formats a time as seconds with three decimals.
pub(super) fn seconds(at: Duration) -> String {
    format!("{}.{:03} s", at.as_secs(), at.subsec_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn axis_is_monotonic_and_compresses_idle_periods() {
        let min_heights = [(0, 0.0), (1, 50.0), (2, 0.0), (5, 0.0), (60_005, 0.0), (60_009, 0.0)];
        let demands = min_heights.map(|(at, gap)| (ms(at), gap)).into();
        let axis = Axis::new(10.0, &demands, |_| Scale { px_per_sqrt_ms: 3.0, max_step: 40.0 });
        let positions: Vec<f64> = (0..60_020).map(|at| axis.y(ms(at))).collect();
        assert!(positions.windows(2).all(|pair| pair[0] <= pair[1]), "the axis is monotonic");
        assert!((axis.y(ms(0)) - 10.0).abs() < 1e-9);
        assert!(
            (axis.y(ms(2)) - axis.y(ms(1)) - 50.0).abs() < 1e-9,
            "the requested space is reserved"
        );
        assert!(
            (axis.y(ms(60_005)) - axis.y(ms(5)) - 40.0).abs() < 1e-9,
            "an idle minute is compressed"
        );
        assert!(
            (axis.y(ms(60_009)) - axis.y(ms(60_005)) - 6.0).abs() < 1e-9,
            "four times the duration takes twice the space"
        );
        assert_eq!(axis.breaks.len(), 1);
        assert_eq!(axis.breaks[0].2, ms(60_000));
        assert!((axis.y(ms(99_999)) - axis.bottom()).abs() < 1e-9);
    }

    #[test]
    fn labels_do_not_overlap() {
        let min_heights = (0..100).map(|at| (ms(at * 3), 0.0)).collect();
        let axis = Axis::new(0.0, &min_heights, |_| Scale { px_per_sqrt_ms: 1.0, max_step: 9.0 });
        let labels = axis.labels(&[ms(31), ms(32), ms(150)], 5.0, 14.0);
        assert!(labels.len() > 4);
        assert!(labels.windows(2).all(|pair| pair[1].0 - pair[0].0 >= 5.0));
        let has = |at: u64| labels.iter().any(|(_, other)| *other == ms(at));
        assert!(has(31) && !has(32) && has(150), "{labels:?}");
    }
}
