//! Remembers which limits have lately turned clients away, so that the node's status can name their settings.

use std::sync::atomic::{AtomicU64, Ordering};

use base::time::{Span, Time};
use health::{Finding, Kind};

/// How long a refusal is reported. The text of the finding names this time.
const REPORTED: Span = Span::secs(60);

#[derive(Clone, Copy, Debug)]
pub(in crate::runtime) enum Limit {
    Memory,
    OpenFiles,
    PerAddress,
}

/// The time until which each limit is reported.
#[derive(Debug, Default)]
pub(in crate::runtime) struct ReachedLimits([AtomicU64; Limit::ALL.len()]);

impl Limit {
    const ALL: [Limit; 3] = [Limit::Memory, Limit::OpenFiles, Limit::PerAddress];

    fn cause(self) -> &'static str {
        match self {
            Limit::Memory => "for lack of memory; add memory, or raise client-bytes",
            Limit::OpenFiles => "at the limit of open files; raise `ulimit -n` (LimitNOFILE= in a systemd unit)",
            Limit::PerAddress => "at clients-per-address; raise it, or check the host that the server log names",
        }
    }
}

impl ReachedLimits {
    pub(in crate::runtime) fn note(&self, now: Time, limit: Limit) {
        self.0[limit as usize].store((now + REPORTED).0, Ordering::Relaxed);
    }

    pub(in crate::runtime) fn findings(&self, now: Time) -> impl Iterator<Item = Finding> + '_ {
        let is_recent = move |limit: &Limit| now.0 < self.0[*limit as usize].load(Ordering::Relaxed);
        let text = |limit: Limit| format!("clients were turned away in the last minute {}", limit.cause());
        Limit::ALL.into_iter().filter(is_recent).map(move |limit| Finding::new(Kind::ClientsRefused, text(limit)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_reported_with_its_setting_for_a_minute() {
        let reached = ReachedLimits::default();
        reached.note(Time(0), Limit::PerAddress);
        let findings: Vec<_> = reached.findings(Time(0) + Span::secs(59)).collect();
        assert!(matches!(&findings[..], [one] if one.text.contains("clients-per-address")), "{findings:?}");
        assert_eq!(reached.findings(Time(0) + Span::secs(60)).count(), 0);
    }
}
