//! The latency modes, which measure the round-trip time of `PING` or the scheduling latency of the
//! local system.

use std::hint::black_box;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::CliError;
use super::interrupts::Interrupts;
use super::print::{OutputFormat, write_stdout};
use super::session::Session;

const PING_INTERVAL: Duration = Duration::from_millis(10);

/// Latency statistics in whole milliseconds, as redis-cli reports them.
#[derive(Default)]
struct LatencyStats {
    min: u128,
    max: u128,
    total: u128,
    count: u128,
}

impl LatencyStats {
    fn add(&mut self, elapsed: Duration) {
        let took = elapsed.as_millis();
        self.min = if self.count == 0 { took } else { self.min.min(took) };
        self.max = self.max.max(took);
        self.total += took;
        self.count += 1;
    }

    fn format(&self, format: OutputFormat) -> String {
        let Self { min, max, total, count } = self;
        let mean = *total as f64 / (*count).max(1) as f64;
        match format {
            OutputFormat::Standard => {
                format!("\x1b[0G\x1b[2Kmin: {min}, max: {max}, avg: {mean:.2} ({count} samples)")
            }
            OutputFormat::Csv => format!("{min},{max},{mean:.2},{count}\n"),
            OutputFormat::Raw => format!("{min} {max} {mean:.2} {count}\n"),
            OutputFormat::Json | OutputFormat::QuotedJson => {
                format!(
                    "{{\"min\": {min}, \"max\": {max}, \"avg\": {mean:.2}, \"count\": {count}}}\n"
                )
            }
        }
    }
}

fn interval(session: &Session, default: Duration) -> Duration {
    let configured = session.options.interval;
    if configured.is_zero() { default } else { configured }
}

/// Runs `--latency` or `--latency-history` until interrupted. In the raw, CSV and JSON formats,
/// `--latency` instead prints one line and exits.
pub(super) fn run(session: &mut Session) -> Result<(), CliError> {
    let format = session.options.printer.format;
    let keeps_history = session.options.keeps_history;
    let default = if keeps_history { Duration::from_secs(15) } else { Duration::from_secs(1) };
    let interval = interval(session, default);
    let (mut started, mut samples) = (Instant::now(), LatencyStats::default());
    loop {
        let sent = Instant::now();
        session.call_with_reconnect(&["PING"])?;
        samples.add(sent.elapsed());
        let is_over = started.elapsed() > interval;
        if format == OutputFormat::Standard || keeps_history {
            write_stdout(samples.format(format))?;
        } else if is_over {
            return write_stdout(samples.format(format));
        }
        if keeps_history && is_over {
            write_stdout(format!(" -- {:.2} seconds range\n", started.elapsed().as_secs_f64()))?;
            (started, samples) = (Instant::now(), LatencyStats::default());
        }
        sleep(PING_INTERVAL);
    }
}

/// `(upper bound in microseconds, symbol)` for each bucket.
const BANDS: [(u128, char); 29] = [
    (10, '.'),
    (125, '-'),
    (250, '*'),
    (500, '#'),
    (1_000, '1'),
    (2_000, '2'),
    (3_000, '3'),
    (4_000, '4'),
    (5_000, '5'),
    (6_000, '6'),
    (7_000, '7'),
    (8_000, '8'),
    (9_000, '9'),
    (10_000, 'A'),
    (20_000, 'B'),
    (30_000, 'C'),
    (40_000, 'D'),
    (50_000, 'E'),
    (100_000, 'F'),
    (200_000, 'G'),
    (300_000, 'H'),
    (400_000, 'I'),
    (500_000, 'J'),
    (1_000_000, 'K'),
    (2_000_000, 'L'),
    (4_000_000, 'M'),
    (8_000_000, 'N'),
    (16_000_000, 'O'),
    (u128::MAX, '?'),
];

/// Terminal color codes that represent a bucket's share of the samples, from 0 to 100%.
const COLOURS: [u8; 19] =
    [0, 233, 234, 235, 237, 239, 241, 243, 245, 247, 144, 143, 142, 184, 226, 214, 208, 202, 196];
const GREYS: [u8; 13] = [0, 233, 234, 235, 237, 239, 241, 243, 245, 247, 249, 251, 253];
const LINES_PER_LEGEND: u32 = 20;

fn legend(palette: &[u8]) -> String {
    let colours = palette.iter().map(|colour| format!("\x1b[48;5;{colour}m "));
    let colours = colours.collect::<Vec<_>>().concat();
    let line = "-".repeat(45);
    format!(
        "{line}
. - * #          .01 .125 .25 .5 milliseconds
1,2,3,...,9      from 1 to 9     milliseconds
A,B,C,D,E        10,20,30,40,50  milliseconds
F,G,H,I,J        .1,.2,.3,.4,.5       seconds
K,L,M,N,O,?      1,2,4,8,16,more      seconds
From 0 to 100%: {colours}\x1b[0m
{line}\n"
    )
}

/// Runs `--latency-dist`, which prints the latency distribution once per interval.
pub(super) fn spectrum(session: &mut Session) -> Result<(), CliError> {
    let palette: &[u8] = if session.options.is_mono { &GREYS } else { &COLOURS };
    let interval = interval(session, Duration::from_secs(1));
    for line in 0_u32.. {
        if line.is_multiple_of(LINES_PER_LEGEND) {
            write_stdout(legend(palette))?;
        }
        let (started, mut counts, mut total) = (Instant::now(), [0_usize; BANDS.len()], 0_usize);
        while total == 0 || started.elapsed() <= interval {
            let sent = Instant::now();
            session.call_with_reconnect(&["PING"])?;
            let elapsed = sent.elapsed().as_micros();
            let band = BANDS.partition_point(|(bound, _)| *bound < elapsed);
            if let Some(count) = counts.get_mut(band) {
                *count += 1;
            }
            total += 1;
            sleep(PING_INTERVAL);
        }
        let mut out = vec!["\x1b[38;5;0m".to_owned()];
        for (count, (_, letter)) in counts.iter().zip(BANDS) {
            let colour = palette[(count * (palette.len() - 1)).div_ceil(total)];
            out.push(format!("\x1b[48;5;{colour}m{letter}"));
        }
        write_stdout(out.concat() + "\x1b[0m\n")?;
    }
    Ok(())
}

/// Does a few microseconds of work that the compiler cannot optimize away.
fn busy_work() {
    let sum = (0..1_000_u32).fold(0_u32, |sum, next| black_box(sum.rotate_left(5) ^ next));
    black_box(sum);
}

/// Runs `--intrinsic-latency`, which measures the longest stall of this process. It is a lower
/// bound for the worst-case latency of a server on this system.
pub(super) fn intrinsic(seconds: i64) -> Result<(), CliError> {
    let duration = Duration::from_secs(seconds.unsigned_abs());
    let interrupts = Interrupts::deferred().ok();
    let (started, mut runs, mut longest) = (Instant::now(), 0_u64, 0);
    loop {
        let start = Instant::now();
        busy_work();
        let elapsed = start.elapsed().as_micros();
        runs += 1;
        if elapsed > longest {
            longest = elapsed;
            write_stdout(format!("Max latency so far: {longest} microseconds.\n"))?;
        }
        if started.elapsed() > duration || interrupts.as_ref().is_some_and(Interrupts::interrupted)
        {
            break;
        }
    }
    let mean = started.elapsed().as_secs_f64() * 1e6 / runs as f64;
    write_stdout(format!(
        "\n{runs} total runs (avg latency: {mean:.4} microseconds / {:.2} nanoseconds per run).
Worst run took {:.0}x longer than the average latency.\n",
        mean * 1e3,
        longest as f64 / mean
    ))
}
