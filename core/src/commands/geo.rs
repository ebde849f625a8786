//! Places in sorted sets. Table first; handlers below in the same order, and then what a search is told. `crate::types::geo` measures.
//! Scripts: tests/scripts/geo.

use alloc::format;
use alloc::vec::Vec;

use super::zset::member::zadd;
use crate::base::error::{ReplyError, Result};
use crate::base::number::{int_bytes, parse_double};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags, radius_target,
};
use crate::txn::{Handler, Txn, View};
use crate::types::geo::{Point, Shape};
use crate::types::{Zset, ZsetRef};

const NOT_A_PLACE: ReplyError = ReplyError::fixed("ERR could not decode requested zset member");

pub(super) const FAMILY: Family<Handler> = Family {
    group: Group::Geo,
    commands: &[
        CommandSpec {
            name: "GEOADD",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | GEO),
            handler: Handler::Write(geoadd),
            summary: "Adds one or more members to a geospatial index. The key is created if it doesn't exist.",
            syntax: "key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]",
            since: "3.2.0",
            complexity: "O(log(N)) for each item added, where N is the number of elements in the sorted set.",
        },
        CommandSpec {
            name: "GEODIST",
            arity: Arity::AtLeast(4),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | GEO),
            handler: Handler::Read(geodist),
            summary: "Returns the distance between two members of a geospatial index.",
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
            summary: "Returns members from a geospatial index as geohash strings.",
            syntax: "key [member [member ...]]",
            since: "3.2.0",
            complexity: "O(1) for each member requested.",
        },
        CommandSpec {
            name: "GEOPOS",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | GEO),
            handler: Handler::Read(geopos),
            summary: "Returns the longitude and latitude of members from a geospatial index.",
            syntax: "key [member [member ...]]",
            since: "3.2.0",
            complexity: "O(1) for each member requested.",
        },
        CommandSpec {
            name: "GEORADIUS",
            arity: Arity::AtLeast(6),
            keys: Keys::Radius { from: 6 },
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | GEO),
            handler: Handler::Either {
                changes: |argv| radius_target(argv).is_some(),
                write: georadius,
                read: georadius_ro,
            },
            summary: "Queries a geospatial index for members within a distance from a coordinate, optionally stores the result.",
            syntax: "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
            since: "3.2.0",
            complexity: AREA,
        },
        CommandSpec {
            name: "GEORADIUSBYMEMBER",
            arity: Arity::AtLeast(5),
            keys: Keys::Radius { from: 5 },
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | GEO),
            handler: Handler::Either {
                changes: |argv| radius_target(argv).is_some(),
                write: georadiusbymember,
                read: georadiusbymember_ro,
            },
            summary: "Queries a geospatial index for members within a distance from a member, optionally stores the result.",
            syntax: "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
            since: "3.2.0",
            complexity: AREA,
        },
        CommandSpec {
            name: "GEORADIUSBYMEMBER_RO",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | GEO),
            handler: Handler::Read(georadiusbymember_ro),
            summary: "Returns members from a geospatial index that are within a distance from a member.",
            syntax: "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
            since: "3.2.10",
            complexity: AREA,
        },
        CommandSpec {
            name: "GEORADIUS_RO",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | GEO),
            handler: Handler::Read(georadius_ro),
            summary: "Returns members from a geospatial index that are within a distance from a coordinate.",
            syntax: "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
            since: "3.2.10",
            complexity: AREA,
        },
        CommandSpec {
            name: "GEOSEARCH",
            arity: Arity::AtLeast(7),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | GEO),
            handler: Handler::Read(geosearch),
            summary: "Queries a geospatial index for members inside an area of a box or a circle.",
            syntax: "key <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI>> [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
            since: "6.2.0",
            complexity: AREA,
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
            summary: "Queries a geospatial index for members inside an area of a box or a circle, optionally stores the result.",
            syntax: "destination source <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI>> [ASC | DESC] [COUNT count [ANY]] [STOREDIST]",
            since: "6.2.0",
            complexity: AREA,
        },
    ],
};
/// Bytes for each member that a search finds: its record, its share of the sort's buffer, and an element of the reply.
const FOUND_BYTES: usize = 112;
/// Bytes of the reply for a member's distance, hash and coordinates.
const DETAILS_BYTES: usize = 320;
const AREA: &str = "O(N+log(M)) where N is the number of elements in the grid-aligned bounding box area around the shape provided as the filter and M is the number of items inside the shape";

fn place(longitude: &[u8], latitude: &[u8]) -> Result<Point> {
    let degrees = |word| parse_double(word).ok_or(ReplyError::NOT_A_FLOAT);
    let (longitude, latitude) = (degrees(longitude)?, degrees(latitude)?);
    Point::new(longitude, latitude).ok_or_else(|| {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        ReplyError::made(text.into_bytes())
    })
}

/// How many metres a unit has.
fn unit(word: &[u8]) -> Result<f64> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let unit = units.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
    let unsupported = ReplyError::fixed("ERR unsupported unit provided. please use M, KM, FT, MI");
    unit.map(|(_, metres)| metres).ok_or(unsupported)
}

fn place_of(zset: Option<ZsetRef<'_>>, member: &[u8]) -> Option<Point> {
    zset.and_then(|zset| zset.score(member)).map(Point::of_score)
}

fn metres(distance: f64) -> Reply<'static> {
    Reply::bulk_owned(format!("{distance:.4}"))
}

/// Degrees, with all digits that Redis tells.
fn degrees(value: f64) -> Reply<'static> {
    let text = format!("{value:.17}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    Reply::Decimal(if text == "-0" { "0" } else { text }.as_bytes().to_vec().into())
}

fn position(Point { longitude, latitude }: Point) -> Reply<'static> {
    Reply::Array([longitude, latitude].map(degrees).into())
}

/// Becomes a ZADD of the places' scores.
fn geoadd(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let mut words: Vec<&[u8]> = [&b"ZADD"[..], args.bytes()?].into();
    let (mut has_nx, mut has_xx) = (false, false);
    loop {
        let (nx, xx) = (args.eat("NX"), args.eat("XX"));
        (has_nx, has_xx) = (has_nx | nx, has_xx | xx);
        let ch = args.eat("CH");
        if !nx && !xx && !ch {
            break;
        }
        words.extend(
            [(nx, &b"NX"[..]), (xx, b"XX"), (ch, b"CH")].iter().filter(|it| it.0).map(|it| it.1),
        );
    }
    let (places, rest) = args.rest().as_chunks::<3>();
    if !rest.is_empty() || has_nx && has_xx {
        return Err(ReplyError::SYNTAX);
    }
    let score = |[longitude, latitude, _]: &[&[u8]; 3]| {
        place(longitude, latitude).map(|place| int_bytes(place.score() as i64))
    };
    let scores: Vec<Vec<u8>> = places.iter().map(score).collect::<Result<_>>()?;
    for (score, [_, _, member]) in scores.iter().zip(places) {
        words.extend([score, *member]);
    }
    zadd(tx, Args::new(&words))
}

fn geodist<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, one, other) = (args.bytes()?, args.bytes()?, args.bytes()?);
    let unit = args.maybe().map_or(Ok(1.0), unit)?;
    args.end()?;
    let zset = view.get::<Zset>(key)?;
    let places = place_of(zset, one).zip(place_of(zset, other));
    Ok(places.map_or(Reply::Nil, |(one, other)| metres(one.distance(other) / unit)))
}

fn geohash<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let zset = view.get::<Zset>(args.bytes()?)?;
    let text = |place: Point| Reply::bulk_owned(place.text());
    let members = args.rest().iter();
    Ok(Reply::Array(members.map(|it| place_of(zset, it).map_or(Reply::Nil, text)).collect()))
}

fn geopos<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let zset = view.get::<Zset>(args.bytes()?)?;
    view.budget().reserve_each(args.left(), DETAILS_BYTES)?;
    let members = args.rest().iter();
    Ok(Reply::Array(
        members.map(|it| place_of(zset, it).map_or(Reply::NilArray, position)).collect(),
    ))
}

fn georadius(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    search_and_store(
        tx,
        args,
        Form { is_radius: true, by_member: false, stores: true },
        "georadiusstore",
    )
}

fn georadiusbymember(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    search_and_store(
        tx,
        args,
        Form { is_radius: true, by_member: true, stores: true },
        "georadiusstore",
    )
}

fn georadiusbymember_ro<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    search(view, args, Form { is_radius: true, by_member: true, stores: false })
}

fn georadius_ro<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    search(view, args, Form { is_radius: true, by_member: false, stores: false })
}

fn geosearch<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    search(view, args, Form { is_radius: false, by_member: false, stores: false })
}

fn geosearchstore(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    search_and_store(
        tx,
        args,
        Form { is_radius: false, by_member: false, stores: true },
        "geosearchstore",
    )
}

/// Which of the six commands that search it is.
#[derive(Clone, Copy)]
struct Form {
    /// GEORADIUS and its kin: the area stands before all options.
    is_radius: bool,
    by_member: bool,
    stores: bool,
}

/// What is asked for.
#[derive(Default)]
struct Query<'a> {
    middle: Option<Point>,
    /// Whether it was said; of a member that there is not, it is none all the same.
    has_middle: bool,
    shape: Option<Shape>,
    /// Metres of the unit in which distances are told.
    unit: f64,
    told: Told,
    /// 1 for the nearest first, -1 for the farthest, 0 for any order.
    order: i8,
    /// How many at the most; 0 for all.
    count: usize,
    /// Whether the first ones that are found will do.
    any: bool,
    /// Where the result goes, and whether with distances for scores.
    store: Option<(&'a [u8], bool)>,
}

#[derive(Default)]
struct Told {
    distance: bool,
    hash: bool,
    place: bool,
}

/// A member that lies in the area.
struct Found<'a> {
    member: &'a [u8],
    score: f64,
    place: Point,
    /// In the unit that was asked for.
    distance: f64,
}

/// Without a source nothing that depends on one of its members is wrong.
fn middle_of(zset: Option<ZsetRef<'_>>, member: &[u8]) -> Result<Option<Point>> {
    match zset {
        None => Ok(None),
        Some(_) => place_of(zset, member).map(Some).ok_or(NOT_A_PLACE),
    }
}

impl<'a> Query<'a> {
    fn parse(args: &mut Args<'a>, form: Form, zset: Option<ZsetRef<'_>>) -> Result<Self> {
        let mut query = Self { has_middle: form.is_radius, ..Self::default() };
        if form.by_member {
            query.middle = middle_of(zset, args.bytes()?)?;
        } else if form.is_radius {
            query.middle = Some(place(args.bytes()?, args.bytes()?)?);
        }
        if form.by_member && zset.is_none() {
            let _unread = (args.bytes()?, args.bytes()?); // as in Redis
        } else if form.is_radius {
            query.circle(args)?;
        }
        while args.has_more() {
            if !query.takes(args)? && !query.takes_of(args, form, zset)? {
                return Err(ReplyError::SYNTAX);
            }
        }
        let name = args.argv()[0];
        query.check(form, name)?;
        if query.count > 0 && query.order == 0 && !query.any {
            query.order = 1;
        }
        Ok(query)
    }

    /// An option that all have.
    fn takes(&mut self, args: &mut Args<'_>) -> Result<bool> {
        if args.eat("WITHDIST") {
            self.told.distance = true;
        } else if args.eat("WITHHASH") {
            self.told.hash = true;
        } else if args.eat("WITHCOORD") {
            self.told.place = true;
        } else if args.eat("ANY") {
            self.any = true;
        } else if args.eat("ASC") {
            self.order = 1;
        } else if args.eat("DESC") {
            self.order = -1;
        } else if args.left() > 1 && args.eat("COUNT") {
            let count = usize::try_from(args.int()?).ok().filter(|count| *count > 0);
            self.count = count.ok_or(ReplyError::fixed("ERR COUNT must be > 0"))?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// One of those that some have.
    fn takes_of(
        &mut self,
        args: &mut Args<'a>,
        form: Form,
        zset: Option<ZsetRef<'_>>,
    ) -> Result<bool> {
        let left = args.left();
        if form.is_radius {
            let is_named = form.stores && left > 1;
            let by_distance = is_named && args.eat("STOREDIST");
            let stores = by_distance || is_named && args.eat("STORE");
            if stores {
                self.store = Some((args.bytes()?, by_distance));
            }
            return Ok(stores);
        }
        if form.stores && args.eat("STOREDIST") {
            self.store = Some((b"", true));
        } else if left > 1 && !self.has_middle && args.eat("FROMMEMBER") {
            (self.middle, self.has_middle) = (middle_of(zset, args.bytes()?)?, true);
        } else if left > 2 && !self.has_middle && args.eat("FROMLONLAT") {
            (self.middle, self.has_middle) = (Some(place(args.bytes()?, args.bytes()?)?), true);
        } else if left > 2 && self.shape.is_none() && args.eat("BYRADIUS") {
            self.circle(args)?;
        } else if left > 3 && self.shape.is_none() && args.eat("BYBOX") {
            self.rectangle(args)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Whether it is all there, and goes together.
    fn check(&self, form: Form, name: &[u8]) -> Result<()> {
        let lacks = |what: &[u8]| {
            let text = [b"ERR exactly one of ", what, b" can be specified for ", name];
            Err(ReplyError::made(text.concat()))
        };
        let Told { distance, hash, place } = self.told;
        let stores = self.store.is_some() || !form.is_radius && form.stores;
        if stores && (distance || hash || place) {
            return Err(ReplyError::fixed(if form.is_radius {
                "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            } else {
                "ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            }));
        }
        if !self.has_middle {
            return lacks(b"FROMMEMBER or FROMLONLAT");
        }
        if self.shape.is_none() && !form.is_radius {
            return lacks(b"BYRADIUS and BYBOX");
        }
        if self.any && self.count == 0 {
            return Err(ReplyError::fixed("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    fn circle(&mut self, args: &mut Args<'_>) -> Result<()> {
        let radius =
            parse_double(args.bytes()?).ok_or(ReplyError::fixed("ERR need numeric radius"))?;
        if radius < 0.0 {
            return Err(ReplyError::fixed("ERR radius cannot be negative"));
        }
        self.unit = unit(args.bytes()?)?;
        self.shape = Some(Shape::Circle { radius: radius * self.unit });
        Ok(())
    }

    fn rectangle(&mut self, args: &mut Args<'_>) -> Result<()> {
        let width =
            parse_double(args.bytes()?).ok_or(ReplyError::fixed("ERR need numeric width"))?;
        let height =
            parse_double(args.bytes()?).ok_or(ReplyError::fixed("ERR need numeric height"))?;
        if width < 0.0 || height < 0.0 {
            return Err(ReplyError::fixed("ERR height or width cannot be negative"));
        }
        self.unit = unit(args.bytes()?)?;
        self.shape = Some(Shape::Box { width: width * self.unit, height: height * self.unit });
        Ok(())
    }

    /// All that lies in the area, as it is asked for.
    fn run<'v>(&self, view: &View<'v>, zset: Option<ZsetRef<'v>>) -> Vec<Found<'v>> {
        let (Some(zset), Some(middle), Some(shape)) = (zset, self.middle, self.shape) else {
            return Vec::new();
        };
        let mut found = Vec::new();
        let Told { distance, hash, place } = self.told;
        let bytes = FOUND_BYTES + if distance || hash || place { DETAILS_BYTES } else { 0 };
        let limit = if self.any { self.count } else { usize::MAX };
        for (from, to) in shape.ranges(middle) {
            let members = zset.iter_from(zset.count_below(from as f64, false));
            for (member, score) in members.take_while(|(_, score)| *score < to as f64) {
                if found.len() >= limit {
                    break;
                }
                view.work().visit(1);
                let place = Point::of_score(score);
                if let Some(distance) = shape.distance(middle, place)
                    && view.budget().admits(bytes)
                {
                    found.push(Found { member, score, place, distance: distance / self.unit });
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

    fn reply<'v>(&self, found: Vec<Found<'v>>) -> Reply<'v> {
        let Told { distance, hash, place } = self.told;
        let tell = |found: Found<'v>| {
            let member = Reply::Bulk(found.member.into());
            if !(distance || hash || place) {
                return member;
            }
            let more = [
                distance.then(|| metres(found.distance)),
                hash.then_some(Reply::Int(found.score as i64)),
                place.then(|| position(found.place)),
            ];
            Reply::Array([Some(member)].into_iter().chain(more).flatten().collect())
        };
        Reply::Array(found.into_iter().map(tell).collect())
    }
}

fn search<'a>(view: &View<'a>, mut args: Args<'_>, form: Form) -> Result<Reply<'a>> {
    let zset = view.get::<Zset>(args.bytes()?)?;
    let query = Query::parse(&mut args, form, zset)?;
    Ok(query.reply(query.run(view, zset)))
}

fn search_and_store(
    tx: &mut Txn<'_>,
    mut args: Args<'_>,
    form: Form,
    event: &str,
) -> Result<Reply<'static>> {
    let target = if form.is_radius { None } else { Some(args.bytes()?) };
    let view = tx.view();
    let zset = view.get::<Zset>(args.bytes()?)?;
    let query = Query::parse(&mut args, form, zset)?;
    let found = query.run(&view, zset);
    let target = target.or_else(|| query.store.map(|(key, _)| key)).ok_or(ReplyError::SYNTAX)?;
    let by_distance = query.store.is_some_and(|(_, by_distance)| by_distance);
    let first = found.first().map_or(&b""[..], |found| found.member);
    let mut result = Zset::for_members(found.len(), first);
    for found in
        found.iter().take_while(|found| view.budget().admits_element(found.member.len(), 2))
    {
        result.set(found.member, if by_distance { found.distance } else { found.score });
    }
    Ok(Reply::Int(tx.store(target, event, result) as i64))
}
