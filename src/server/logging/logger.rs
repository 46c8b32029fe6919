//! The `log::Log` implementation: one `env_logger` per thread, each piped into the queue.

use std::cell::{OnceCell, RefCell};
use std::io::{self, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use log::{LevelFilter, Log, Metadata, Record};

use super::lock;
use super::names::NameBuffer;
use super::queue::Queues;
use super::record::{self, Line};
use super::sinks::Sinks;
use super::{COUNTERS, Filter, FilterError};

/// The path that lines take to the sinks.
pub(super) enum Route {
    /// Through the queues to the writer threads.
    Queues(Queues),
    /// Directly to the sinks, in the calling thread.
    Direct(Mutex<Sinks>),
}

pub(super) struct Front {
    route: Route,
    /// The most verbose level that any sink accepts.
    level_max: LevelFilter,
    filters: Mutex<Filters>,
    /// Held during a read-modify-write of the filter, so that no concurrent change is lost. Threads that only log never
    /// take this lock.
    changing: Mutex<()>,
    /// Incremented on each filter change, so that threads can detect that their logger is stale.
    generation: AtomicU64,
}

struct Filters {
    at_start: Filter,
    current: Filter,
}

thread_local! {
    /// This thread's logger, with the filter generation that it was built for.
    static LOGGER: RefCell<(u64, Option<env_logger::Logger>)> = const { RefCell::new((0, None)) };
    /// This thread's name, looked up once.
    static THREAD: OnceCell<String> = const { OnceCell::new() };
}

impl Front {
    pub(super) fn new(route: Route, filter: Filter, level_max: LevelFilter) -> Front {
        let filters = Mutex::new(Filters { at_start: filter.clone(), current: filter });
        Front { route, level_max, filters, changing: Mutex::new(()), generation: AtomicU64::new(1) }
    }

    pub(super) fn route(&self) -> &Route {
        &self.route
    }

    pub(super) fn filter(&self) -> Filter {
        lock(&self.filters).current.clone()
    }

    /// Sets the maximum level of the `log` crate, so that its macros skip disabled levels.
    pub(super) fn apply_level(&self) {
        let level = self.filter().build().build().filter();
        log::set_max_level(level.min(self.level_max));
    }

    pub(super) fn change(
        &self,
        change: impl FnOnce(&Filter) -> Result<Filter, FilterError>,
    ) -> Result<Filter, FilterError> {
        let _changing = lock(&self.changing);
        let changed = change(&self.filter())?;
        self.install(changed.clone());
        Ok(changed)
    }

    pub(super) fn reset(&self) -> Filter {
        let _changing = lock(&self.changing);
        let filter = lock(&self.filters).at_start.clone();
        self.install(filter.clone());
        filter
    }

    pub(super) fn set(&self, filter: Filter) {
        let _changing = lock(&self.changing);
        lock(&self.filters).at_start = filter.clone();
        self.install(filter);
    }

    fn install(&self, filter: Filter) {
        lock(&self.filters).current = filter;
        self.generation.fetch_add(1, Ordering::Release);
        self.apply_level();
    }
}

impl Front {
    /// Calls `use_logger` with this thread's logger. Returns `None` if the thread is exiting and its thread-locals are destroyed.
    fn with_logger<R>(&'static self, use_logger: impl FnOnce(&env_logger::Logger) -> R) -> Option<R> {
        LOGGER
            .try_with(|own| {
                self.renew(own);
                let own = own.borrow();
                own.1.as_ref().map(use_logger)
            })
            .ok()
            .flatten()
    }

    /// Logs the record. If all queues are full, the record is dropped before formatting, which keeps excessive logging
    /// cheap.
    fn log_with(&self, logger: &env_logger::Logger, record: &Record<'_>) {
        match &self.route {
            Route::Queues(queues) if queues.are_full() && logger.matches(record) => queues.drop_one(),
            Route::Queues(_) | Route::Direct(_) => logger.log(record),
        }
    }

    /// Rebuilds this thread's logger if the filter has changed. The rebuild is put off until the next line if another thread holds the filter
    /// lock, or if this call is nested in the formatting of another message. Logging therefore never blocks.
    fn renew(&'static self, own: &RefCell<(u64, Option<env_logger::Logger>)>) {
        let generation = self.generation.load(Ordering::Acquire);
        if own.borrow().0 == generation {
            return;
        }
        let Ok(mut own) = own.try_borrow_mut() else { return };
        let filter = match self.filters.try_lock() {
            Ok(filters) => filters.current.clone(),
            Err(_) if own.1.is_some() => return,
            Err(_) => self.filter(),
        };
        *own = (generation, Some(self.logger(&filter)));
    }

    fn logger(&'static self, filter: &Filter) -> env_logger::Logger {
        let pipe: Box<dyn Write + Send> = match &self.route {
            Route::Queues(queues) => Box::new(Handover(queues)),
            Route::Direct(sinks) => Box::new(Direct(sinks)),
        };
        let mut builder = filter.build();
        builder.format(|out, record| with_thread_name(|thread| record::encode(out, record, super::now(), thread)));
        builder.target(env_logger::Target::Pipe(pipe)).build()
    }
}

impl Log for Front {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let mut name = NameBuffer::new();
        let metadata = Metadata::builder().level(metadata.level()).target(name.name_of(metadata.target())).build();
        super::FRONT.get().and_then(|front| front.with_logger(|logger| logger.enabled(&metadata))).unwrap_or(false)
    }

    fn log(&self, record: &Record<'_>) {
        let (mut target, mut module) = (NameBuffer::new(), NameBuffer::new());
        let record = Record::builder()
            .args(*record.args())
            .level(record.level())
            .target(target.name_of(record.target()))
            .module_path(record.module_path().map(|path| module.name_of(path)))
            .file(record.file())
            .line(record.line())
            .build();
        let logged = super::FRONT.get().and_then(|front| front.with_logger(|logger| front.log_with(logger, &record)));
        if logged.is_none() {
            match &self.route {
                Route::Queues(queues) => queues.drop_one(),
                Route::Direct(_) => _ = COUNTERS.dropped.fetch_add(1, Ordering::Relaxed),
            }
        }
    }

    fn flush(&self) {
        super::flush(std::time::Duration::from_secs(1));
    }
}

/// The `env_logger` target that pushes to the queues. Each write is exactly one line.
struct Handover(&'static Queues);

impl Write for Handover {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The `env_logger` target that writes directly to the sinks.
struct Direct(&'static Mutex<Sinks>);

impl Write for Direct {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if let Some(decoded) = Line::decode(line) {
            let mut sinks = lock(self.0);
            sinks.line(&decoded);
            sinks.tick(decoded.at);
            sinks.write();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Calls `use_name` with the thread name shown in this thread's lines.
fn with_thread_name<R>(use_name: impl FnOnce(&str) -> R) -> R {
    let mut use_name = Some(use_name);
    let mut with = |name: &str| use_name.take().map(|use_name| use_name(name));
    let named =
        THREAD.try_with(|own| with(own.get_or_init(|| std::thread::current().name().unwrap_or("?").to_owned())));
    named.ok().flatten().or_else(|| with("?")).expect("one of the two has used it")
}
