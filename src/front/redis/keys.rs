//! Compiles the commands that act on keys and their expiry.

use protocol::program::When::{Always, Failed, Held};
use protocol::program::{Op, Property, Test};

use super::compiler::{self, Compiler, Keyword, Unit, take};
use super::errors::{self, Done, Halt};
use super::shape::Shape;
use super::strings::read_property;
use crate::resp::Arguments;

pub(super) fn exists(program: &mut Compiler<'_>, keys: Arguments<'_>) -> Done<Shape> {
    let shape = Shape::Count(keys.len());
    read_property(program, keys, Property::Length, shape)
}

pub(super) fn del(program: &mut Compiler<'_>, keys: Arguments<'_>) -> Done<Shape> {
    let shape = Shape::Count(keys.len());
    for key in keys {
        program.on(key).report(Always, Op::Remove);
    }
    Ok(shape)
}

pub(super) fn delex(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    if arguments.len() == 1 {
        return del(program, arguments);
    }
    let [key, condition, value] = take(&mut arguments)?;
    let when = match (Keyword::of(condition).bytes(), arguments.len()) {
        (b"ifeq", 0) => Held,
        (b"ifne", 0) => Failed,
        _ => return Err(errors::SYNTAX),
    };
    program.on(key).test(Test::ValueIs(value)).report(when, Op::Remove);
    Ok(Shape::Flag(1))
}

pub(super) fn delifeq(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [key, value] = take(&mut arguments)?;
    program.on(key).test(Test::ValueIs(value)).report(Held, Op::Remove);
    Ok(Shape::Flag(1))
}

pub(super) fn rename(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [key, to] = take(&mut arguments)?;
    program.on(key).rename(to);
    Ok(Shape::Renamed)
}

pub(super) fn expire(program: &mut Compiler<'_>, mut arguments: Arguments<'_>, unit: Unit) -> Done<Shape> {
    let [key, time] = take(&mut arguments)?;
    let [mut nx, mut xx, mut gt, mut lt] = [false; 4];
    for word in arguments {
        match Keyword::of(word).bytes() {
            b"nx" => nx = true,
            b"xx" => xx = true,
            b"gt" => gt = true,
            b"lt" => lt = true,
            _ => return Err(Halt::failed(format!("ERR Unsupported option {}", errors::quoted(word)))),
        }
    }
    if nx && (xx || gt || lt) {
        return Err(Halt::failed("ERR NX and XX, GT or LT options at the same time are not compatible"));
    }
    if gt && lt {
        return Err(Halt::failed("ERR GT and LT options at the same time are not compatible"));
    }
    let (ms, mut when) = (program.time(time, unit)?, Always);
    program.on(key);
    for (is_asked, test) in
        [(nx || xx, Test::Expires), (gt, Test::EndsBefore(ms.cast_signed())), (lt, Test::EndsAfter(ms.cast_signed()))]
    {
        if is_asked {
            program.quiet(when, Op::Test(test));
            when = if nx { Failed } else { Held };
        }
    }
    program.report(when, compiler::expire(ms));
    Ok(Shape::Flag(1))
}

pub(super) fn persist(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [key] = take(&mut arguments)?;
    program.on(key).test(Test::Expires).report(Held, Op::Expire(0));
    Ok(Shape::Flag(1))
}

/// TTL, PTTL, EXPIRETIME and PEXPIRETIME.
pub(super) fn ttl(program: &mut Compiler<'_>, key: Arguments<'_>, unit: Unit) -> Done<Shape> {
    let ms = if matches!(unit, Unit::Seconds | Unit::UnixSeconds) { 1000 } else { 1 };
    match unit {
        Unit::Seconds | Unit::Millis => read_property(program, key, Property::TimeLeft, Shape::TimeLeft { unit: ms }),
        // Only a `Property::Value` result includes the key's deadline in key time.
        Unit::UnixSeconds | Unit::UnixMillis => {
            let offset = program.clock_offset();
            read_property(program, key, Property::Value, Shape::Deadline { offset, unit: ms })
        }
    }
}
