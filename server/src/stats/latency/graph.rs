//! Draws LATENCY GRAPH: one column per sample, oldest on the left, with the sample's age below it.

use super::LatencySample;

/// The maximum width of the graph. Additional samples wrap into another graph below it.
pub(super) const COLUMNS: usize = 80;
const ROWS: usize = 4;
/// The three heights within a row, and the character for a column that extends above the row.
const HEIGHTS: &[u8; 3] = b"_o#";
const ABOVE: char = '|';

/// Appends the graph.
pub(super) fn draw(samples: &[LatencySample], now: u64, out: &mut String) {
    let low = samples.iter().map(|sample| sample.millis).min().unwrap_or(0);
    let high = samples.iter().map(|sample| sample.millis).max().unwrap_or(0);
    let steps = ROWS * HEIGHTS.len();
    let range = (high - low).max(1) as usize;
    let height =
        |sample: &LatencySample| ((sample.millis - low) as usize * steps / range).min(steps - 1);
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

    #[test]
    fn columns_show_height_and_age() {
        let sample = |(second, millis)| LatencySample { second, millis };
        let samples = [(1, 1), (90_000, 6), (99_990, 12), (99_999, 1)].map(sample);
        let mut graph = String::new();
        draw(&samples, 100_000, &mut graph);
        assert_eq!(graph, "  # \n  | \n #| \n_||_\n    \n1211\ndh0s\n  s \n");
    }
}
