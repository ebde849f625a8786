//! `--latency` and its kin: how long a PING takes, and how long the system keeps a process waiting.

use std::hint::black_box;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::Stop;
use super::interrupts::Interrupts;
use super::print::{Form, say};
use super::session::Session;

/// Between two PINGs.
const REST: Duration = Duration::from_millis(10);

/// Times in milliseconds, as redis-cli tells them.
#[derive(Default)]
struct Samples {
    min: u128,
    max: u128,
    total: u128,
    count: u128,
}

impl Samples {
    fn add(&mut self, took: Duration) {
        let took = took.as_millis();
        self.min = if self.count == 0 { took } else { self.min.min(took) };
        self.max = self.max.max(took);
        self.total += took;
        self.count += 1;
    }

    fn shown(&self, form: Form) -> String {
        let Self { min, max, total, count } = self;
        let mean = *total as f64 / (*count).max(1) as f64;
        match form {
            Form::Standard => {
                format!("\x1b[0G\x1b[2Kmin: {min}, max: {max}, avg: {mean:.2} ({count} samples)")
            }
            Form::Csv => format!("{min},{max},{mean:.2},{count}\n"),
            Form::Raw => format!("{min} {max} {mean:.2} {count}\n"),
            Form::Json | Form::QuotedJson => {
                format!(
                    "{{\"min\": {min}, \"max\": {max}, \"avg\": {mean:.2}, \"count\": {count}}}\n"
                )
            }
        }
    }
}

fn interval(session: &Session, otherwise: Duration) -> Duration {
    let asked = session.options.interval;
    if asked.is_zero() { otherwise } else { asked }
}

/// Without end on a terminal; elsewhere it prints one line.
pub(super) fn run(session: &mut Session) -> Result<(), Stop> {
    let form = session.options.printer.form;
    let keeps_history = session.options.keeps_history;
    let otherwise = if keeps_history { Duration::from_secs(15) } else { Duration::from_secs(1) };
    let interval = interval(session, otherwise);
    let (mut began, mut samples) = (Instant::now(), Samples::default());
    loop {
        let sent = Instant::now();
        session.insist(&["PING"])?;
        samples.add(sent.elapsed());
        let is_over = began.elapsed() > interval;
        if form == Form::Standard || keeps_history {
            say(samples.shown(form))?;
        } else if is_over {
            return say(samples.shown(form));
        }
        if keeps_history && is_over {
            say(format!(" -- {:.2} seconds range\n", began.elapsed().as_secs_f64()))?;
            (began, samples) = (Instant::now(), Samples::default());
        }
        sleep(REST);
    }
}

/// Upper bounds in microseconds, and the letters that stand for them.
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

/// Of 256 colours, from none to all.
const COLOURS: [u8; 19] =
    [0, 233, 234, 235, 237, 239, 241, 243, 245, 247, 144, 143, 142, 184, 226, 214, 208, 202, 196];
const GREYS: [u8; 13] = [0, 233, 234, 235, 237, 239, 241, 243, 245, 247, 249, 251, 253];
/// Lines between two legends.
const LINES_A_LEGEND: u32 = 20;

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

/// How the times are spread, a line at a time.
pub(super) fn spectrum(session: &mut Session) -> Result<(), Stop> {
    let palette: &[u8] = if session.options.is_mono { &GREYS } else { &COLOURS };
    let interval = interval(session, Duration::from_secs(1));
    for line in 0_u32.. {
        if line.is_multiple_of(LINES_A_LEGEND) {
            say(legend(palette))?;
        }
        let (began, mut counts, mut total) = (Instant::now(), [0_usize; BANDS.len()], 0_usize);
        while total == 0 || began.elapsed() <= interval {
            let sent = Instant::now();
            session.insist(&["PING"])?;
            let took = sent.elapsed().as_micros();
            let band = BANDS.partition_point(|(bound, _)| *bound < took);
            if let Some(count) = counts.get_mut(band) {
                *count += 1;
            }
            total += 1;
            sleep(REST);
        }
        let mut out = vec!["\x1b[38;5;0m".to_owned()];
        for (count, (_, letter)) in counts.iter().zip(BANDS) {
            let colour = palette[(count * (palette.len() - 1)).div_ceil(total)];
            out.push(format!("\x1b[48;5;{colour}m{letter}"));
        }
        say(out.concat() + "\x1b[0m\n")?;
    }
    Ok(())
}

/// Work that takes some microseconds, and that no compiler leaves out.
fn work() {
    let sum = (0..1_000_u32).fold(0_u32, |sum, next| black_box(sum.rotate_left(5) ^ next));
    black_box(sum);
}

/// How long this process is kept waiting at most: no server can be quicker than the system that it runs on.
pub(super) fn intrinsic(seconds: i64) -> Result<(), Stop> {
    let wanted = Duration::from_secs(seconds.unsigned_abs());
    let interrupts = Interrupts::noted().ok();
    let (began, mut runs, mut longest) = (Instant::now(), 0_u64, 0);
    loop {
        let start = Instant::now();
        work();
        let took = start.elapsed().as_micros();
        runs += 1;
        if took > longest {
            longest = took;
            say(format!("Max latency so far: {longest} microseconds.\n"))?;
        }
        if began.elapsed() > wanted || interrupts.as_ref().is_some_and(Interrupts::was_hit) {
            break;
        }
    }
    let mean = began.elapsed().as_secs_f64() * 1e6 / runs as f64;
    say(format!(
        "\n{runs} total runs (avg latency: {mean:.4} microseconds / {:.2} nanoseconds per run).
Worst run took {:.0}x longer than the average latency.\n",
        mean * 1e3,
        longest as f64 / mean
    ))
}
