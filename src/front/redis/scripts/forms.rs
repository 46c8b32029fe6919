//! The known scripts and their programs. All arguments are validated up front, even those that the executed branch does not use.

use protocol::program::When::{Always, Failed, Held};
use protocol::program::{Op, Property, Test, When};

use super::Sha;
use crate::redis::compiler::{Compiler, Unit, expire, integer, set_for, take};
use crate::redis::errors::{Done, Halt};
use crate::redis::shape::Shape;
use crate::redis::strings::test_all;
use crate::redis::table::Compile;
use crate::resp::Arguments;
use Form::{AllKeys, OneKey};

#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    /// The function receives ARGV, with the first key already selected.
    OneKey(Compile),
    /// The function receives KEYS and ARGV.
    AllKeys(fn(&mut Compiler<'_>, Arguments<'_>, Arguments<'_>) -> Done<Shape>),
}

/// The known scripts, by the SHA-1 of their normalised text.
pub(super) static KNOWN: &[(&Sha, Form)] = &[
    // Redis' documentation, Laravel, redsync; each also without `else`
    (b"436c6eb9061c0fd6bb5eb9f0ccd80873a070bd03", OneKey(release)),
    (b"32d6fd580cdceb6f529d9a7af0fea145cea58101", OneKey(release)),
    (b"176c4cdf6099774baa754c4892167064ec752ab7", OneKey(renew)),
    (b"8562ab51ecc585c5198ea9ffaa506c4ca4895d8e", OneKey(renew)),
    // redis-py and django-redis: Lock
    (b"1f37489385113287b5c4277ce97ce91eee27e161", OneKey(release)),
    (b"4ef8b6a426f51c2967f283605724f93d3c63631e", OneKey(extend)),
    (b"505b4fd89e892e83b7df5eab3edc6b6e7050197c", OneKey(renew_if_positive)),
    // valkey-py and older redis-py: Lock
    (b"549c5774470b9ecc1a0f48a2fea86a36eb945186", OneKey(extend)),
    (b"add55a5216bb8b2ac89d381b43cab17e01074ac9", OneKey(renew)),
    // redsync
    (b"08e2de7fbde503fa8f7733707d5ece3d6d804efd", OneKey(release_or_missing)),
    // pottery: Redlock
    (b"3f251da8099c0decaf32f347e407a2728de809db", OneKey(time_held)),
    // redis-semaphore: Mutex
    (b"5da8caccece477fab11a0724f6c34a266ab65f08", OneKey(release)),
    (b"14619301787c6360046a974d30b0cee055f2a811", OneKey(renew)),
    // redlock
    (b"f14c4d39c6b54ea9c8eaf1a2b46e290282b7ba79", AllKeys(acquire_all)),
    (b"436aef7398e1893f2610b38d7ecb472d92f1fdd8", AllKeys(renew_all)),
    (b"fc85e1c73468e80dd838916e38400e59d4687047", AllKeys(release_all)),
    // django-redis: incr
    (b"1c1d9dfdbb2aa7724ba47daf26787264ab16b7f5", OneKey(add_if_exists)),
    (b"54c59373884bb9b001e9d8be194888374dee6ace", OneKey(add)),
    // Laravel: Cache::add
    (b"c3d81cfd3d4fa75bf7abe249df4ffc10374f0fde", OneKey(set_if_missing)),
    // limits (Flask-Limiter): fixed window
    (b"07fb666ba80ab17d44c5c03a26fc8702dd81c053", OneKey(add_and_expire_if_new)),
    // rate-limit-redis (express-rate-limit): versions 6 and 4, and both
    (b"288a92ea1b80d92d6bf180fe66fd763df3ad2218", OneKey(|program, arguments| hit(program, arguments, Window::Fixed))),
    (b"d3eda45632c280d3ae2c272d2bda6fd1de686c6c", OneKey(hit_with_option)),
    (b"ae3bf9d7136eb5c59fb518d2934a78fc0c7f103d", OneKey(hits)),
    // rate-limiter-flexible
    (b"305c180e123daf7bba05939ca08e69fc75eab9fa", OneKey(consume)),
];

#[derive(PartialEq, Eq)]
enum Window {
    Fixed,
    /// Each counted request restarts the rate limiter's time window.
    Renewed,
}

fn release(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [token] = take(&mut arguments)?;
    program.test(Test::ValueIs(token)).report(Held, Op::Remove);
    Ok(Shape::Flag(1))
}

/// Like `release`, but replies -1 for a missing key.
fn release_or_missing(program: &mut Compiler<'_>, arguments: Arguments<'_>) -> Done<Shape> {
    release(program.get(Property::Length), arguments).map(|_| Shape::CountFromMinusOne(2))
}

/// Replies with the lock's remaining TTL in milliseconds, or 0 if the token does not hold the lock.
fn time_held(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [token] = take(&mut arguments)?;
    program.test(Test::ValueIs(token)).report(Held, Op::Get(Property::TimeLeft));
    Ok(Shape::Positive)
}

fn renew(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [token, ms] = take(&mut arguments)?;
    let ms = program.time(ms, Unit::Millis)?;
    program.test(Test::ValueIs(token)).report(Held, expire(ms));
    Ok(Shape::Flag(1))
}

fn renew_if_positive(program: &mut Compiler<'_>, arguments: Arguments<'_>) -> Done<Shape> {
    let [token, ms] = take(&mut arguments.clone())?;
    if integer(ms)? > 0 {
        return renew(program, arguments);
    }
    program.report(Always, Op::Test(Test::ValueIs(token)));
    Ok(Shape::Flag(1))
}

/// Extends a lock, either by adding to its remaining TTL or by replacing the TTL.
fn extend(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [token, ms] = take(&mut arguments)?;
    let time = program.time(ms, Unit::Millis)?;
    let op = match (integer(ms)?, arguments.next()) {
        (0.., Some(b"0")) => Op::Extend(time),
        (1.., _) => expire(time),
        // Versions of this script disagree on the meaning of a time that is not positive.
        _ => return Err(Halt::failed("ERR a lock can only be extended by a positive time")),
    };
    program.test(Test::ValueIs(token)).quiet(Held, Op::Test(Test::Expires)).report(Held, op);
    Ok(Shape::Flag(1))
}

fn acquire_all(program: &mut Compiler<'_>, keys: Arguments<'_>, arguments: Arguments<'_>) -> Done<Shape> {
    test_all(program, keys.clone(), Test::Exists, Failed);
    lock_all(program, keys, arguments, Failed)
}

fn renew_all(program: &mut Compiler<'_>, keys: Arguments<'_>, arguments: Arguments<'_>) -> Done<Shape> {
    let [token] = take(&mut arguments.clone())?;
    test_all(program, keys.clone(), Test::ValueIs(token), Held);
    lock_all(program, keys, arguments, Held)
}

fn lock_all(program: &mut Compiler<'_>, keys: Arguments<'_>, mut arguments: Arguments<'_>, when: When) -> Done<Shape> {
    let ([token, ms], count) = (take(&mut arguments)?, keys.len());
    let op = set_for(token, program.positive_time(ms, Unit::Millis)?);
    for (position, key) in keys.enumerate() {
        program.on(key).push(when, op, position == 0);
    }
    Ok(Shape::Flag(count))
}

fn release_all(program: &mut Compiler<'_>, keys: Arguments<'_>, arguments: Arguments<'_>) -> Done<Shape> {
    let shape = Shape::Count(keys.len());
    for key in keys {
        release(program.on(key), arguments.clone())?;
    }
    Ok(shape)
}

fn add(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [by] = take(&mut arguments)?;
    program.report(Always, Op::Add(integer(by)?));
    Ok(Shape::Integer)
}

fn add_if_exists(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [by] = take(&mut arguments)?;
    program.test(Test::Exists).report(Held, Op::Add(integer(by)?));
    Ok(Shape::Integer)
}

fn set_if_missing(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [value, seconds] = take(&mut arguments)?;
    let ms = program.positive_time(seconds, Unit::Seconds)?;
    program.test(Test::Exists).report(Failed, set_for(value, ms));
    Ok(Shape::Ok)
}

fn add_and_expire_if_new(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [seconds, by] = take(&mut arguments)?;
    let ms = program.time(seconds, Unit::Seconds)?;
    program.report(Always, Op::Add(integer(by)?)).quiet(Held, Op::Test(Test::ValueIs(by))).quiet(Held, expire(ms));
    Ok(Shape::Integer)
}

/// Counts one request for a rate limiter. A counter without a TTL restarts from zero.
fn hit(program: &mut Compiler<'_>, mut arguments: Arguments<'_>, window: Window) -> Done<Shape> {
    let [ms] = take(&mut arguments)?;
    let ms = program.positive_time(ms, Unit::Millis)?;
    program.test(Test::Expires).quiet(Failed, set_for(b"0", ms)).report(Always, Op::Add(1));
    if window == Window::Renewed {
        program.quiet(Held, expire(ms));
    }
    program.get(Property::TimeLeft);
    Ok(Shape::Window)
}

fn hit_with_option(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [renews] = take(&mut arguments)?;
    hit(program, arguments, if renews == b"1" { Window::Renewed } else { Window::Fixed })
}

fn hits(program: &mut Compiler<'_>, _: Arguments<'_>) -> Done<Shape> {
    program.get(Property::Value).get(Property::TimeLeft);
    Ok(Shape::List(vec![Shape::Value, Shape::Integer]))
}

/// Adds points to a counter, and sets its TTL if it has none.
fn consume(program: &mut Compiler<'_>, mut arguments: Arguments<'_>) -> Done<Shape> {
    let [points, seconds] = take(&mut arguments)?;
    let ms = program.positive_time(seconds, Unit::Seconds)?;
    let has_no_deadline = Op::Test(Test::EndsAfter(i64::MAX));
    program.report(Always, Op::Add(integer(points)?)).quiet(Held, has_no_deadline).quiet(Held, expire(ms));
    program.get(Property::TimeLeft);
    Ok(Shape::Window)
}
