//! Encodes geographic points as sorted set scores, bit for bit as Redis does. A score interleaves
//! 26 bits of longitude with 26 bits of latitude, longitude first. Points whose scores share a
//! prefix lie in the same cell, so a search area maps to a few score ranges.
//!
//! Trigonometry uses `libm` on every platform, because search results can be stored and must be
//! identical on every replica.

use alloc::string::String;
use alloc::vec::Vec;
use core::f64::consts::PI;

/// The radius of the earth, modeled as a sphere, in meters.
const EARTH_RADIUS: f64 = 6_372_797.560_856;
/// Half the width of the Mercator projection, in meters.
const MERCATOR_MAX: f64 = 20_037_726.37;
/// The latitude at which the square Mercator projection ends.
const LATITUDE_MAX: f64 = 85.051_128_78;
const LONGITUDE_MAX: f64 = 180.0;
/// The number of bits per coordinate in a score.
const STEPS_MAX: u32 = 26;
const EVEN_BITS: u64 = 0x5555_5555_5555_5555;
const GEOHASH_ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

/// Returns the length of the distance unit with this name, in meters.
pub(crate) fn meters_per_unit(name: &[u8]) -> Option<f64> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    units.into_iter().find(|(unit, _)| name.eq_ignore_ascii_case(unit.as_bytes())).map(|it| it.1)
}

/// A geographic point, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Point {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
}

/// A search area, with dimensions in meters.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// The set of points whose scores begin with `bits`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct GeoCell {
    bits: u64,
    steps: u32,
}

/// The edges of a cell or a search area, in degrees.
struct BoundingBox {
    west: f64,
    east: f64,
    south: f64,
    north: f64,
}

/// Interleaves the bits of `even` and `odd` into the even and odd positions of the result.
fn interleave(even: u32, odd: u32) -> u64 {
    let spread = |number: u32| {
        [
            (16, 0x0000_FFFF_0000_FFFF),
            (8, 0x00FF_00FF_00FF_00FF),
            (4, 0x0F0F_0F0F_0F0F_0F0F),
            (2, 0x3333_3333_3333_3333),
            (1, EVEN_BITS),
        ]
        .iter()
        .fold(u64::from(number), |bits, (by, mask)| (bits | bits << by) & mask)
    };
    spread(even) | spread(odd) << 1
}

/// Extracts the bits at even positions.
fn deinterleave(bits: u64) -> u32 {
    [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0F0F_0F0F_0F0F_0F0F),
        (4, 0x00FF_00FF_00FF_00FF),
        (8, 0x0000_FFFF_0000_FFFF),
        (16, 0x0000_0000_FFFF_FFFF),
    ]
    .iter()
    .fold(bits & EVEN_BITS, |bits: u64, (by, mask)| (bits | bits >> by) & mask) as u32
}

impl GeoCell {
    fn containing(point: Point, steps: u32, latitude_max: f64) -> Self {
        let part =
            |value: f64, max: f64| ((value + max) / (max + max) * (1_u64 << steps) as f64) as u32;
        let latitude = part(point.latitude, latitude_max);
        Self { bits: interleave(latitude, part(point.longitude, LONGITUDE_MAX)), steps }
    }

    fn bounds(self) -> BoundingBox {
        let parts = (1_u64 << self.steps) as f64;
        let side = |number: f64, max: f64| -max + number / parts * (max + max);
        let (latitude, longitude) =
            (f64::from(deinterleave(self.bits)), f64::from(deinterleave(self.bits >> 1)));
        BoundingBox {
            west: side(longitude, LONGITUDE_MAX),
            east: side(longitude + 1.0, LONGITUDE_MAX),
            south: side(latitude, LATITUDE_MAX),
            north: side(latitude + 1.0, LATITUDE_MAX),
        }
    }

    /// Returns the cell at the given offset to the east and north, wrapping around at the edges of
    /// the map.
    fn neighbor(self, east: i32, north: i32) -> Self {
        let number = |bits: u64, by: i32| {
            deinterleave(bits).wrapping_add_signed(by) & ((1 << self.steps) - 1)
        };
        let bits = interleave(number(self.bits, north), number(self.bits >> 1, east));
        Self { bits, steps: self.steps }
    }

    /// Returns the half-open range of scores in this cell.
    fn score_range(self) -> (u64, u64) {
        let shift = 2 * (STEPS_MAX - self.steps);
        (self.bits << shift, (self.bits + 1) << shift)
    }
}

impl Point {
    /// Returns `None` if a coordinate is out of range.
    pub(crate) fn new(longitude: f64, latitude: f64) -> Option<Self> {
        let is_valid = (-LONGITUDE_MAX..=LONGITUDE_MAX).contains(&longitude)
            && (-LATITUDE_MAX..=LATITUDE_MAX).contains(&latitude);
        is_valid.then_some(Self { longitude, latitude })
    }

    /// Returns the sorted set score of this point.
    pub(crate) fn score(self) -> u64 {
        GeoCell::containing(self, STEPS_MAX, LATITUDE_MAX).bits
    }

    /// Returns the center of the cell that `score` identifies.
    pub(crate) fn from_score(score: f64) -> Self {
        let BoundingBox { west, east, south, north } =
            GeoCell { bits: score as u64, steps: STEPS_MAX }.bounds();
        let midpoint = |from: f64, to: f64, max: f64| f64::midpoint(from, to).clamp(-max, max);
        let longitude = midpoint(west, east, LONGITUDE_MAX);
        Self { longitude, latitude: midpoint(south, north, LATITUDE_MAX) }
    }

    /// Returns the standard 11-character geohash (geohash.org). The last character is always `0`.
    pub(crate) fn geohash(self) -> String {
        let bits = GeoCell::containing(self, STEPS_MAX, 90.0).bits;
        let digit = |at: u32| if at == 10 { 0 } else { bits >> (52 - (at + 1) * 5) & 31 };
        (0..11)
            .filter_map(|at| GEOHASH_ALPHABET.get(digit(at) as usize))
            .map(|byte| char::from(*byte))
            .collect()
    }

    /// Returns the distance to `other` in meters, using the haversine formula.
    pub(crate) fn distance(self, other: Self) -> f64 {
        let half_sine = |from: f64, to: f64| libm::sin((radians(to) - radians(from)) / 2.0);
        let v = half_sine(self.longitude, other.longitude);
        if v == 0.0 {
            return latitude_distance(self.latitude, other.latitude);
        }
        let u = half_sine(self.latitude, other.latitude);
        let cosines = libm::cos(radians(self.latitude)) * libm::cos(radians(other.latitude));
        // For antipodal points, rounding can push the sine above 1, where `asin` is undefined.
        2.0 * EARTH_RADIUS * libm::asin(libm::sqrt(u * u + cosines * v * v).min(1.0))
    }
}

fn radians(degrees: f64) -> f64 {
    degrees * (PI / 180.0)
}

fn latitude_distance(one: f64, other: f64) -> f64 {
    EARTH_RADIUS * (radians(other) - radians(one)).abs()
}

impl Shape {
    /// Returns the distance in meters from the shape's center to a point, or `None` if the point is
    /// outside the shape.
    pub(crate) fn distance(self, center: Point, point: Point) -> Option<f64> {
        match self {
            Self::Circle { radius } => {
                // Most candidates can be rejected by latitude alone. The margin covers rounding
                // errors.
                let is_near = latitude_distance(point.latitude, center.latitude)
                    <= radius * (1.0 + 1e-6) + 1e-3;
                let distance = is_near.then(|| center.distance(point));
                distance.filter(|distance| *distance <= radius)
            }
            Self::Box { width, height } => {
                let same_latitude = Point { longitude: center.longitude, latitude: point.latitude };
                let is_inside = latitude_distance(point.latitude, center.latitude) <= height / 2.0
                    && point.distance(same_latitude) <= width / 2.0;
                is_inside.then(|| center.distance(point))
            }
        }
    }

    /// Returns half-open score ranges that cover the shape, in the order in which Redis searches
    /// them.
    pub(crate) fn score_ranges(self, center: Point) -> Vec<(u64, u64)> {
        let bounds = self.bounds(center);
        let mut steps = self.steps(center.latitude);
        // A point on the edge of the map belongs to the last cell.
        let inside = |value: f64, max: f64| value.min(max - 1e-9);
        let (longitude, latitude) =
            (inside(center.longitude, LONGITUDE_MAX), inside(center.latitude, LATITUDE_MAX));
        let cell = |steps| GeoCell::containing(Point { longitude, latitude }, steps, LATITUDE_MAX);
        let is_too_small = |cell: GeoCell| {
            cell.neighbor(0, 1).bounds().north < bounds.north
                || cell.neighbor(0, -1).bounds().south > bounds.south
                || cell.neighbor(1, 0).bounds().east < bounds.east
                || cell.neighbor(-1, 0).bounds().west > bounds.west
        };
        if steps > 1 && is_too_small(cell(steps)) {
            steps -= 1;
        }
        let cell = cell(steps);
        let cell_bounds = cell.bounds();
        // Skip a neighboring cell if the shape does not extend into it.
        let reaches = |east: i32, north: i32| {
            steps < 2
                || !(north < 0 && cell_bounds.south < bounds.south
                    || north > 0 && cell_bounds.north > bounds.north
                    || east < 0 && cell_bounds.west < bounds.west
                    || east > 0 && cell_bounds.east > bounds.east)
        };
        let offsets =
            [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
        let reachable = offsets.into_iter().filter(|(east, north)| reaches(*east, *north));
        let mut cells: Vec<GeoCell> =
            reachable.map(|(east, north)| cell.neighbor(east, north)).collect();
        cells.dedup(); // with very large cells, opposite neighbors are the same cell
        cells.into_iter().map(GeoCell::score_range).collect()
    }

    /// Returns the shape's bounding box. The longitude range is computed at the edge closest to a
    /// pole, where it is widest.
    fn bounds(self, center: Point) -> BoundingBox {
        let (width, height) = match self {
            Self::Circle { radius } => (radius, radius),
            Self::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let degrees = |radians: f64| radians / (PI / 180.0);
        let Point { longitude, latitude } = center;
        let latitude_delta = degrees(height / EARTH_RADIUS);
        let widest =
            if latitude < 0.0 { latitude - latitude_delta } else { latitude + latitude_delta };
        let longitude_delta = degrees(width / EARTH_RADIUS / libm::cos(radians(widest)));
        BoundingBox {
            west: longitude - longitude_delta,
            east: longitude + longitude_delta,
            south: latitude - latitude_delta,
            north: latitude + latitude_delta,
        }
    }

    /// Returns the precision at which a cell is about as large as the shape. Cells are narrower
    /// toward the poles.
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
        while radius < MERCATOR_MAX {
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

    /// The expected values come from Redis's documentation.
    #[test]
    fn scores_and_distances_match_redis() {
        assert_eq!(
            (PALERMO.score(), CATANIA.score()),
            (3_479_099_956_230_698, 3_479_447_370_796_909)
        );
        assert_eq!(
            (PALERMO.geohash(), CATANIA.geohash()),
            ("sqc8b49rny0".into(), "sqdtr74hyu0".into())
        );
        let (one, other) =
            (Point::from_score(PALERMO.score() as f64), Point::from_score(CATANIA.score() as f64));
        assert!((one.distance(other) - 166_274.151_6).abs() < 0.001);
    }

    /// GEOSEARCHSTORE can store a distance as a score, which must not be NaN.
    #[test]
    fn antipodal_distance_is_not_nan() {
        let one = Point { longitude: -90.0, latitude: 58.562 };
        let other = Point { longitude: 90.0, latitude: -58.561_999_999 };
        assert!((one.distance(other) - PI * EARTH_RADIUS).abs() < 1.0);
    }

    #[test]
    fn interleave_and_neighbors_are_consistent() {
        assert_eq!(
            (deinterleave(interleave(0x3A5_1234, 7)), deinterleave(interleave(7, 0x3A5_1234) >> 1)),
            (0x3A5_1234, 0x3A5_1234)
        );
        let cell = GeoCell::containing(PALERMO, 10, LATITUDE_MAX);
        assert_eq!(cell.neighbor(1, -1).neighbor(-1, 1), cell);
        assert!((cell.neighbor(1, 0).bounds().west - cell.bounds().east).abs() < 1e-9);
        let corner = GeoCell { bits: 0, steps: 3 };
        assert_eq!(corner.neighbor(-1, -1).bits, 63);
    }

    /// Includes shapes that cross the antimeridian.
    #[test]
    fn score_ranges_cover_the_whole_shape() {
        let centers = [
            PALERMO,
            Point { longitude: 180.0, latitude: -70.0 },
            Point { longitude: 0.0, latitude: 84.0 },
        ];
        for center in centers {
            for size in [10.0, 5_000.0, 300_000.0, 4_000_000.0] {
                for shape in
                    [Shape::Circle { radius: size }, Shape::Box { width: size, height: 2.0 * size }]
                {
                    let score_ranges = shape.score_ranges(center);
                    for (east, north) in
                        (-20..=20).flat_map(|east| (-20..=20).map(move |north| (east, north)))
                    {
                        let by = size / 1_500_000.0;
                        let longitude = center.longitude + f64::from(east) * by;
                        // As in Redis, a point at exactly 180 degrees has a score beyond all ranges
                        // and is never found.
                        let longitude =
                            if longitude >= 180.0 { longitude - 360.0 } else { longitude };
                        let Some(point) =
                            Point::new(longitude, center.latitude + f64::from(north) * by)
                        else {
                            continue;
                        };
                        let score = point.score();
                        if shape.distance(center, Point::from_score(score as f64)).is_some() {
                            assert!(
                                score_ranges.iter().any(|(from, to)| (*from..*to).contains(&score)),
                                "{center:?} {shape:?} {point:?}"
                            );
                        }
                    }
                }
            }
        }
    }
}
