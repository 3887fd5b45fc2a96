//! Places on the earth as scores: 26 bits each of latitude and longitude, interleaved, as Redis stores them.

use std::ops::Range;

/// The bits of each coordinate.
const BITS: u32 = 26;
/// The last latitude of the Mercator projection, and half the length of its equator in metres.
pub(super) const LATITUDE_MAX: f64 = 85.051_128_78;
const HALF_EQUATOR: f64 = 20_037_726.37;
/// The radius of the sphere on which Redis measures, in metres.
const RADIUS: f64 = 6_372_797.560_856;

/// A place, in degrees.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

/// The column and row of a cell, as one number.
fn interleave(column: u64, row: u64) -> u64 {
    (0..BITS).map(|at| (row >> at & 1) << (2 * at) | (column >> at & 1) << (2 * at + 1)).sum()
}

impl Place {
    /// The column and row of the place, in a grid with so many bits that ends at this latitude.
    fn cell(self, bits: u32, latitude_max: f64) -> (u64, u64) {
        let step = |degrees: f64, max: f64| {
            (((degrees + max) / (2.0 * max) * f64::from(1 << bits)) as u64).min((1 << bits) - 1)
        };
        (step(self.longitude, 180.0), step(self.latitude, latitude_max))
    }

    pub(super) fn score(self) -> u64 {
        let (column, row) = self.cell(BITS, LATITUDE_MAX);
        interleave(column, row)
    }

    /// The middle of the cell with this score.
    pub(super) fn of_score(score: f64) -> Self {
        let middle = |shift: u32, max: f64| {
            let step: u64 = (0..BITS).map(|at| (score as u64 >> (2 * at + shift) & 1) << at).sum();
            let edge = |step: u64| -max + step as f64 / f64::from(1 << BITS) * (2.0 * max);
            (edge(step) + edge(step + 1)) / 2.0
        };
        Self { longitude: middle(1, 180.0), latitude: middle(0, LATITUDE_MAX) }
    }

    /// The usual geohash, whose grid reaches the poles. The bits suffice for ten of its eleven letters.
    pub(super) fn text(self) -> String {
        let (column, row) = self.cell(BITS, 90.0);
        let letter = |at: u32| {
            b"0123456789bcdefghjkmnpqrstuvwxyz"
                [(interleave(column, row) >> (47 - 5 * at)) as usize & 31]
        };
        (0..10).map(letter).chain(*b"0").map(char::from).collect()
    }

    /// The metres to another place, by the haversine formula.
    pub(super) fn distance(self, other: Self) -> f64 {
        let [one, two] = [self.latitude, other.latitude].map(f64::to_radians);
        let (north, east) = (
            ((two - one) / 2.0).sin(),
            ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin(),
        );
        2.0 * RADIUS * (north * north + one.cos() * two.cos() * east * east).sqrt().asin()
    }
}

/// A part of the earth around a place, in metres.
#[derive(Clone, Copy, Debug)]
pub(super) enum Area {
    Circle(f64),
    /// The width and the height.
    Box(f64, f64),
}

impl Area {
    /// The distance of a place from the middle, if it lies in the area.
    pub(super) fn reaches(self, middle: Place, place: Place) -> Option<f64> {
        let is_inside: bool = match self {
            Self::Circle(radius) => middle.distance(place) <= radius,
            Self::Box(width, height) => {
                RADIUS * (place.latitude.to_radians() - middle.latitude.to_radians()).abs()
                    <= height / 2.0
                    && place.distance(Place { longitude: middle.longitude, ..place }) <= width / 2.0
            }
        };
        is_inside.then(|| middle.distance(place))
    }

    /// The scores of up to nine cells that cover the area, in the order in which Redis looks at them.
    pub(super) fn cells(self, middle: Place) -> Vec<Range<u64>> {
        let (east, north, reach) = match self {
            Self::Circle(radius) => (radius, radius, radius),
            Self::Box(width, height) => {
                (width / 2.0, height / 2.0, (width / 2.0).hypot(height / 2.0))
            }
        };
        let north: f64 = (north / RADIUS).to_degrees();
        // The area is widest in degrees at its edge next to the pole, where it may go all the way round.
        let ratio: f64 = (east / RADIUS / 2.0).min(1.0).sin()
            / (middle.latitude.abs() + north).min(90.0).to_radians().cos();
        let east: f64 = if east / RADIUS < 2.0 && ratio < 1.0 {
            2.0 * ratio.asin().to_degrees()
        } else {
            360.0
        };
        let covers = |bits: &u32| {
            let count = f64::from(1 << bits);
            reach * count < HALF_EQUATOR
                && east * count <= 360.0
                && north * count <= 2.0 * LATITUDE_MAX
        };
        let bits: u32 = (1..=BITS).rfind(covers).unwrap_or(1);
        let (column, row) = middle.cell(bits, LATITUDE_MAX);
        let mut cells: Vec<Range<u64>> = Vec::new();
        for (right, up) in
            [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)]
        {
            let step = |from: u64, by: i64| from.wrapping_add_signed(by) % (1 << bits);
            let (cell, unused) =
                (interleave(step(column, right), step(row, up)), 2 * (BITS - bits));
            let scores: Range<u64> = cell << unused..(cell + 1) << unused;
            cells.extend((!cells.contains(&scores)).then_some(scores));
        }
        cells
    }
}
