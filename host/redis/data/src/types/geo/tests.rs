use proptest::prelude::*;

use super::*;

fn places() -> impl Strategy<Value = GeoPoint> {
    (-180.0..=180.0, -LATITUDE_MAX..=LATITUDE_MAX)
        .prop_map(|(longitude, latitude)| GeoPoint { longitude, latitude })
}

/// From a meter to the other side of the earth.
fn lengths() -> impl Strategy<Value = f64> {
    (0.0..7.31f64).prop_map(|power| 10f64.powf(power))
}

/// A place that is mostly near another one.
fn near(place: GeoPoint, meters: f64, (east, north): (f64, f64)) -> GeoPoint {
    let degrees = (meters / EARTH_RADIUS).to_degrees();
    let longitude = place.longitude + east * degrees / place.latitude.to_radians().cos();
    GeoPoint {
        longitude: (longitude + 180.0).rem_euclid(360.0) - 180.0,
        latitude: (place.latitude + north * degrees).clamp(-LATITUDE_MAX, LATITUDE_MAX),
    }
}

fn is_found(area: &Area, place: GeoPoint) -> bool {
    let score = place.to_score();
    area.cells().into_iter().map(Cell::scores).any(|(first, behind)| (first..behind).contains(&score))
}

/// Large areas near a pole, and places on every meridian.
#[test]
fn cells_cover_what_lies_beyond_a_pole() {
    let mut beyond = 0;
    for (latitude, meters) in [-85.0, -81.0, -70.0, 60.0, 79.0, 84.9]
        .into_iter()
        .flat_map(|latitude| [3e5, 6.2e5, 1.2e6, 2.4e6, 4.9e6].map(|meters| (latitude, meters)))
    {
        let middle = GeoPoint { longitude: -21.9, latitude };
        let boxes = [2.0, 0.1].map(|high| Shape::Box { width: 2.0 * meters, height: high * meters });
        for area in [Shape::Circle(meters), boxes[0], boxes[1]].map(|shape| Area { middle, shape }) {
            for (east, north) in (-36..=36).flat_map(|east| (-17..=17).map(move |north| (east, north))) {
                let place = GeoPoint { longitude: f64::from(east * 5), latitude: f64::from(north * 5) };
                let place = GeoPoint::from_score(place.to_score());
                if area.distance(place).is_some() {
                    assert!(is_found(&area, place), "{area:?} misses {place:?}");
                    beyond += u32::from(east == 32);
                }
            }
        }
    }
    assert!(beyond > 10, "{beyond}");
}

#[test]
fn a_large_circle_short_of_the_pole_takes_no_coarser_cells_than_it_needs() {
    let area = Area { middle: GeoPoint { longitude: 10.75, latitude: 59.91 }, shape: Shape::Circle(2.3e6) };
    assert_eq!(area.cells()[0].step, 2);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1024))]

    #[test]
    fn geo_score_decodes_to_its_coordinates(place in places()) {
        let back = GeoPoint::from_score(place.to_score());
        prop_assert!(back.distance(place) < 1.0, "{back:?}");
        prop_assert_eq!(back.to_score(), place.to_score());
    }

    #[test]
    fn cells_cover_their_circle(middle in places(), radius in lengths(), by in (-1.0..1.0, -1.0..1.0)) {
        let area = Area { middle, shape: Shape::Circle(radius) };
        let place = GeoPoint::from_score(near(middle, radius, by).to_score());
        if area.distance(place).is_some() {
            prop_assert!(is_found(&area, place), "{place:?} is {} m away", middle.distance(place));
        }
    }

    #[test]
    fn cells_cover_their_box(
        middle in places(), width in lengths(), height in lengths(), by in (-1.0..1.0, -1.0..1.0),
    ) {
        let area = Area { middle, shape: Shape::Box { width, height } };
        let place = GeoPoint::from_score(near(middle, width.max(height) / 2.0, by).to_score());
        if area.distance(place).is_some() {
            prop_assert!(is_found(&area, place), "{place:?}");
        }
    }

    #[test]
    fn any_score_decodes_to_valid_coordinates(score: f64, radius: f64) {
        let middle = GeoPoint::from_score(score);
        prop_assert!(middle.is_on_grid());
        let _ = hash_text(middle);
        let _ = Area { middle, shape: Shape::Circle(radius.abs()) }.cells();
    }
}
