//! The refusal of a command that raftkv lacks. It names the cause if Redis has that command (C-312).

use super::errors::{Halt, quoted};
use crate::resp::Arguments;

/// The longest name that a report shows.
const NAME_BYTES_MAX: usize = 32;

/// The beginnings of the commands of Redis' own modules.
const MODULES: [&str; 8] = ["bf.", "cf.", "cms.", "ft.", "json.", "tdigest.", "topk.", "ts."];
/// Monitoring agents poll these commands, and work without them.
const POLLED: &str = "latency memory module";

/// Each cause, with the commands of Redis that it applies to.
const CAUSES: &[(&str, &str)] = &[
    (
        "raftkv stores only strings, and has no hashes",
        "hdel hexists hexpire hget hgetall hgetdel hgetex hincrby hincrbyfloat hkeys hlen hmget hmset hpersist hpexpire \
         hpttl hrandfield hscan hset hsetex hsetnx hstrlen httl hvals",
    ),
    (
        "raftkv stores only strings, and has no lists",
        "blmove blmpop blpop brpop brpoplpush lindex linsert llen lmove lmpop lpop lpos lpush lpushx lrange lrem lset \
         ltrim rpop rpoplpush rpush rpushx sort sort_ro",
    ),
    (
        "raftkv stores only strings, and has no sets",
        "sadd scard sdiff sdiffstore sinter sintercard sinterstore sismember smembers smismember smove spop srandmember \
         srem sscan sunion sunionstore pfadd pfcount pfmerge",
    ),
    (
        "raftkv stores only strings, and has no sorted sets",
        "bzmpop bzpopmax bzpopmin zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore zlexcount \
         zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore zrank zrem \
         zremrangebylex zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan \
         zscore zunion zunionstore geoadd geodist geohash geopos georadius georadiusbymember geosearch geosearchstore",
    ),
    (
        "raftkv stores only strings, and has no streams",
        "xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange xsetid xtrim",
    ),
    ("raftkv has no pub/sub", "publish pubsub spublish ssubscribe sunsubscribe"),
    ("raftkv runs no Lua", "eval_ro evalsha_ro fcall fcall_ro function"),
    (
        "raftkv does not have this command of Redis",
        "acl asking bgrewriteaof bgsave bitcount bitfield bitfield_ro bitop bitpos copy debug dump failover flushall \
         getbit lastsave latency lcs memory migrate module monitor move object psync renamenx replicaof restore save \
         setbit setrange shutdown slaveof substr swapdb sync",
    ),
];

/// The reply begins as that of Redis does, because libraries look for those words before they fall back on another
/// command (C-74).
#[cold]
pub(super) fn refusal(name: &[u8], arguments: Arguments<'_>) -> Halt {
    let is_listed = |names: &str| names.split(' ').any(|listed| listed.as_bytes().eq_ignore_ascii_case(name));
    let cause = CAUSES.iter().find(|(_, names)| is_listed(names)).map(|(cause, _)| cause);
    let text = match cause {
        Some(cause) => format!("ERR unknown command '{}': {cause}; not executed", quoted(name)),
        None => {
            let listed: String = arguments.take(8).map(|word| format!("'{}' ", quoted(word))).collect();
            format!("ERR unknown command '{}', with args beginning with: {listed}", quoted(name))
        }
    };
    if is_listed(POLLED) {
        return Halt::refused(text);
    }
    // A client that is out of step sends its values as commands, so only known names are shown.
    let begins_with =
        |start: &&str| name.get(..start.len()).is_some_and(|own| own.eq_ignore_ascii_case(start.as_bytes()));
    let is_of_module = name.len() <= NAME_BYTES_MAX && MODULES.iter().any(begins_with);
    let subject = (cause.is_some() || is_of_module).then(|| format!("the command {}", quoted(name).to_uppercase()));
    Halt::unsupported(subject.unwrap_or_else(|| "an unknown command".to_owned()), text)
}
