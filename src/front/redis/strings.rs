//! Compiles the commands that read and write string values.

use protocol::program::When::{Always, Failed, Held};
use protocol::program::{Op, Property, Test, When};

use super::compiler::{Compiler, Keyword, Unit, expire, integer, set_for, take, unsigned};
use super::errors::{self, Done, Halt};
use super::shape::Shape;
use crate::resp::Arguments;

/// The options of SET and GETEX.
#[derive(Default)]
struct Options<'a> {
    condition: Option<(Test<'a>, When)>,
    gets: bool,
    lifetime: Option<Lifetime>,
    time: &'a [u8],
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    Stated(Unit),
    Kept,
    Unlimited,
}

impl<'a> Options<'a> {
    fn parse(mut arguments: Arguments<'a>) -> Done<Self> {
        /// Records an option. Repeating the same option is allowed, but a conflicting option is an error.
        fn choose<T: PartialEq + Copy>(slot: &mut Option<T>, choice: T) -> Done {
            (*slot.get_or_insert(choice) == choice).then_some(()).ok_or(errors::SYNTAX)
        }
        let mut options = Self::default();
        while let Some(word) = arguments.next() {
            let mut operand = || arguments.next().ok_or(errors::SYNTAX);
            match Keyword::of(word).bytes() {
                b"nx" => choose(&mut options.condition, (Test::Exists, Failed))?,
                b"xx" => choose(&mut options.condition, (Test::Exists, Held))?,
                b"ifeq" => choose(&mut options.condition, (Test::ValueIs(operand()?), Held))?,
                b"ifne" => choose(&mut options.condition, (Test::ValueIs(operand()?), Failed))?,
                b"get" => options.gets = true,
                b"keepttl" => choose(&mut options.lifetime, Lifetime::Kept)?,
                b"persist" => choose(&mut options.lifetime, Lifetime::Unlimited)?,
                other => {
                    let unit = match other {
                        b"ex" => Unit::Seconds,
                        b"px" => Unit::Millis,
                        b"exat" => Unit::UnixSeconds,
                        b"pxat" => Unit::UnixMillis,
                        _ => return Err(errors::SYNTAX),
                    };
                    choose(&mut options.lifetime, Lifetime::Stated(unit))?;
                    options.time = operand()?;
                }
            }
        }
        Ok(options)
    }
}

/// Compiles a command that reads one property of each of its keys.
pub(super) fn read_property(
    program: &mut Compiler<'_>,
    keys: Arguments<'_>,
    property: Property,
    shape: Shape,
) -> Done<Shape> {
    for key in keys {
        program.on(key).get(property);
    }
    Ok(shape)
}

pub(super) fn mget(program: &mut Compiler<'_>, keys: Arguments<'_>) -> Done<Shape> {
    let shape = Shape::Values(keys.len());
    read_property(program, keys, Property::Value, shape)
}

pub(super) fn getrange(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [key, from, to] = take(&mut arguments)?;
    program.on(key).get(Property::Value);
    Ok(Shape::Range(integer(from)?, integer(to)?))
}

pub(super) fn set(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [key, value] = take(&mut arguments)?;
    let Options { condition, gets, lifetime, time } = Options::parse(arguments)?;
    let op = match lifetime {
        None => Op::Set(value, 0),
        Some(Lifetime::Stated(unit)) => set_for(value, program.positive_time(time, unit)?),
        Some(Lifetime::Kept) => Op::Replace(value),
        Some(Lifetime::Unlimited) => return Err(errors::SYNTAX),
    };
    program.on(key);
    if gets {
        program.get(Property::Value);
    }
    match condition {
        Some((test, when)) => program.test(test).push(when, op, !gets),
        None => program.push(Always, op, !gets),
    };
    Ok(if gets { Shape::Value } else { Shape::Ok })
}

pub(super) fn setex(program: &mut Compiler<'_>, mut arguments: Arguments<'_>, unit: Unit) -> Done<Shape> {
    let [key, time, value] = take(&mut arguments)?;
    let ms = program.positive_time(time, unit)?;
    program.on(key).report(Always, set_for(value, ms));
    Ok(Shape::Ok)
}

pub(super) fn getset(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [key, value] = take(&mut arguments)?;
    program.on(key).get(Property::Value).quiet(Always, Op::Set(value, 0));
    Ok(Shape::Value)
}

pub(super) fn getdel(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [key] = take(&mut arguments)?;
    program.on(key).get(Property::Value).quiet(Always, Op::Remove);
    Ok(Shape::Value)
}

pub(super) fn getex(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [key] = take(&mut arguments)?;
    let Options { condition: None, gets: false, lifetime, time } = Options::parse(arguments)? else {
        return Err(errors::SYNTAX);
    };
    program.on(key).get(Property::Value);
    match lifetime {
        None => program,
        Some(Lifetime::Stated(unit)) => program.quiet(Always, expire(program.positive_time(time, unit)?)),
        Some(Lifetime::Unlimited) => program.test(Test::Expires).quiet(Held, Op::Expire(0)),
        Some(Lifetime::Kept) => return Err(errors::SYNTAX),
    };
    Ok(Shape::Value)
}

pub(super) fn append(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let ([key, value], bytes_max) = (take(&mut arguments)?, program.sizes.value_bytes_max as u64);
    program.on(key).report(Always, Op::Append(value, bytes_max));
    Ok(Shape::Appended)
}

/// INCR and INCRBY; with `sign` -1, DECR and DECRBY.
pub(super) fn add(program: &mut Compiler<'_>, mut arguments: Arguments<'_>, sign: i64) -> Done<Shape> {
    let [key] = take(&mut arguments)?;
    let by = arguments.next().map_or(Ok(1), integer)?.checked_mul(sign);
    program.on(key).report(Always, Op::Add(by.ok_or(Halt::failed("ERR decrement would overflow"))?));
    Ok(Shape::Integer)
}

pub(super) fn incrbyfloat(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [key, by] = take(&mut arguments)?;
    program.on(key).report(Always, Op::AddFraction(by));
    Ok(Shape::Value)
}

pub(super) fn mset(program: &mut Compiler<'_>, pairs: Arguments<'_>) -> Done<Shape> {
    set_all(program, pairs, Always).map(|()| Shape::Ok)
}

/// MSETNX and SETNX.
pub(super) fn msetnx(program: &mut Compiler<'_>, pairs: Arguments<'_>) -> Done<Shape> {
    test_all(program, pairs.clone().step_by(2), Test::Exists, Failed);
    set_all(program, pairs, Failed).map(|()| Shape::Flag(1))
}

/// KV.CAS key revision value.
pub(super) fn compare_and_set(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [key, revision, value] = take(&mut arguments)?;
    program.on(key).test(Test::RevisionIs(unsigned(revision)?));
    program.quiet(Held, Op::Replace(value)).report(Held, Op::Get(Property::Revision));
    Ok(Shape::Integer)
}

/// Adds a test for each key. Afterwards the program's condition flag equals `wanted` only if every test had that outcome.
pub(super) fn test_all<'k>(
    program: &mut Compiler<'_>,
    keys: impl Iterator<Item = &'k [u8]>,
    test: Test<'_>,
    wanted: When,
) {
    for (position, key) in keys.enumerate() {
        program.on(key).quiet(if position == 0 { Always } else { wanted }, Op::Test(test));
    }
}

/// Adds a write for each key-value pair. Only the last write reports a result.
fn set_all(program: &mut Compiler<'_>, mut pairs: Arguments<'_>, when: When) -> Done {
    while let Some(key) = pairs.next() {
        let value = pairs.next().ok_or_else(|| Halt::failed(errors::arity(program.name)))?;
        program.on(key).push(when, Op::Set(value, 0), pairs.len() == 0);
    }
    Ok(())
}
