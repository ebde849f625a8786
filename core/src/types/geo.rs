//! Places on the earth as scores of a sorted set, bit for bit as Redis has them: 26 bits of the latitude and 26 of the longitude, one after
//! the other, the longitude's first. Places whose scores begin alike lie in one cell, so an area is a few ranges of scores.
//!
//! What depends on a sine is computed by `libm` on every platform: replicas store what they have found, and must find the same.

use alloc::string::String;
use alloc::vec::Vec;
use core::f64::consts::PI;

/// The earth as a sphere, in metres.
const RADIUS: f64 = 6_372_797.560_856;
/// Half of the map's width, in metres: no larger area needs smaller cells.
const MAP_MAX: f64 = 20_037_726.37;
/// Beyond this latitude a square map has nothing.
const LATITUDE_MAX: f64 = 85.051_128_78;
const LONGITUDE_MAX: f64 = 180.0;
/// Halvings of a place that is written down.
const STEPS_MAX: u32 = 26;
const EVEN: u64 = 0x5555_5555_5555_5555;
const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

/// A place, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Point {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
}

/// What is looked through, in metres.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// All places whose numbers begin with these bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cell {
    bits: u64,
    steps: u32,
}

/// The sides of a cell, or of an area.
struct Sides {
    west: f64,
    east: f64,
    south: f64,
    north: f64,
}

/// One number's bits in the even places of the result, the other's in the odd ones.
fn interleave(even: u32, odd: u32) -> u64 {
    let spread = |number: u32| {
        [
            (16, 0x0000_FFFF_0000_FFFF),
            (8, 0x00FF_00FF_00FF_00FF),
            (4, 0x0F0F_0F0F_0F0F_0F0F),
            (2, 0x3333_3333_3333_3333),
            (1, EVEN),
        ]
        .iter()
        .fold(u64::from(number), |bits, (by, mask)| (bits | bits << by) & mask)
    };
    spread(even) | spread(odd) << 1
}

/// The bits in the even places.
fn gather(bits: u64) -> u32 {
    [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0F0F_0F0F_0F0F_0F0F),
        (4, 0x00FF_00FF_00FF_00FF),
        (8, 0x0000_FFFF_0000_FFFF),
        (16, 0x0000_0000_FFFF_FFFF),
    ]
    .iter()
    .fold(bits & EVEN, |bits: u64, (by, mask)| (bits | bits >> by) & mask) as u32
}

impl Cell {
    fn of(point: Point, steps: u32, latitude_max: f64) -> Self {
        let part =
            |value: f64, max: f64| ((value + max) / (max + max) * (1_u64 << steps) as f64) as u32;
        let latitude = part(point.latitude, latitude_max);
        Self { bits: interleave(latitude, part(point.longitude, LONGITUDE_MAX)), steps }
    }

    fn sides(self) -> Sides {
        let parts = (1_u64 << self.steps) as f64;
        let side = |number: f64, max: f64| -max + number / parts * (max + max);
        let (latitude, longitude) =
            (f64::from(gather(self.bits)), f64::from(gather(self.bits >> 1)));
        Sides {
            west: side(longitude, LONGITUDE_MAX),
            east: side(longitude + 1.0, LONGITUDE_MAX),
            south: side(latitude, LATITUDE_MAX),
            north: side(latitude + 1.0, LATITUDE_MAX),
        }
    }

    /// The cell so many further to the east and to the north. At the edge of the map it goes on at the other one.
    fn beside(self, east: i32, north: i32) -> Self {
        let number =
            |bits: u64, by: i32| gather(bits).wrapping_add_signed(by) & ((1 << self.steps) - 1);
        let bits = interleave(number(self.bits, north), number(self.bits >> 1, east));
        Self { bits, steps: self.steps }
    }

    /// The first score in it, and the first behind it.
    fn scores(self) -> (u64, u64) {
        let shift = 2 * (STEPS_MAX - self.steps);
        (self.bits << shift, (self.bits + 1) << shift)
    }
}

impl Point {
    /// None if there is no such place on the map.
    pub(crate) fn new(longitude: f64, latitude: f64) -> Option<Self> {
        let is_there = (-LONGITUDE_MAX..=LONGITUDE_MAX).contains(&longitude)
            && (-LATITUDE_MAX..=LATITUDE_MAX).contains(&latitude);
        is_there.then_some(Self { longitude, latitude })
    }

    /// What stands for it in a sorted set.
    pub(crate) fn score(self) -> u64 {
        Cell::of(self, STEPS_MAX, LATITUDE_MAX).bits
    }

    /// The middle of the cell that a score stands for.
    pub(crate) fn of_score(score: f64) -> Self {
        let Sides { west, east, south, north } =
            Cell { bits: score as u64, steps: STEPS_MAX }.sides();
        let middle = |from: f64, to: f64, max: f64| f64::midpoint(from, to).clamp(-max, max);
        let longitude = middle(west, east, LONGITUDE_MAX);
        Self { longitude, latitude: middle(south, north, LATITUDE_MAX) }
    }

    /// Its geohash (geohash.org), of which the last letter says nothing.
    pub(crate) fn text(self) -> String {
        let bits = Cell::of(self, STEPS_MAX, 90.0).bits;
        let letter = |at: u32| if at == 10 { 0 } else { bits >> (52 - (at + 1) * 5) & 31 };
        (0..11)
            .filter_map(|at| LETTERS.get(letter(at) as usize))
            .map(|byte| char::from(*byte))
            .collect()
    }

    /// Metres to another one, by the haversine formula.
    pub(crate) fn distance(self, other: Self) -> f64 {
        let half_sine = |from: f64, to: f64| libm::sin((radians(to) - radians(from)) / 2.0);
        let v = half_sine(self.longitude, other.longitude);
        if v == 0.0 {
            return along_meridian(self.latitude, other.latitude);
        }
        let u = half_sine(self.latitude, other.latitude);
        let cosines = libm::cos(radians(self.latitude)) * libm::cos(radians(other.latitude));
        // Between antipodes, rounding can take the sine above 1, which has no arcsine.
        2.0 * RADIUS * libm::asin(libm::sqrt(u * u + cosines * v * v).min(1.0))
    }
}

fn radians(degrees: f64) -> f64 {
    degrees * (PI / 180.0)
}

fn along_meridian(one: f64, other: f64) -> f64 {
    RADIUS * (radians(other) - radians(one)).abs()
}

impl Shape {
    /// How far a place is from the middle; none if it lies outside.
    pub(crate) fn distance(self, middle: Point, place: Point) -> Option<f64> {
        match self {
            Self::Circle { radius } => {
                // Most places of the cells that are looked through lie too far north or south already, by more than what is rounded off.
                let is_near =
                    along_meridian(place.latitude, middle.latitude) <= radius * (1.0 + 1e-6) + 1e-3;
                let distance = is_near.then(|| middle.distance(place));
                distance.filter(|distance| *distance <= radius)
            }
            Self::Box { width, height } => {
                let beside = Point { longitude: middle.longitude, latitude: place.latitude };
                let is_inside = along_meridian(place.latitude, middle.latitude) <= height / 2.0
                    && place.distance(beside) <= width / 2.0;
                is_inside.then(|| middle.distance(place))
            }
        }
    }

    /// Ranges of scores that hold all places in it, in the order in which Redis looks through them: each from a score up to, and without,
    /// another.
    pub(crate) fn ranges(self, middle: Point) -> Vec<(u64, u64)> {
        let sides = self.sides(middle);
        let mut steps = self.steps(middle.latitude);
        // The very edge of the map is in the last cell, not behind it.
        let inside = |value: f64, max: f64| value.min(max - 1e-9);
        let (longitude, latitude) =
            (inside(middle.longitude, LONGITUDE_MAX), inside(middle.latitude, LATITUDE_MAX));
        let cell = |steps| Cell::of(Point { longitude, latitude }, steps, LATITUDE_MAX);
        let is_too_small = |cell: Cell| {
            cell.beside(0, 1).sides().north < sides.north
                || cell.beside(0, -1).sides().south > sides.south
                || cell.beside(1, 0).sides().east < sides.east
                || cell.beside(-1, 0).sides().west > sides.west
        };
        if steps > 1 && is_too_small(cell(steps)) {
            steps -= 1;
        }
        let cell = cell(steps);
        let own = cell.sides();
        // A neighbour behind a side that the area does not reach holds nothing of it.
        let reaches = |east: i32, north: i32| {
            steps < 2
                || !(north < 0 && own.south < sides.south
                    || north > 0 && own.north > sides.north
                    || east < 0 && own.west < sides.west
                    || east > 0 && own.east > sides.east)
        };
        let around = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
        let around = around.into_iter().filter(|(east, north)| reaches(*east, *north));
        let mut cells: Vec<Cell> = around.map(|(east, north)| cell.beside(east, north)).collect();
        cells.dedup(); // where cells are as large as half of the map, a neighbour is on both sides
        cells.into_iter().map(Cell::scores).collect()
    }

    /// What it reaches, with the longitudes of whichever end lies nearer to a pole.
    fn sides(self, middle: Point) -> Sides {
        let (width, height) = match self {
            Self::Circle { radius } => (radius, radius),
            Self::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let degrees = |radians: f64| radians / (PI / 180.0);
        let Point { longitude, latitude } = middle;
        let up = degrees(height / RADIUS);
        let widest = if latitude < 0.0 { latitude - up } else { latitude + up };
        let aside = degrees(width / RADIUS / libm::cos(radians(widest)));
        Sides {
            west: longitude - aside,
            east: longitude + aside,
            south: latitude - up,
            north: latitude + up,
        }
    }

    /// Halvings after which a cell is about as large. Towards the poles cells are narrower.
    fn steps(self, latitude: f64) -> u32 {
        let mut radius = match self {
            Self::Circle { radius } => radius,
            Self::Box { width, height } => {
                libm::sqrt((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0))
            }
        };
        if radius == 0.0 {
            return STEPS_MAX;
        }
        let mut steps = 1;
        while radius < MAP_MAX {
            radius *= 2.0;
            steps += 1;
        }
        steps -= 2 + i32::from(latitude.abs() > 66.0) + i32::from(latitude.abs() > 80.0);
        steps.clamp(1, STEPS_MAX as i32) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PALERMO: Point = Point { longitude: 13.361_389, latitude: 38.115_556 };
    const CATANIA: Point = Point { longitude: 15.087_269, latitude: 37.502_669 };

    /// The figures of Redis's documentation.
    #[test]
    fn places_are_those_of_redis() {
        assert_eq!(
            (PALERMO.score(), CATANIA.score()),
            (3_479_099_956_230_698, 3_479_447_370_796_909)
        );
        assert_eq!((PALERMO.text(), CATANIA.text()), ("sqc8b49rny0".into(), "sqdtr74hyu0".into()));
        let (one, other) =
            (Point::of_score(PALERMO.score() as f64), Point::of_score(CATANIA.score() as f64));
        assert!((one.distance(other) - 166_274.151_6).abs() < 0.001);
    }

    /// GEOSEARCHSTORE can store a distance as a score, which must not be NaN.
    #[test]
    fn antipodes_have_a_distance() {
        let one = Point { longitude: -90.0, latitude: 58.562 };
        let other = Point { longitude: 90.0, latitude: -58.561_999_999 };
        assert!((one.distance(other) - PI * RADIUS).abs() < 1.0);
    }

    /// Bits go in and come out, and a cell has neighbours on all sides.
    #[test]
    fn cells_have_neighbours() {
        assert_eq!(
            (gather(interleave(0x3A5_1234, 7)), gather(interleave(7, 0x3A5_1234) >> 1)),
            (0x3A5_1234, 0x3A5_1234)
        );
        let cell = Cell::of(PALERMO, 10, LATITUDE_MAX);
        assert_eq!(cell.beside(1, -1).beside(-1, 1), cell);
        assert!((cell.beside(1, 0).sides().west - cell.sides().east).abs() < 1e-9);
        let corner = Cell { bits: 0, steps: 3 };
        assert_eq!(corner.beside(-1, -1).bits, 63);
    }

    /// Whatever lies in an area has a score in one of its ranges, also across the line at which longitudes begin again.
    #[test]
    fn ranges_miss_nothing() {
        let middles = [
            PALERMO,
            Point { longitude: 180.0, latitude: -70.0 },
            Point { longitude: 0.0, latitude: 84.0 },
        ];
        for middle in middles {
            for size in [10.0, 5_000.0, 300_000.0, 4_000_000.0] {
                for shape in
                    [Shape::Circle { radius: size }, Shape::Box { width: size, height: 2.0 * size }]
                {
                    let ranges = shape.ranges(middle);
                    for (east, north) in
                        (-20..=20).flat_map(|east| (-20..=20).map(move |north| (east, north)))
                    {
                        let by = size / 1_500_000.0;
                        let longitude = middle.longitude + f64::from(east) * by;
                        // What stands at 180 itself has a score behind all others, and is found by nobody: so it is in Redis.
                        let longitude =
                            if longitude >= 180.0 { longitude - 360.0 } else { longitude };
                        let Some(place) =
                            Point::new(longitude, middle.latitude + f64::from(north) * by)
                        else {
                            continue;
                        };
                        let score = place.score();
                        if shape.distance(middle, Point::of_score(score as f64)).is_some() {
                            assert!(
                                ranges.iter().any(|(from, to)| (*from..*to).contains(&score)),
                                "{middle:?} {shape:?} {place:?}"
                            );
                        }
                    }
                }
            }
        }
    }
}
