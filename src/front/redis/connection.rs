//! Commands about the connection itself.

use protocol::program::ProgramBuilder;

use super::call::Call;
use super::compiler::{Keyword, integer, take};
use super::errors::{self, Done, Halt};
use super::info::REDIS_VERSION;
use super::{Choices, Mode, Step, client_list};
use crate::redis::limits::DATABASES;
use crate::resp::{Arguments, Version};

pub(super) fn hello(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let version = match arguments.next().map(integer) {
        None => call.client.choices.version,
        Some(Ok(2)) => Version::Two,
        Some(Ok(3)) => Version::Three,
        Some(Ok(_)) => return Err(Halt::failed("NOPROTO unsupported protocol version")),
        Some(Err(_)) => return Err(Halt::failed("ERR Protocol version is not an integer or out of range")),
    };
    let (mut credentials, mut name) = (None, None);
    while let Some(option) = arguments.next() {
        match Keyword::of(option).bytes() {
            b"auth" => credentials = Some(take(&mut arguments)?),
            b"setname" => name = Some(client_list::name(arguments.next().ok_or(errors::SYNTAX)?)?),
            _ => return Err(errors::SYNTAX),
        }
    }
    call.check_names(name.as_deref().map(str::as_bytes))?;
    match credentials {
        Some([user, password]) => call.log_in(user, password)?,
        None => call.check_logged_in()?,
    }
    call.client.choices.version = version;
    call.edit_info(|info| info.name = name.or(info.name.take()));
    call.count_names();
    let (id, mode) = (call.client.id.cast_signed(), call.mode_name());
    let role = if call.takes_writes() { "master" } else { "replica" };
    let mut out = call.out();
    out.map(7).bulk("server").bulk("redis").bulk("version").bulk(REDIS_VERSION).bulk("proto").integer(version as i64);
    out.bulk("id").integer(id).bulk("mode").bulk(mode).bulk("role").bulk(role).bulk("modules").array(0);
    Ok(())
}

pub(super) fn ping(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let (only_listens, mut out) = (call.only_listens(), call.out());
    match arguments.next() {
        _ if arguments.len() > 0 => return Err(Halt::failed(errors::arity("ping"))),
        message if only_listens => out.array(2).bulk("pong").bulk(message.unwrap_or_default()),
        Some(message) => out.bulk(message),
        None => out.status("PONG"),
    };
    Ok(())
}

pub(super) fn echo(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let [message] = take(&mut arguments)?;
    call.out().bulk(message);
    Ok(())
}

pub(super) fn select(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let [number] = take(&mut arguments)?;
    let database = u8::try_from(integer(number)?).ok().filter(|database| *database < DATABASES);
    let database = database.ok_or(Halt::failed("ERR DB index is out of range"))?;
    if database != 0 && call.client.mode == Mode::Cluster {
        return Err(Halt::failed("ERR SELECT is not allowed in cluster mode"));
    }
    match &mut call.client.transaction {
        Some(transaction) => transaction.selects = Some(database),
        None => call.client.choices.database = database,
    }
    call.edit_info(|_| ());
    call.ok()
}

pub(super) fn quit(call: &mut Call<'_, '_>, _: Arguments<'_>) -> Done {
    call.after_writes()?;
    call.ok()?;
    Err(Halt::Step(Step::Close))
}

pub(super) fn reset(call: &mut Call<'_, '_>, _: Arguments<'_>) -> Done {
    call.after_writes()?;
    let client = &mut *call.client;
    (client.choices, client.transaction, client.watched) = (Choices::default(), None, ProgramBuilder::default());
    client.subscriptions.clear();
    call.turn.connection.caller.set_login(engine::service::Identity::NONE);
    call.edit_info(|info| info.name = None);
    call.count_names();
    call.out().status("RESET");
    Ok(())
}
