//! A series: unconditional SETs of different keys that arrived together on one connection, and share one entry (C-75).
//!
//! Nobody was answered between them, so they may take effect at one moment, as an MSET would. An entry's header alone is larger than
//! many a SET.

use protocol::message::Room;
use protocol::program::{Instruction, Op, ProgramBuilder, When};
use protocol::users::Rights;

use super::call::{Call, Numbered};
use super::errors::Done;
use super::shape::Shape;
use super::table::{self, Run};
use crate::limits::redis::{SERIES_BYTES_MAX, SERIES_COMMANDS_MAX, SERIES_UNDER_WAY_MAX};
use crate::resp::{Parsed, Parser};

/// The series that is being collected; keeps its capacity.
#[derive(Debug, Default)]
pub(super) struct Series {
    program: ProgramBuilder,
    /// Of its keys. Two keys with one checksum only end a series early.
    checksums: Vec<u32>,
}

impl Call<'_, '_> {
    /// As [`Call::execute`]. If the program in the scratch can begin a series, the SETs behind it are taken too.
    pub(super) fn execute_series(&mut self, shape: &mut Shape) -> Done {
        self.scratch.series.program.clear();
        self.scratch.series.checksums.clear();
        if !self.may_begin_series() || !self.join(shape) {
            return self.execute(shape);
        }
        let (window, mut taken) = (&self.behind[..self.behind.len().min(SERIES_BYTES_MAX)], 0);
        while let Some(bytes) = self.join_next(&window[taken..]) {
            taken += bytes;
            crate::mark!("redis: a SET joined a series");
        }
        std::mem::swap(&mut self.scratch.program, &mut self.scratch.series.program);
        let commands = self.scratch.program.count() as u32;
        self.client.has_lone_set = commands == 1;
        if commands > 1 && self.client.writes.len() >= SERIES_UNDER_WAY_MAX {
            self.after_writes()?;
        }
        self.propose_program(shape, Numbered::default())?;
        self.client.writes.back_mut().expect("it was just proposed").commands = commands;
        (self.behind, self.commands) = (&self.behind[taken..], commands);
        Ok(())
    }

    /// Without room, one new key would have the SETs refused that enlarge nothing (C-41).
    fn may_begin_series(&self) -> bool {
        !self.behind.is_empty()
            && !self.client.has_lone_set
            && self.client.choices.muted == 0
            && self.turn.table.published().room() == Room::Enough
    }

    /// Joins the command that `bytes` begin with, and tells its length. None: it is left for its own turn, also with its errors.
    fn join_next(&mut self, bytes: &[u8]) -> Option<usize> {
        // An inline command would need memory for its words.
        bytes.first().filter(|marker| **marker == b'*')?;
        let mut no_words = Vec::new();
        let Ok(Parsed::Command(mut arguments, len)) = Parser::default().parse(bytes, self.bounds(), &mut no_words)
        else {
            return None;
        };
        let command = table::find(arguments.next()?, &arguments).ok()?;
        let ("set" | "setex" | "psetex", Run::Write(compile)) = (command.name, &command.run) else { return None };
        let shape = self.compile(command.name, *compile, arguments).ok()?;
        self.join(&shape).then_some(len)
    }

    /// Adds the program in the scratch to the series, if it fits.
    fn join(&mut self, shape: &Shape) -> bool {
        let bytes_max = SERIES_BYTES_MAX.min(self.program_bytes_max());
        let (own, Series { program, checksums }) = (&self.scratch.program, &mut self.scratch.series);
        let has_room = program.count() < SERIES_COMMANDS_MAX && program.bytes() + own.bytes() <= bytes_max;
        if !has_room || !matches!(shape, Shape::Ok) || own.count() != 1 {
            return false;
        }
        let Some(set @ Instruction { key, op: Op::Set(..), when: When::Always, .. }) = own.instructions().next() else {
            return false;
        };
        // A denied key would take the others with it.
        let users = &self.turn.table.known_users().users;
        let is_permitted = users.may(self.turn.connection.owed.caller.user(users), Rights::WRITE, key);
        let checksum = crc32c::crc32c(key);
        if !is_permitted || checksums.contains(&checksum) {
            return false;
        }
        // One result stands for all, and needs no list.
        program.push(Instruction { reports: checksums.is_empty(), ..set });
        checksums.push(checksum);
        true
    }
}
