//! The futures that the thread runs itself, so that renewals and cleanup never depend on the program's executor.

use std::sync::{Arc, Weak};
use std::task::{Context, Wake, Waker};

use slab::Slab;

use super::BoxFuture;
use super::inbox::{Inbox, Message};

/// A task's place in the table. A late wake-up may reach the next task in that place, which does no harm.
#[derive(Clone, Copy)]
pub(super) struct TaskId(usize);

#[derive(Default)]
pub(super) struct Tasks(Slab<(BoxFuture<'static, ()>, Waker)>);

struct TaskWaker {
    id: TaskId,
    inbox: Weak<Inbox>,
}

impl Tasks {
    pub(super) fn spawn(&mut self, task: BoxFuture<'static, ()>, inbox: &Arc<Inbox>) {
        let entry = self.0.vacant_entry();
        let id = TaskId(entry.key());
        entry.insert((task, Waker::from(Arc::new(TaskWaker { id, inbox: Arc::downgrade(inbox) }))));
        self.poll(id);
    }

    pub(super) fn poll(&mut self, TaskId(id): TaskId) {
        let Some((task, waker)) = self.0.get_mut(id) else { return };
        if task.as_mut().poll(&mut Context::from_waker(waker)).is_ready() {
            drop(self.0.remove(id));
        }
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if let Some(inbox) = self.inbox.upgrade() {
            inbox.send(Message::Wake(self.id));
        }
    }
}
