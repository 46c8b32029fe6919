//! Commands that describe the node: INFO, CONFIG GET, TIME and KV.STATUS.

use std::sync::atomic::Ordering;

use kv::Deadlines;

use super::call::Call;
use super::compiler::{Keyword, take};
use super::errors::{self, Done, Halt};
use super::{Mode, locked, topology};
use crate::redis::limits::DATABASES;
use crate::resp::{Arguments, glob};

/// The Redis version whose replies raftkv imitates. Clients use it to choose commands.
pub(super) const REDIS_VERSION: &str = "7.0.0";

pub(super) fn info(call: &mut Call<'_, '_>, wanted: Arguments<'_>) -> Done {
    let published = call.turn.service.published();
    let (clients, connections) = locked(&call.shared.client_list).counts();
    let uptime = call.turn.service.now().since(call.shared.started).as_millis() / 1000;
    let server = format!(
        "redis_version:{REDIS_VERSION} raftkv_version:{} redis_mode:{} os:Linux arch_bits:{} \
         multiplexing_api:epoll run_id:{} uptime_in_seconds:{uptime} uptime_in_days:{}",
        env!("CARGO_PKG_VERSION"),
        call.mode_name(),
        usize::BITS,
        topology::node_name(published, call.shared.settings.id),
        uptime / 86_400,
    );
    let [user, system] =
        call.shared.settings.cpu_time.map_or([0.0; 2], |read| read().map(|time| time.as_micros() as f64 / 1e6));
    let commands = call.shared.commands.load(Ordering::Relaxed) + u64::from(call.turn.commands);
    let Deadlines { keys: expiring, mean } = published.deadlines();
    let mean_ttl = mean.0.saturating_sub(published.key_clock(call.turn.service.now()).key_time().0);
    // Agents divide by the number of keys, so Redis lists no empty database.
    let keyspace = match published.keys() {
        0 => String::new(),
        keys => format!("db0:keys={keys},expires={expiring},avg_ttl={mean_ttl}"),
    };
    let (used, most) = (published.state().bytes, published.memory.keys_max());
    let role = if call.takes_writes() { "master" } else { "slave" };
    // Each space in these strings becomes a line break in the reply.
    let sections = [
        ("Server", server),
        ("Clients", format!("connected_clients:{clients} blocked_clients:0")),
        ("Memory", format!("used_memory:{used} maxmemory:{most} maxmemory_policy:noeviction")),
        ("Persistence", format!("loading:{} aof_enabled:1", u8::from(published.replayed_at().is_none()))),
        (
            "Stats",
            format!("total_connections_received:{connections} total_commands_processed:{commands} evicted_keys:0"),
        ),
        ("Replication", format!("role:{role} master_repl_offset:{}", published.applied().0)),
        ("CPU", format!("used_cpu_sys:{system:.6} used_cpu_user:{user:.6}")),
        ("Cluster", format!("cluster_enabled:{}", u8::from(call.client.mode == Mode::Cluster))),
        ("Keyspace", keyspace),
    ];
    let is_named = |name: &str| wanted.clone().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = wanted.len() == 0 || ["all", "default", "everything"].into_iter().any(is_named);
    let shown = sections.iter().filter(|(name, _)| wants_all || is_named(name));
    let section = |(name, lines): &(&str, String)| {
        lines.split_whitespace().fold(format!("# {name}\r\n"), |text, line| text + line + "\r\n")
    };
    let texts: Vec<_> = shown.map(section).collect();
    call.out().text(&texts.join("\r\n"));
    Ok(())
}

pub(super) fn config(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let [subcommand] = take(&mut arguments)?;
    match Keyword::of(subcommand).bytes() {
        b"get" if (1..=64).contains(&arguments.len()) => {}
        b"set" => return Err(Halt::failed("ERR CONFIG SET is not supported, nor are keyspace notifications")),
        _ => return Err(errors::unknown_subcommand(subcommand, "CONFIG GET")),
    }
    let (databases, value_bytes) = (DATABASES.to_string(), call.turn.service.sizes().value_bytes_max.to_string());
    let memory = call.turn.service.published().memory.keys_max().to_string();
    let slow = call.turn.service.slow_log().threshold().map_or("-1".to_owned(), |time| time.as_micros().to_string());
    let slow_kept = engine::limits::SLOW_REQUESTS_KEPT.to_string();
    let mut fields = vec![
        ("appendfsync", "always"),
        ("appendonly", "yes"),
        ("databases", &databases),
        ("maxmemory", &memory),
        ("maxmemory-policy", "noeviction"),
        ("notify-keyspace-events", ""),
        ("proto-max-bulk-len", &value_bytes),
        ("save", ""),
        ("slowlog-log-slower-than", &slow),
        ("slowlog-max-len", &slow_kept),
        ("timeout", "0"),
    ];
    fields.retain(|(name, _)| arguments.clone().any(|word| glob::matches(Keyword::of(word).bytes(), name.as_bytes())));
    call.out().fields(&fields);
    Ok(())
}

pub(super) fn time(call: &mut Call<'_, '_>, _: Arguments<'_>) -> Done {
    let ms = (call.scratch.wall_clock)();
    call.out().array(2).bulk((ms / 1000).to_string()).bulk((ms % 1000 * 1000).to_string());
    Ok(())
}

pub(super) fn status(call: &mut Call<'_, '_>, _: Arguments<'_>) -> Done {
    let published = call.turn.service.published();
    let (cluster, role) = (format!("{:016x}", published.cluster().0), format!("{:?}", published.role()).to_lowercase());
    let numbers = [
        ("node", Some(call.shared.settings.id.0.into())),
        ("leader", published.leader().map(|leader| leader.0.into())),
        ("term", Some(published.term().0)),
        ("commit", Some(published.commit().0)),
        ("applied", Some(published.applied().0)),
        ("keys", Some(published.keys())),
    ];
    let mut out = call.out();
    out.map(2 + numbers.len()).bulk("cluster").bulk(cluster).bulk("role").bulk(role);
    for (name, number) in numbers {
        match number {
            Some(number) => out.bulk(name).integer(u64::cast_signed(number)),
            None => out.bulk(name).null(),
        };
    }
    Ok(())
}
