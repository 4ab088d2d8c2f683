//! `GEOSEARCH`, `GEORADIUS` and their variants, which find the members within an area.

use super::{GEO, coordinates, distance, parse_point, place_of, unit};
use crate::commands::args::{check_name, integer, is};
use crate::commands::collections::read;
use crate::commands::zsets::number;
use crate::commands::zsets::ranges::store;
use crate::commands::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::store::keyspace::Collection;
use crate::types::geo::{Area, GeoPoint, Polygon, Shape};
use crate::types::zset::{Members, ScoreBound, Which};
use nokv_core::formats::redis::Kind;

const STORES: Flags = Flags::WRITE.and(Flags::GROWS);

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "georadius",
        arity: -6,
        flags: STORES.and(Flags::MOVABLE_KEYS),
        keys: Keys::FirstAndStores(6),
        handler: georadius,
        summary: "Finds the locations in a circle around a point, and can store them.",
        usage: "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count \
                [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
        ..GEO
    },
    Command {
        name: "georadius_ro",
        arity: -6,
        flags: Flags::READ_VALUES,
        handler: georadius,
        since: "3.2.10",
        summary: "Like GEORADIUS, without the options that store.",
        usage: "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count \
                [ANY]] [ASC | DESC]",
        ..GEO
    },
    Command {
        name: "georadiusbymember",
        arity: -5,
        flags: STORES.and(Flags::MOVABLE_KEYS),
        keys: Keys::FirstAndStores(5),
        handler: georadiusbymember,
        summary: "Finds the locations in a circle around a member, and can store them.",
        usage: "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | \
                DESC] [STORE key | STOREDIST key]",
        ..GEO
    },
    Command {
        name: "georadiusbymember_ro",
        arity: -5,
        flags: Flags::READ_VALUES,
        handler: georadiusbymember,
        since: "3.2.10",
        summary: "Like GEORADIUSBYMEMBER, without the options that store.",
        usage: "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | \
                DESC]",
        ..GEO
    },
    Command {
        name: "geosearch",
        arity: -7,
        flags: Flags::READ_VALUES,
        handler: geosearch,
        since: "6.2.0",
        summary: "Finds the stored locations that lie within a shape.",
        usage: "key [FROMMEMBER member | FROMLONLAT longitude latitude] <BYRADIUS radius <M | KM | FT | MI> | BYBOX \
                width height <M | KM | FT | MI> | BYPOLYGON count longitude latitude [longitude latitude ...]> [ASC | \
                DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
        ..GEO
    },
    Command {
        name: "geosearchstore",
        arity: -8,
        flags: STORES,
        keys: Keys::TWO,
        handler: geosearchstore,
        since: "6.2.0",
        summary: "Writes the result of a GEOSEARCH to a destination key.",
        usage: "destination source [FROMMEMBER member | FROMLONLAT longitude latitude] <BYRADIUS radius <M | KM | FT \
                | MI> | BYBOX width height <M | KM | FT | MI> | BYPOLYGON count longitude latitude [longitude latitude \
                ...]> [ASC | DESC] [COUNT count [ANY]] [STOREDIST]",
        ..GEO
    },
];

/// The command variant, which determines the accepted options.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// `GEORADIUS`: accepts `STORE key` and `STOREDIST key` if `stores` is set, which the `_RO` variants
    /// leave unset.
    Radius { stores: bool },
    /// `GEOSEARCH`: the search area is given by options too.
    Search,
    /// `GEOSEARCHSTORE`: the options of `GEOSEARCH`, plus `STOREDIST`.
    SearchStore,
}

/// The query options parsed so far.
struct Query<'c> {
    middle: Option<GeoPoint>,
    shape: Option<Shape>,
    /// If set, the search area is this polygon instead of `middle` and `shape`.
    polygon: Option<Polygon>,
    /// Meters per distance unit.
    unit: f64,
    with_distance: bool,
    with_hash: bool,
    with_coordinates: bool,
    /// `ASC` (nearest first) or `DESC` (farthest first), if given.
    is_ascending: Option<bool>,
    /// `COUNT`: the maximum number of results; 0 for no limit.
    count: usize,
    /// `ANY`: return the first `count` matches found instead of the nearest.
    is_any: bool,
    store: Option<&'c [u8]>,
    stores_distance: bool,
}

/// Placeholder center when the source key is missing. No search uses it.
const NOWHERE: GeoPoint = GeoPoint { longitude: 0.0, latitude: 0.0 };

fn length(arg: &[u8], what: &'static str) -> Answer<f64> {
    number(arg).ok_or(Fail::of(what))
}

impl<'c> Query<'c> {
    const fn new() -> Self {
        Self {
            middle: None,
            shape: None,
            polygon: None,
            unit: 1.0,
            with_distance: false,
            with_hash: false,
            with_coordinates: false,
            is_ascending: None,
            count: 0,
            is_any: false,
            store: None,
            stores_distance: false,
        }
    }

    fn circle(&mut self, radius: &[u8], of: &[u8]) -> Answer<()> {
        let radius = length(radius, "ERR need numeric radius")?;
        if radius < 0.0 {
            return Err(Fail::of("ERR radius cannot be negative"));
        }
        self.unit = unit(of)?;
        self.shape = Some(Shape::Circle(radius * self.unit));
        Ok(())
    }

    fn rectangle(&mut self, width: &[u8], height: &[u8], of: &[u8]) -> Answer<()> {
        let width = length(width, "ERR need numeric width")?;
        let height = length(height, "ERR need numeric height")?;
        if width < 0.0 || height < 0.0 {
            return Err(Fail::of("ERR height or width cannot be negative"));
        }
        self.unit = unit(of)?;
        self.shape = Some(Shape::Box { width: width * self.unit, height: height * self.unit });
        Ok(())
    }

    /// Reads `count` vertices, and returns the arguments after them.
    fn polygon<'a>(&mut self, count: &[u8], args: &'a [&'c [u8]]) -> Answer<&'a [&'c [u8]]> {
        let count = integer(count).map_err(|_| Fail::of("ERR invalid number of vertices"))?;
        let count = usize::try_from(count).ok().filter(|count| (3..=args.len() / 2).contains(count));
        let count = count.ok_or(Fail::of("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"))?;
        let (vertices, rest) = args.split_at(2 * count);
        let vertices =
            vertices.as_chunks::<2>().0.iter().map(|[longitude, latitude]| parse_point(longitude, latitude));
        self.polygon = Some(Polygon(vertices.collect::<Answer<_>>()?));
        Ok(rest)
    }

    /// Reads the options.
    fn read(
        &mut self,
        call: &mut Call<'_>,
        mut rest: &[&'c [u8]],
        form: Form,
        of: Option<&Collection<'_>>,
    ) -> Answer<()> {
        let searches = !matches!(form, Form::Radius { .. });
        let mut from_member = false;
        let mut from_place = false;

        while !rest.is_empty() {
            rest = match rest {
                [word, after @ ..] if is(word, "withdist") => {
                    self.with_distance = true;
                    after
                }
                [word, after @ ..] if is(word, "withhash") => {
                    self.with_hash = true;
                    after
                }
                [word, after @ ..] if is(word, "withcoord") => {
                    self.with_coordinates = true;
                    after
                }
                [word, after @ ..] if is(word, "any") => {
                    self.is_any = true;
                    after
                }
                [word, after @ ..] if is(word, "asc") || is(word, "desc") => {
                    self.is_ascending = Some(is(word, "asc"));
                    after
                }
                [word, count, after @ ..] if is(word, "count") => {
                    let count = usize::try_from(integer(count)?).ok().filter(|count| *count > 0);
                    self.count = count.ok_or(Fail::of("ERR COUNT must be > 0"))?;
                    after
                }
                [word, key, after @ ..]
                    if form == (Form::Radius { stores: true })
                        && (is(word, "store") || is(word, "storedist")) =>
                {
                    check_name(key)?;
                    self.store = Some(key);
                    self.stores_distance = is(word, "storedist");
                    after
                }
                [word, after @ ..] if form == Form::SearchStore && is(word, "storedist") => {
                    self.stores_distance = true;
                    after
                }
                [word, member, after @ ..] if searches && !from_place && is(word, "frommember") => {
                    from_member = true;
                    self.around(call, of, member)?;
                    after
                }
                [word, longitude, latitude, after @ ..]
                    if searches && !from_member && is(word, "fromlonlat") =>
                {
                    from_place = true;
                    self.middle = Some(parse_point(longitude, latitude)?);
                    after
                }
                [word, radius, of, after @ ..]
                    if searches && !matches!(self.shape, Some(Shape::Box { .. })) && is(word, "byradius") =>
                {
                    self.circle(radius, of)?;
                    after
                }
                [word, width, height, of, after @ ..]
                    if searches && !matches!(self.shape, Some(Shape::Circle(_))) && is(word, "bybox") =>
                {
                    self.rectangle(width, height, of)?;
                    after
                }
                [word, count, after @ ..] if searches && is(word, "bypolygon") => {
                    self.polygon(count, after)?
                }
                _ => return Err(Fail::SYNTAX),
            };
        }

        if self.polygon.is_some() && (self.middle.is_some() || self.shape.is_some()) {
            return Err(Fail::SYNTAX);
        }
        Ok(())
    }

    /// Centers the search on a member.
    fn around(&mut self, call: &mut Call<'_>, of: Option<&Collection<'_>>, member: &[u8]) -> Answer<()> {
        let found = place_of(call, of, member)?;
        let found = if of.is_none() { Some(NOWHERE) } else { found };
        self.middle = Some(found.ok_or(Fail::of("ERR could not decode requested zset member"))?);
        Ok(())
    }

    /// Validates the combination of options and returns the search area.
    fn area(&self, call: &Call<'_>, form: Form) -> Answer<Area> {
        if self.store.is_some() && (self.with_distance || self.with_hash || self.with_coordinates) {
            let what = if form == Form::SearchStore { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(Fail::text(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        let missing = |what: &str| {
            let name = String::from_utf8_lossy(call.args[0]);
            Fail::text(format!("ERR exactly one of {what} can be specified for {name}"))
        };
        let area = match &self.polygon {
            Some(polygon) => polygon.enclosing(),
            None => Area {
                middle: self.middle.ok_or_else(|| missing("FROMMEMBER or FROMLONLAT"))?,
                shape: self.shape.ok_or_else(|| missing("BYRADIUS and BYBOX"))?,
            },
        };
        if self.is_any && self.count == 0 {
            return Err(Fail::of("ERR the ANY argument requires COUNT argument"));
        }
        Ok(area)
    }
}

/// A member in the area.
struct Hit {
    member: Vec<u8>,
    score: f64,
    place: GeoPoint,
    /// The distance from the center of the search, in meters.
    distance: f64,
}

fn georadius(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let of = read(call, args[1], Kind::SortedSet)?;
    let mut query = Query::new();
    query.middle = Some(parse_point(args[2], args[3])?);
    query.circle(args[4], args[5])?;
    radius(call, of, query, &args[6..])
}

fn georadiusbymember(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let of = read(call, args[1], Kind::SortedSet)?;
    let mut query = Query::new();
    query.around(call, of.as_ref(), args[2])?;
    match of {
        Some(_) => query.circle(args[3], args[4])?,
        // Redis does not read the radius and the unit if the key is missing.
        None => query.shape = Some(Shape::Circle(0.0)),
    }
    radius(call, of, query, &args[5..])
}

fn radius<'c>(
    call: &mut Call<'c>,
    of: Option<Collection<'_>>,
    mut query: Query<'c>,
    options: &[&'c [u8]],
) -> Answer<Reply> {
    let form = Form::Radius { stores: call.command.flags.has(Flags::WRITE) };
    query.read(call, options, form, of.as_ref())?;
    answer(call, of, &query, form)
}

fn geosearch(call: &mut Call<'_>) -> Answer<Reply> {
    search(call, 1, Form::Search)
}

fn geosearchstore(call: &mut Call<'_>) -> Answer<Reply> {
    search(call, 2, Form::SearchStore)
}

fn search(call: &mut Call<'_>, source: usize, form: Form) -> Answer<Reply> {
    let args = call.args;
    let of = read(call, args[source], Kind::SortedSet)?;
    let mut query = Query::new();
    if form == Form::SearchStore {
        check_name(args[1])?;
        query.store = Some(args[1]);
    }
    query.read(call, &args[source + 1..], form, of.as_ref())?;
    answer(call, of, &query, form)
}

/// Runs the search, sorts and limits the hits, and returns or stores them.
fn answer(call: &mut Call<'_>, of: Option<Collection<'_>>, query: &Query<'_>, form: Form) -> Answer<Reply> {
    let area = query.area(call, form)?;
    let before = call.keys.budget().usage();
    let mut hits = match &of {
        Some(of) => find(call, of, &area, query)?,
        None => Vec::new(),
    };

    // `COUNT` without `ANY` implies ascending order.
    let is_ascending = query.is_ascending.or((query.count > 0 && !query.is_any).then_some(true));
    match is_ascending {
        Some(true) => hits.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
        Some(false) => hits.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
        None => {}
    }
    if query.count > 0 {
        hits.truncate(query.count);
    }

    let Some(to) = query.store else {
        // Release the memory charged for the hits: they are charged again as reply elements.
        call.keys.budget().release(before);
        let shown = hits.into_iter().map(|hit| call.keys.budget().reply(shown(hit, query)));
        return shown.collect::<Answer<_>>().map(Reply::Array);
    };

    let mut build = call.keys.build(call.db, to, Kind::SortedSet);
    for hit in hits {
        let score = if query.stores_distance { hit.distance / query.unit } else { hit.score };
        build.scored(call.keys, &hit.member, score)?;
    }
    store(call, to, build, if form == Form::SearchStore { "geosearchstore" } else { "georadiusstore" })
}

/// Builds the reply element of one hit, with the details that the query asks for.
fn shown(hit: Hit, query: &Query<'_>) -> Reply {
    let member = Reply::Bulk(hit.member);
    if !(query.with_distance || query.with_hash || query.with_coordinates) {
        return member;
    }
    let mut shown = vec![member];
    if query.with_distance {
        shown.push(distance(hit.distance / query.unit));
    }
    if query.with_hash {
        shown.push(Reply::Int(hit.score as i64));
    }
    if query.with_coordinates {
        shown.push(coordinates(hit.place));
    }
    Reply::Array(shown)
}

/// Collects the members within an area, in cell order.
fn find(call: &mut Call<'_>, of: &Collection<'_>, area: &Area, query: &Query<'_>) -> Answer<Vec<Hit>> {
    let limit = if query.is_any { query.count } else { usize::MAX };
    let mut hits = Vec::new();
    for cell in area.cells() {
        let (first, behind) = cell.scores();
        let min = ScoreBound { score: first, is_open: false };
        let max = ScoreBound { score: behind, is_open: true };
        let mut walk = Members::of(call.keys, of, Which::Scores(min, max), false, (0, u64::MAX))?;

        while hits.len() < limit && walk.advance()? {
            let (member, score) = walk.member()?;
            let place = GeoPoint::from_score(score);
            if let Some(distance) = area.distance(place) {
                if let Some(polygon) = &query.polygon {
                    call.keys.budget().spend(polygon.0.len())?;
                    if !polygon.contains(place) {
                        continue;
                    }
                }
                call.keys.budget().work_item(member.len())?;
                hits.push(Hit { member: member.to_vec(), score, place, distance });
            }
        }
    }
    Ok(hits)
}
