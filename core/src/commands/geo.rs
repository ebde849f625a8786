//! Geospatial commands, which store points in sorted sets. The geometry is in `crate::types::geo`.
//! Test scripts: tests/scripts/geo.

use alloc::format;
use alloc::vec::Vec;

use super::zset::member::zadd;
use crate::base::error::{ReplyError, Result};
use crate::base::number::{int_bytes, parse_double};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
    radius_target,
};
use crate::txn::{Handler, Txn, View};
use crate::types::geo::{Point, Shape};
use crate::types::{Zset, ZsetRef};

const UNDECODABLE_MEMBER: ReplyError =
    ReplyError::from_static("ERR could not decode requested zset member");

pub(super) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Geo,
    commands: &[
        CommandSpec {
            name: "GEOADD",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | GEO),
            handler: Handler::Write(geoadd),
            summary: "Stores named points, given by longitude and latitude, in a sorted set.",
            syntax: "key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]",
            since: "3.2.0",
            complexity: "O(log(N)) per point, for a sorted set of N members",
        },
        CommandSpec {
            name: "GEODIST",
            arity: Arity::AtLeast(4),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | GEO),
            handler: Handler::Read(geodist),
            summary: "Measures how far apart two stored points are.",
            syntax: "key member1 member2 [M | KM | FT | MI]",
            since: "3.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "GEOHASH",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | GEO),
            handler: Handler::Read(geohash),
            summary: "Encodes the positions of stored points as geohashes.",
            syntax: "key [member [member ...]]",
            since: "3.2.0",
            complexity: "O(1) per member",
        },
        CommandSpec {
            name: "GEOPOS",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | GEO),
            handler: Handler::Read(geopos),
            summary: "Looks up the coordinates of stored points.",
            syntax: "key [member [member ...]]",
            since: "3.2.0",
            complexity: "O(1) per member",
        },
        CommandSpec {
            name: "GEORADIUS",
            arity: Arity::AtLeast(6),
            keys: Keys::Radius { from: 6 },
            flags: flags!(DENY_OOM | COUNTS_HITS),
            categories: categories!(WRITE | GEO),
            handler: Handler::ReadOrWrite {
                changes: |argv| radius_target(argv).is_some(),
                write: georadius,
                read: georadius_ro,
            },
            summary: "Finds the points in a circle around given coordinates, and returns or stores \
                 them.",
            syntax: "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
            since: "3.2.0",
            complexity: SEARCH_COMPLEXITY,
        },
        CommandSpec {
            name: "GEORADIUSBYMEMBER",
            arity: Arity::AtLeast(5),
            keys: Keys::Radius { from: 5 },
            flags: flags!(DENY_OOM | COUNTS_HITS),
            categories: categories!(WRITE | GEO),
            handler: Handler::ReadOrWrite {
                changes: |argv| radius_target(argv).is_some(),
                write: georadiusbymember,
                read: georadiusbymember_ro,
            },
            summary: "Finds the points in a circle around a stored point, and returns or stores them.",
            syntax: "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
            since: "3.2.0",
            complexity: SEARCH_COMPLEXITY,
        },
        CommandSpec {
            name: "GEORADIUSBYMEMBER_RO",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | GEO),
            handler: Handler::Read(georadiusbymember_ro),
            summary: "Works like GEORADIUSBYMEMBER, but is read-only and cannot store the result.",
            syntax: "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
            since: "3.2.10",
            complexity: SEARCH_COMPLEXITY,
        },
        CommandSpec {
            name: "GEORADIUS_RO",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | GEO),
            handler: Handler::Read(georadius_ro),
            summary: "Works like GEORADIUS, but is read-only and cannot store the result.",
            syntax: "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
            since: "3.2.10",
            complexity: SEARCH_COMPLEXITY,
        },
        CommandSpec {
            name: "GEOSEARCH",
            arity: Arity::AtLeast(7),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | GEO),
            handler: Handler::Read(geosearch),
            summary: "Finds the points that lie in a circle or rectangle.",
            syntax: "key <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius <M | KM | FT | MI> | <BYBOX width> height <M | KM | FT | MI>> [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
            since: "6.2.0",
            complexity: SEARCH_COMPLEXITY,
        },
        CommandSpec {
            name: "GEOSEARCHSTORE",
            arity: Arity::AtLeast(8),
            keys: Keys::FirstAndRest {
                first: 1,
                last: 2,
                flags: [KeyFlags::OW_UPDATE, KeyFlags::RO_ACCESS],
            },
            flags: flags!(DENY_OOM | NOTIFIES_MISSES),
            categories: categories!(WRITE | GEO),
            handler: Handler::Write(geosearchstore),
            summary: "Finds the points that lie in a circle or rectangle, and writes them to a \
                 destination key.",
            syntax: "destination source <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius <M | KM | FT | MI> | <BYBOX width> height <M | KM | FT | MI>> [ASC | DESC] [COUNT count [ANY]] [STOREDIST]",
            since: "6.2.0",
            complexity: SEARCH_COMPLEXITY,
        },
    ],
};
/// Memory reserved per search result: its record, its share of the sort buffer, and one reply
/// element.
const MATCH_BYTES: usize = 112;
/// Reply memory reserved for a member's distance, hash and coordinates.
const DETAILS_BYTES: usize = 320;
const SEARCH_COMPLEXITY: &str = "O(N+log(M)), where N points lie in the grid cells covering the search area and M lie in the \
     area itself";

fn parse_point(longitude: &[u8], latitude: &[u8]) -> Result<Point> {
    let degrees = |arg| parse_double(arg).ok_or(ReplyError::NOT_A_FLOAT);
    let (longitude, latitude) = (degrees(longitude)?, degrees(latitude)?);
    Point::new(longitude, latitude).ok_or_else(|| {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        ReplyError::new(text.into_bytes())
    })
}

/// Parses a distance unit and returns its length in metres.
fn unit(arg: &[u8]) -> Result<f64> {
    let unsupported =
        ReplyError::from_static("ERR unsupported unit provided. please use M, KM, FT, MI");
    crate::types::geo::meters_per_unit(arg).ok_or(unsupported)
}

fn member_point(zset: Option<ZsetRef<'_>>, member: &[u8]) -> Option<Point> {
    zset.and_then(|zset| zset.score(member)).map(Point::from_score)
}

fn metres(distance: f64) -> Reply<'static> {
    Reply::bulk_owned(format!("{distance:.4}"))
}

/// Formats a coordinate with the same precision as Redis.
fn degrees(value: f64) -> Reply<'static> {
    let text = format!("{value:.17}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    Reply::Decimal(if text == "-0" { "0" } else { text }.as_bytes().to_vec().into())
}

fn position(Point { longitude, latitude }: Point) -> Reply<'static> {
    Reply::Array([longitude, latitude].map(degrees).into())
}

/// Implemented as a ZADD, with each point encoded as a score.
fn geoadd(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let mut argv: Vec<&[u8]> = [&b"ZADD"[..], args.bytes()?].into();
    let (mut has_nx, mut has_xx) = (false, false);
    loop {
        let (nx, xx) = (args.consume("NX"), args.consume("XX"));
        (has_nx, has_xx) = (has_nx | nx, has_xx | xx);
        let ch = args.consume("CH");
        if !nx && !xx && !ch {
            break;
        }
        argv.extend(
            [(nx, &b"NX"[..]), (xx, b"XX"), (ch, b"CH")].iter().filter(|it| it.0).map(|it| it.1),
        );
    }
    let (points, rest) = args.rest().as_chunks::<3>();
    if !rest.is_empty() || has_nx && has_xx {
        return Err(ReplyError::SYNTAX);
    }
    let score = |[longitude, latitude, _]: &[&[u8]; 3]| {
        parse_point(longitude, latitude).map(|point| int_bytes(point.score() as i64))
    };
    let scores: Vec<Vec<u8>> = points.iter().map(score).collect::<Result<_>>()?;
    for (score, [_, _, member]) in scores.iter().zip(points) {
        argv.extend([score, *member]);
    }
    zadd(tx, Args::new(&argv))
}

fn geodist<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, one, other) = (args.bytes()?, args.bytes()?, args.bytes()?);
    let unit = args.next_arg().map_or(Ok(1.0), unit)?;
    args.end()?;
    let zset = view.get::<Zset>(key)?;
    let points = member_point(zset, one).zip(member_point(zset, other));
    Ok(points.map_or(Reply::Nil, |(one, other)| metres(one.distance(other) / unit)))
}

fn geohash<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let zset = view.get::<Zset>(args.bytes()?)?;
    let text = |point: Point| Reply::bulk_owned(point.geohash());
    let members = args.rest().iter();
    Ok(Reply::Array(members.map(|it| member_point(zset, it).map_or(Reply::Nil, text)).collect()))
}

fn geopos<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let zset = view.get::<Zset>(args.bytes()?)?;
    view.budget().reserve_each(args.remaining(), DETAILS_BYTES)?;
    let members = args.rest().iter();
    Ok(Reply::Array(
        members.map(|it| member_point(zset, it).map_or(Reply::NilArray, position)).collect(),
    ))
}

fn georadius(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    search_and_store(tx, args, SearchVariant { is_radius: true, by_member: false, stores: true })
}

fn georadiusbymember(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    search_and_store(tx, args, SearchVariant { is_radius: true, by_member: true, stores: true })
}

fn georadiusbymember_ro<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    search(view, args, SearchVariant { is_radius: true, by_member: true, stores: false })
}

fn georadius_ro<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    search(view, args, SearchVariant { is_radius: true, by_member: false, stores: false })
}

fn geosearch<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    search(view, args, SearchVariant { is_radius: false, by_member: false, stores: false })
}

fn geosearchstore(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    search_and_store(tx, args, SearchVariant { is_radius: false, by_member: false, stores: true })
}

/// Distinguishes the six search commands.
#[derive(Clone, Copy)]
struct SearchVariant {
    /// GEORADIUS and its variants take the search area before the options.
    is_radius: bool,
    by_member: bool,
    stores: bool,
}

/// The parsed arguments of a search.
#[derive(Default)]
struct GeoQuery<'a> {
    center: Option<Point>,
    /// Whether a center was specified. `center` can still be `None` if the center is a member and
    /// the key does not exist.
    has_center: bool,
    shape: Option<Shape>,
    /// The unit for distances in the reply, expressed in metres.
    unit: f64,
    reply_fields: ReplyFields,
    /// 1 for nearest first, -1 for farthest first, 0 for unsorted.
    order: i8,
    /// The maximum number of results, or 0 for no limit.
    count: usize,
    /// ANY: stop as soon as `count` matches are found.
    any: bool,
    /// The destination key, and whether to store distances as scores.
    store: Option<(&'a [u8], bool)>,
}

#[derive(Default)]
struct ReplyFields {
    distance: bool,
    hash: bool,
    coordinates: bool,
}

/// A member inside the search area.
struct GeoMatch<'a> {
    member: &'a [u8],
    score: f64,
    point: Point,
    /// The distance from the center, in the requested unit.
    distance: f64,
}

/// Returns the position of `member`. A missing member is an error only if the source key exists.
fn member_center(zset: Option<ZsetRef<'_>>, member: &[u8]) -> Result<Option<Point>> {
    match zset {
        None => Ok(None),
        Some(_) => member_point(zset, member).map(Some).ok_or(UNDECODABLE_MEMBER),
    }
}

impl<'a> GeoQuery<'a> {
    fn parse(
        args: &mut Args<'a>,
        variant: SearchVariant,
        zset: Option<ZsetRef<'_>>,
    ) -> Result<Self> {
        let mut query = Self { has_center: variant.is_radius, ..Self::default() };
        if variant.by_member {
            query.center = member_center(zset, args.bytes()?)?;
        } else if variant.is_radius {
            query.center = Some(parse_point(args.bytes()?, args.bytes()?)?);
        }
        if variant.by_member && zset.is_none() {
            let _unread = (args.bytes()?, args.bytes()?); // not validated, as in Redis
        } else if variant.is_radius {
            query.parse_circle(args)?;
        }
        while args.has_more() {
            if !query.parse_common_option(args)?
                && !query.parse_variant_option(args, variant, zset)?
            {
                return Err(ReplyError::SYNTAX);
            }
        }
        let name = args.argv()[0];
        query.validate(variant, name)?;
        if query.count > 0 && query.order == 0 && !query.any {
            query.order = 1;
        }
        Ok(query)
    }

    /// Parses an option that all search commands accept. Returns false if the next argument is not
    /// one.
    fn parse_common_option(&mut self, args: &mut Args<'_>) -> Result<bool> {
        if args.consume("WITHDIST") {
            self.reply_fields.distance = true;
        } else if args.consume("WITHHASH") {
            self.reply_fields.hash = true;
        } else if args.consume("WITHCOORD") {
            self.reply_fields.coordinates = true;
        } else if args.consume("ANY") {
            self.any = true;
        } else if args.consume("ASC") {
            self.order = 1;
        } else if args.consume("DESC") {
            self.order = -1;
        } else if args.remaining() > 1 && args.consume("COUNT") {
            let count = usize::try_from(args.int()?).ok().filter(|count| *count > 0);
            self.count = count.ok_or(ReplyError::from_static("ERR COUNT must be > 0"))?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Parses an option that is specific to this command. Returns false if the next argument is not
    /// one.
    fn parse_variant_option(
        &mut self,
        args: &mut Args<'a>,
        variant: SearchVariant,
        zset: Option<ZsetRef<'_>>,
    ) -> Result<bool> {
        let remaining = args.remaining();
        if variant.is_radius {
            let can_store = variant.stores && remaining > 1;
            let by_distance = can_store && args.consume("STOREDIST");
            let stores = by_distance || can_store && args.consume("STORE");
            if stores {
                self.store = Some((args.bytes()?, by_distance));
            }
            return Ok(stores);
        }
        if variant.stores && args.consume("STOREDIST") {
            self.store = Some((b"", true));
        } else if remaining > 1 && !self.has_center && args.consume("FROMMEMBER") {
            (self.center, self.has_center) = (member_center(zset, args.bytes()?)?, true);
        } else if remaining > 2 && !self.has_center && args.consume("FROMLONLAT") {
            (self.center, self.has_center) =
                (Some(parse_point(args.bytes()?, args.bytes()?)?), true);
        } else if remaining > 2 && self.shape.is_none() && args.consume("BYRADIUS") {
            self.parse_circle(args)?;
        } else if remaining > 3 && self.shape.is_none() && args.consume("BYBOX") {
            self.parse_box(args)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Checks that the required options are present and that the options are compatible.
    fn validate(&self, variant: SearchVariant, name: &[u8]) -> Result<()> {
        let missing = |options: &[u8]| {
            let text = [b"ERR exactly one of ", options, b" can be specified for ", name];
            Err(ReplyError::new(text.concat()))
        };
        let ReplyFields { distance, hash, coordinates } = self.reply_fields;
        let stores = self.store.is_some() || !variant.is_radius && variant.stores;
        if stores && (distance || hash || coordinates) {
            return Err(ReplyError::from_static(if variant.is_radius {
                "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            } else {
                "ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            }));
        }
        if !self.has_center {
            return missing(b"FROMMEMBER or FROMLONLAT");
        }
        if self.shape.is_none() && !variant.is_radius {
            return missing(b"BYRADIUS and BYBOX");
        }
        if self.any && self.count == 0 {
            return Err(ReplyError::from_static("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    fn parse_circle(&mut self, args: &mut Args<'_>) -> Result<()> {
        let radius = parse_double(args.bytes()?)
            .ok_or(ReplyError::from_static("ERR need numeric radius"))?;
        if radius < 0.0 {
            return Err(ReplyError::from_static("ERR radius cannot be negative"));
        }
        self.unit = unit(args.bytes()?)?;
        self.shape = Some(Shape::Circle { radius: radius * self.unit });
        Ok(())
    }

    fn parse_box(&mut self, args: &mut Args<'_>) -> Result<()> {
        let width =
            parse_double(args.bytes()?).ok_or(ReplyError::from_static("ERR need numeric width"))?;
        let height = parse_double(args.bytes()?)
            .ok_or(ReplyError::from_static("ERR need numeric height"))?;
        if width < 0.0 || height < 0.0 {
            return Err(ReplyError::from_static("ERR height or width cannot be negative"));
        }
        self.unit = unit(args.bytes()?)?;
        self.shape = Some(Shape::Box { width: width * self.unit, height: height * self.unit });
        Ok(())
    }

    /// Returns the members inside the area, sorted and limited as requested.
    fn run<'v>(&self, view: &View<'v>, zset: Option<ZsetRef<'v>>) -> Vec<GeoMatch<'v>> {
        let (Some(zset), Some(center), Some(shape)) = (zset, self.center, self.shape) else {
            return Vec::new();
        };
        let mut found = Vec::new();
        let ReplyFields { distance, hash, coordinates } = self.reply_fields;
        let bytes = MATCH_BYTES + if distance || hash || coordinates { DETAILS_BYTES } else { 0 };
        let limit = if self.any { self.count } else { usize::MAX };
        for (from, to) in shape.score_ranges(center) {
            let members = zset.iter_from(zset.count_below(from as f64, false));
            for (member, score) in members.take_while(|(_, score)| *score < to as f64) {
                if found.len() >= limit {
                    break;
                }
                view.work().visit(1);
                let point = Point::from_score(score);
                if let Some(distance) = shape.distance(center, point)
                    && view.budget().try_reserve(bytes)
                {
                    found.push(GeoMatch { member, score, point, distance: distance / self.unit });
                }
            }
        }
        match self.order {
            1 => found.sort_by(|one, other| one.distance.total_cmp(&other.distance)),
            -1 => found.sort_by(|one, other| other.distance.total_cmp(&one.distance)),
            _ => {}
        }
        found.truncate(if self.count > 0 { self.count } else { usize::MAX });
        found
    }

    fn reply<'v>(&self, found: Vec<GeoMatch<'v>>) -> Reply<'v> {
        let ReplyFields { distance, hash, coordinates } = self.reply_fields;
        let to_reply = |found: GeoMatch<'v>| {
            let member = Reply::Bulk(found.member.into());
            if !(distance || hash || coordinates) {
                return member;
            }
            let more = [
                distance.then(|| metres(found.distance)),
                hash.then_some(Reply::Int(found.score as i64)),
                coordinates.then(|| position(found.point)),
            ];
            Reply::Array([Some(member)].into_iter().chain(more).flatten().collect())
        };
        Reply::Array(found.into_iter().map(to_reply).collect())
    }
}

fn search<'a>(view: &View<'a>, mut args: Args<'_>, variant: SearchVariant) -> Result<Reply<'a>> {
    let zset = view.get::<Zset>(args.bytes()?)?;
    let query = GeoQuery::parse(&mut args, variant, zset)?;
    Ok(query.reply(query.run(view, zset)))
}

fn search_and_store(
    tx: &mut Txn<'_>,
    mut args: Args<'_>,
    variant: SearchVariant,
) -> Result<Reply<'static>> {
    let target = if variant.is_radius { None } else { Some(args.bytes()?) };
    let view = tx.view();
    let zset = view.get::<Zset>(args.bytes()?)?;
    let query = GeoQuery::parse(&mut args, variant, zset)?;
    let found = query.run(&view, zset);
    let target = target.or_else(|| query.store.map(|(key, _)| key)).ok_or(ReplyError::SYNTAX)?;
    let by_distance = query.store.is_some_and(|(_, by_distance)| by_distance);
    let first = found.first().map_or(&b""[..], |found| found.member);
    let mut result = Zset::for_members(found.len(), first);
    for found in
        found.iter().take_while(|found| view.budget().try_reserve_element(found.member.len(), 2))
    {
        result.set(found.member, if by_distance { found.distance } else { found.score });
    }
    let event = if variant.is_radius { "georadiusstore" } else { "geosearchstore" };
    Ok(Reply::Int(tx.store(target, event, result) as i64))
}
