//! The graph of LATENCY GRAPH: a column a sample, the oldest on the left, each with its age below it.

use super::Sample;

/// Columns of one band; more samples make further bands.
pub(super) const COLUMNS: usize = 80;
const ROWS: usize = 4;
/// A row shows three heights, and what is above it.
const HEIGHTS: &[u8; 3] = b"_o#";
const ABOVE: char = '|';

/// Appends the graph.
pub(super) fn draw(samples: &[Sample], now: u64, out: &mut String) {
    let low = samples.iter().map(|sample| sample.millis).min().unwrap_or(0);
    let high = samples.iter().map(|sample| sample.millis).max().unwrap_or(0);
    let steps = ROWS * HEIGHTS.len();
    let range = (high - low).max(1) as usize;
    let height = |sample: &Sample| ((sample.millis - low) as usize * steps / range).min(steps - 1);
    for (band, samples) in samples.chunks(COLUMNS).enumerate() {
        if band > 0 {
            out.push('\n');
        }
        for below in (0..ROWS).rev().map(|row| row * HEIGHTS.len()) {
            out.extend(samples.iter().map(|sample| match height(sample).checked_sub(below) {
                None => ' ',
                Some(step) => HEIGHTS.get(step).map_or(ABOVE, |height| char::from(*height)),
            }));
            out.push('\n');
        }
        let ages: Vec<String> =
            samples.iter().map(|sample| age(now.saturating_sub(sample.second))).collect();
        let longest = ages.iter().map(String::len).max().unwrap_or(0);
        out.extend(std::iter::repeat_n(' ', samples.len()));
        out.push('\n');
        for at in 0..longest {
            out.extend(
                ages.iter().map(|age| age.as_bytes().get(at).map_or(' ', |c| char::from(*c))),
            );
            out.push('\n');
        }
    }
}

fn age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Columns are as high as their samples, and say how old they are.
    #[test]
    fn columns_stand_for_samples() {
        let sample = |(second, millis)| Sample { second, millis };
        let samples = [(1, 1), (90_000, 6), (99_990, 12), (99_999, 1)].map(sample);
        let mut drawn = String::new();
        draw(&samples, 100_000, &mut drawn);
        assert_eq!(drawn, "  # \n  | \n #| \n_||_\n    \n1211\ndh0s\n  s \n");
    }
}
