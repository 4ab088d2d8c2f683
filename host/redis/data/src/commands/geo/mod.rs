//! Geospatial commands, on sorted sets whose scores are geohashes.

pub mod search;

use super::args::{check_name, is};
use super::collections::read;
use super::zsets::{self, number, put_scored};
use super::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::store::keyspace::Collection;
use crate::types::geo::{GeoPoint, hash_text};
use crate::types::zset;
use nokv_core::formats::redis::Kind;

/// Template for geospatial commands.
pub(super) const GEO: Command = Command { keys: Keys::ONE, group: "geo", since: "3.2.0", ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "geoadd",
        arity: -5,
        flags: Flags::WRITE.and(Flags::GROWS),
        handler: geoadd,
        summary: "Stores named coordinates in a sorted set.",
        usage: "key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]",
        ..GEO
    },
    Command {
        name: "geodist",
        arity: -4,
        flags: Flags::READ_VALUES,
        handler: geodist,
        summary: "Measures how far apart two stored locations are.",
        usage: "key member1 member2 [M | KM | FT | MI]",
        ..GEO
    },
    Command {
        name: "geohash",
        arity: -2,
        flags: Flags::READ_VALUES,
        handler: geohash,
        summary: "Encodes stored locations as geohash text.",
        usage: "key [member [member ...]]",
        ..GEO
    },
    Command {
        name: "geopos",
        arity: -2,
        flags: Flags::READ_VALUES,
        handler: geopos,
        summary: "Looks up the coordinates of stored locations.",
        usage: "key [member [member ...]]",
        ..GEO
    },
];

/// Parses a distance unit and returns its length in meters.
///
/// # Errors
/// The unit is not supported.
pub(super) fn unit(arg: &[u8]) -> Answer<f64> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let found = units.into_iter().find(|(name, _)| is(arg, name));
    found.map(|(_, meters)| meters).ok_or(Fail::of("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

/// Parses a longitude and a latitude.
///
/// # Errors
/// A coordinate is not a number or is out of range.
pub(super) fn parse_point(longitude: &[u8], latitude: &[u8]) -> Answer<GeoPoint> {
    let coordinate = |arg| number(arg).ok_or(Fail::NOT_A_FLOAT);
    let place = GeoPoint { longitude: coordinate(longitude)?, latitude: coordinate(latitude)? };
    if place.is_on_grid() {
        return Ok(place);
    }
    Err(Fail::text(format!(
        "ERR invalid longitude,latitude pair {:.6},{:.6}",
        place.longitude, place.latitude
    )))
}

/// Formats a distance with four decimal places.
pub(super) fn distance(of: f64) -> Reply {
    let parts = (of * 10_000.0).round_ties_even() as u64;
    Reply::Bulk(format!("{}.{:04}", parts / 10_000, parts % 10_000).into_bytes())
}

/// Formats a longitude and a latitude at full precision.
pub(super) fn coordinates(of: GeoPoint) -> Reply {
    Reply::Array(vec![Reply::Double(of.longitude), Reply::Double(of.latitude)])
}

/// The coordinates of a member.
pub(super) fn place_of(
    call: &mut Call<'_>,
    of: Option<&Collection<'_>>,
    member: &[u8],
) -> Answer<Option<GeoPoint>> {
    check_name(member)?;
    let Some(of) = of else { return Ok(None) };
    Ok(zset::score(call.keys, of, member)?.map(GeoPoint::from_score))
}

fn geoadd(call: &mut Call<'_>) -> Answer<Reply> {
    let mut options = zsets::Options::default();
    let mut rest = &call.args[2..];
    while let [word, after @ ..] = rest {
        match *word {
            word if is(word, "nx") => options.nx = true,
            word if is(word, "xx") => options.xx = true,
            word if is(word, "ch") => options.ch = true,
            _ => break,
        }
        rest = after;
    }
    if rest.is_empty() || !rest.len().is_multiple_of(3) || (options.nx && options.xx) {
        return Err(Fail::SYNTAX);
    }
    let mut members = Vec::with_capacity(rest.len() / 3);
    for &[longitude, latitude, name] in rest.as_chunks().0 {
        members.push((parse_point(longitude, latitude)?.to_score(), name));
    }
    put_scored(call, options, members)
}

fn geodist(call: &mut Call<'_>) -> Answer<Reply> {
    let meters = match call.args[4..] {
        [] => 1.0,
        [name] => unit(name)?,
        _ => return Err(Fail::SYNTAX),
    };
    let of = read(call, call.args[1], Kind::SortedSet)?;
    let from = place_of(call, of.as_ref(), call.args[2])?;
    let to = place_of(call, of.as_ref(), call.args[3])?;
    Ok(from.zip(to).map_or(Reply::Nil, |(from, to)| distance(from.distance(to) / meters)))
}

/// Builds an array reply by applying `to_reply` to the position of each requested member.
fn each(call: &mut Call<'_>, to_reply: impl Fn(Option<GeoPoint>) -> Reply) -> Answer<Reply> {
    let of = read(call, call.args[1], Kind::SortedSet)?;
    let members = call.args[2..].iter();
    let replies = members.map(|member| place_of(call, of.as_ref(), member).map(&to_reply));
    replies.collect::<Answer<_>>().map(Reply::Array)
}

fn geohash(call: &mut Call<'_>) -> Answer<Reply> {
    each(call, |place| place.map_or(Reply::Nil, |place| Reply::Bulk(hash_text(place).into_bytes())))
}

fn geopos(call: &mut Call<'_>) -> Answer<Reply> {
    each(call, |place| place.map_or(Reply::NilArray, coordinates))
}
