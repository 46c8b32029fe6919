//! Planted bugs: each breaks one rule on purpose, so that tests can show that they would notice. At most one is armed at a time. They exist
//! only in builds with debug assertions; in a release build [`sabotage!`] *is* its honest expression.
//!
//! ```text
//! let held = sabotage!(LeaderCountsUnsynced, self.log.durable(), self.log.last().index);
//!                      which bug             honest              broken
//! sabotage!(ReadWithoutRound: { .. });      nothing, or the broken statements
//! ```

/// The honest expression, or the broken one if that bug is armed.
#[cfg(not(debug_assertions))]
#[macro_export]
macro_rules! sabotage {
    ($bug:ident: $broken:block) => {};
    ($bug:ident, $honest:expr, $broken:expr) => {
        // A call, so that lints see the honest expression as something that could be another one.
        std::convert::identity($honest)
    };
}

/// The honest expression, or the broken one if that bug is armed.
#[cfg(debug_assertions)]
#[macro_export]
macro_rules! sabotage {
    ($bug:ident: $broken:block) => {
        if $crate::sabotage::is_armed($crate::sabotage::Bug::$bug) $broken
    };
    ($bug:ident, $honest:expr, $broken:expr) => {
        if $crate::sabotage::is_armed($crate::sabotage::Bug::$bug) {
            $broken
        } else {
            $honest
        }
    };
}

#[cfg(debug_assertions)]
pub use switch::*;

#[cfg(debug_assertions)]
mod switch {
    use std::cell::Cell;
    use std::sync::atomic::{AtomicUsize, Ordering};

    macro_rules! bugs {
        ($($name:ident, $text:literal, $breaks:literal;)*) => {
            /// Every bug that can be armed.
            #[derive(Clone, Copy, Debug, PartialEq, Eq)]
            pub enum Bug {
                $(#[doc = $breaks] $name,)*
            }

            impl Bug {
                /// All of them.
                pub const ALL: &'static [Bug] = &[$(Bug::$name,)*];

                /// Its name on a command line.
                pub fn name(self) -> &'static str {
                    match self { $(Bug::$name => $text,)* }
                }

                /// What it breaks, and which rule that is.
                pub fn breaks(self) -> &'static str {
                    match self { $(Bug::$name => $breaks,)* }
                }
            }
        };
    }

    bugs! {
        // elections
        VoteNotPersisted, "vote-not-persisted", "a vote is given and not stored (C-7)";
        TermNotPersisted, "term-not-persisted", "a term is taken and not stored (C-7)";
        VoteLeavesEarly, "vote-leaves-early", "votes and requests for votes leave before they are durable (C-7, C-10)";
        OneCopyMeta, "one-copy-meta", "only one of the two meta files is written (C-7)";
        VoteForShorterLog, "vote-for-shorter-log", "a vote is given without comparing logs (paper 5.4.1)";
        PreVoteCountsAsVote, "pre-vote-counts-as-vote", "an answer to a PreVote counts in the election (T-15)";
        NoStepDown, "no-step-down", "a leader that hears no quorum goes on leading (CheckQuorum)";
        HungDiskLeads, "hung-disk-leads", "a leader whose disk hangs goes on leading (C-13)";
        LeadsWhenTold, "leads-when-told", "who is told to campaign leads without asking for votes (C-39)";
        // members
        ConfigurationOutlivesEntry, "configuration-outlives-entry", "members of an entry that was cut off still count (C-28)";
        TwoChangesAtOnce, "two-changes-at-once", "members change before the last change is committed (C-29)";
        ChangeBeforeOwnCommit, "change-before-own-commit", "a leader changes members before it has committed in its term (C-29)";
        StrangersCount, "strangers-count", "answers of a member's other disk count (C-30)";
        StrayTakesPlace, "stray-takes-place", "a disk that is no member's takes the place of a member's connection (C-31)";
        AdmittedEarly, "admitted-early", "a new member gets the cluster's Format before its admission is committed (C-32)";
        LostDiskStays, "lost-disk-stays", "a lost disk is never replaced (C-33)";
        UncoveredLossDropped, "uncovered-loss-dropped", "a damaged file of the log is dropped though no snapshot covers it (C-34)";
        DamagedFormsCluster, "damaged-forms-cluster", "a node that has lost its data takes part in forming a cluster (C-34)";
        RemovedEarly, "removed-early", "a member is told that it was removed before that is committed (C-35)";
        RemovedIsHeard, "removed-is-heard", "a removed member is not told, and runs on (C-35)";
        OldVersionIgnored, "old-version-ignored", "members change though one of them does not know changes (C-36)";
        AddressUnchecked, "address-unchecked", "the cluster takes a member's new address before anybody has reached it there (C-37)";
        OldDiskAccepted, "old-disk-accepted", "a disk that was copied, or restored from a backup, is taken for the member's (C-38)";
        FollowerEndsCopy, "follower-ends-copy", "a follower ends a process whose list of starts lacks one that it knows (C-38)";
        RestoreRepeats, "restore-repeats", "each restore of one backup forms the same cluster (C-42)";
        OverdueKeyRead, "overdue-key-read", "a read returns a key that is past its deadline (C-50)";
        UnacceptedStartRecorded, "unaccepted-start-recorded", "a start is recorded before a leader has accepted it (C-38)";
        FirstCallerIsOriginal, "first-caller-is-original", "a process at another address is admitted without a probe of the recorded one (C-77)";
        RollbackIgnored, "rollback-ignored", "a log that shrinks within one start goes unnoticed (C-78)";
        ReplacedWithoutDelay, "replaced-without-delay", "a new data directory replaces a long-lost one as soon as it appears (C-33)";
        ReadyBeforeVote, "ready-before-vote", "a node is ready before its vote is committed (C-32)";
        FoundersIgnoreRival, "founders-ignore-rival", "empty founders form a cluster beside the one that they belonged to (C-40)";
        SecondClusterServes, "second-cluster-serves", "a lost member that has formed a cluster of its own goes on serving (C-40)";
        // replication
        AnswerBeforeSync, "answer-early", "everything that waits for a sync leaves before it (C-10)";
        AckBeforeSync, "ack-before-sync", "a follower acknowledges what is not durable (C-11)";
        LeaderCountsUnsynced, "leader-counts-unsynced", "a leader counts itself before its sync (C-10)";
        OldTermByCounting, "old-term-by-counting", "an entry of an older term is committed by counting (paper 5.4.2)";
        CommitUnclamped, "commit-unclamped", "a follower commits beyond what it has verified (C-11)";
        MatchAboveMatched, "match-above-matched", "a follower acknowledges its whole durable log (C-11)";
        MatchedSurvivesTerm, "matched-survives-term", "what was verified against one leader counts for the next (C-11)";
        StaleAppendTruncates, "stale-append-truncates", "an old AppendEntries truncates what came after it (T-35)";
        CompletionByIndex, "completion-by-index", "a completed append counts for whatever replaced its entries (C-10)";
        HeartbeatMatches, "heartbeat-matches", "a heartbeat counts the follower's whole log as verified (C-12)";
        // reads
        ReadWithoutRound, "read-without-round", "a leader reads without asking whether it leads (C-18)";
        ReadByOldRound, "read-by-old-round", "a read is confirmed by a round that began before it (C-18)";
        ReadBeforeOwnCommit, "read-before-own-commit", "a leader reads before it has committed in its term (C-18)";
        ReadBeforeApplied, "read-before-applied", "a read does not wait until its index is applied (C-18)";
        ViewBeforePermission, "view-before-permission", "a scan looks, and opens its view, before it has a permission (C-18)";
        // the read lease
        VoteDespitePromise, "vote-despite-promise", "a node votes while its promise runs (C-14)";
        CampaignDespitePromise, "campaign-despite-promise", "a node campaigns while its promise runs (C-14)";
        PromiseBeforeDurable, "promise-before-durable", "a span is promised before it is durable (C-14)";
        PromiseEndsAtStart, "promise-ends-at-start", "a start does not wait the stored span out (C-14)";
        PromiseAllowsDowngrade, "promise-allows-downgrade", "an older version may start on a disk that has promised (C-14)";
        OldVersionPromises, "old-version-promises", "an older version's echo counts as a promise (C-14)";
        LeaseByUnechoedRound, "lease-by-unechoed-round", "a late promise counts from the newest round (C-14)";
        LeaseByLearners, "lease-by-learners", "promises of members without a vote count (C-14)";
        LeaseWithoutMargin, "lease-without-margin", "a leader relies on the whole span (C-14)";
        LeaseSurvivesTransfer, "lease-survives-transfer", "the lease runs on after TIMEOUT_NOW (C-39)";
        LeaseBeforeOwnCommit, "lease-before-own-commit", "a leader has a lease before it has committed in its term (C-18)";
        LeaseBeforeApplied, "lease-before-applied", "the lease permits reads while committed entries are not applied (C-18)";
        LeaseByEarlyClock, "lease-by-early-clock", "the lease is checked with a time from before the request (C-18)";
        // clients
        DefiniteOnStepDown, "definite-on-step-down", "a write that may yet commit is answered \"not executed\" (C-23)";
        DefiniteAtDeadline, "definite-at-deadline", "a proposed write is answered \"not executed\" at its deadline (C-23)";
        ReplyByIndexOnly, "reply-by-index-only", "a write is answered with whatever was committed at its index (C-23)";
        UnknownIsNotExecuted, "unknown-is-not-executed", "503 is answered in place of 504: a write of unknown end is called not executed (C-23)";
        CreditAtDeadline, "credit-at-deadline", "a 504 at the deadline returns the credit (C-26)";
        CreditLost, "credit-lost", "the credit of a read does not come back if its client has left (C-26)";
        LogTimeFromWallClock, "log-time-from-wall-clock", "log time is the leader's wall clock (C-25)";
        LogTimeCatchesUp, "log-time-catches-up", "log time runs a tenth faster than real time (C-25)";
        LogTimeStartsAnew, "log-time-starts-anew", "a new leader's log time starts from its wall clock (C-25)";
        // In tools/client, which has a switch of its own: whoever arms this arms that one too.
        KeepAliveWaits, "keep-alive-waits", "the client waits for a frozen leader until its lease has expired (C-44)";
        UncertainIsDefinite, "uncertain-is-definite", "the client says \"not applied\" though an attempt had an unknown end (C-24)";
        // sessions
        NoDedupe, "no-dedupe", "a copy of a request is executed again (C-24)";
        WindowOffByOne, "window-off-by-one", "a session takes one sequence more than it keeps results (C-24)";
        ExpiryByWallClock, "expiry-by-wall-clock", "sessions expire by each node's wall clock (C-24)";
        NeverNotKept, "never-not-kept", "who was told \"never\" is executed all the same (C-24)";
        // the state machine
        BatchHalfApplied, "batch-half-applied", "what comes before a batch's refused operation is applied";
        WriteCountedTwice, "write-counted-twice", "one node takes one write in 128 for two (C-43)";
        HalfVisibleEntry, "half-visible-entry", "of a batch only the first operation is seen at its revision (C-19)";
        ViewShowsNewest, "view-shows-newest", "pages of a view show the newest state (C-21)";
        ViewHoldsNothing, "view-holds-nothing", "versions that a view needs are unlinked (C-20, C-21)";
        // keys that end, transactions, watches
        EndedKeyFound, "ended-key-found", "a command finds a key whose time has passed (C-50)";
        LogTimeWithoutMajority, "log-time-without-majority", "log time goes on while no majority makes progress (C-51)";
        IdleTimeNotLogged, "idle-time-not-logged", "an idle leader logs the time only once a minute (C-51)";
        FloorStays, "floor-stays", "a single write whose result has left is executed again (C-53)";
        VoteReachesOtherDisk, "vote-reaches-other-disk", "a vote is sent to another disk of the candidate (C-31)";
        UnreadWatchIsTold, "unread-watch-is-told", "changes pile up for a client that does not read (C-47)";
        OwnedKeyStays, "owned-key-stays", "one key of a session that has ended stays (C-52)";
        OverdueSessionKept, "overdue-session-kept", "a session that was not used in time is kept alive (C-44)";
        CopyBringsNewest, "copy-brings-newest", "a copy of a transaction is answered with the results of the newest one (C-48)";
        LevelNotRaised, "level-not-raised", "a command that older members do not know is written before they are ruled out (C-49)";
        WatchSkips, "watch-skips", "a watch that goes on elsewhere begins with the newest change (C-45)";
        ResetLeftOut, "reset-left-out", "changes that are not known any more are left out without a word (C-46)";
        // users
        WriteNotAuthorised, "write-not-authorised", "an entry is applied whatever its user may do (C-59)";
        ReadAuthorisedEarly, "read-authorised-early", "a read is authorised by the users known when it arrived (C-59)";
        WatchOutlivesPermission, "watch-outlives-permission", "a watch goes on after its permission is revoked (C-59)";
        ForeignSessionUsed, "foreign-session-used", "a user writes in another user's session (C-59)";
        StartForgetsUsers, "start-forgets-users", "a node that has restarted goes by the users of its snapshot (C-59)";
        LastAdministratorGoes, "last-administrator-goes", "a change of users leaves no administrator (C-60)";
        RangeCheckedAtItsStart, "range-checked-at-its-start", "a range needs a permission only for its first key (C-61)";
        AnyPasswordRecognised, "any-password-recognised", "after one login of a user any password will do (C-62)";
        AuditNeedsItsClient, "audit-needs-its-client", "an administrator who hangs up before the answer leaves no line (C-64)";
        // snapshots
        SnapshotShowsNewest, "snapshot-shows-newest", "a snapshot's keys are those of the moment, not of its position (C-22)";
        SnapshotWithoutSessions, "snapshot-without-sessions", "a snapshot has no sessions (C-22)";
        SessionsCapturedLate, "sessions-captured-late", "a snapshot's sessions are captured after its view (C-22)";
        SnapshotNotSynced, "snapshot-not-synced", "the log is cut off behind a snapshot that is not synced (C-5)";
        SnapshotNameNotSynced, "snapshot-name-not-synced", "a snapshot's name is not made durable (C-5)";
        ReceivedNotSynced, "received-not-synced", "a snapshot that was received is installed without a sync (C-5)";
        CompactedToNewest, "compacted-to-newest", "the log is cut off behind the newest snapshot, not the one before (C-5)";
        ConflictSurvivesInstall, "conflict-survives-install", "a log that differs from an installed snapshot is kept (C-5)";
        ConflictSurvivesStart, "conflict-survives-start", "a log that differs from the snapshot is kept at a start (C-5)";
        ReplaySkipsCovered, "replay-skips-covered", "a replay skips what the snapshot covers, and what it replaces stays (C-5)";
        // TLS
        FirstByteMeansTls, "first-byte-means-tls", "a HELLO whose length ends in 0x16 is taken for TLS (C-54)";
        DecryptedIsForgotten, "decrypted-is-forgotten", "a short read counts as the last although decrypted bytes are left (C-55)";
        HandshakeUnbounded, "handshake-unbounded", "a stranger may send a handshake of any length (C-56)";
        AnyCertificateIsNode, "any-certificate-is-node", "every certificate of the authority opens the port for peers (C-57)";
        FormerAuthorityDropped, "former-authority-dropped", "a renewed node refuses those that are not renewed yet (C-58)";
        ProbesNeedCertificate, "probes-need-certificate", "probes are refused like other pages (C-63)";
        // the Redis ports
        ReadOvertakesWrite, "read-overtakes-write", "a Redis read does not wait for its connection's writes (C-65)";
        PermitOutlivesPacket, "permit-outlives-packet", "a read permission covers commands that arrive after it (C-65)";
        ProgramTestHolds, "program-test-holds", "a program's tests are not evaluated when it is applied (C-66)";
        UnknownIsLoading, "unknown-is-loading", "an unknown outcome gets the error after which clients repeat (C-67)";
        LeaderNotAwaited, "leader-not-awaited", "a relayed write is refused at once without a leader (C-68)";
        PipelineIsLoading, "pipeline-is-loading", "a part of a pipeline gets the error after which clients repeat all of it (C-68)";
        ForwardedTwice, "forwarded-twice", "a forwarded write without a verdict is sent again (C-69)";
        SelectIgnored, "select-ignored", "all databases are database 0 (C-70)";
        AnyScriptRuns, "any-script-runs", "an unknown script is run as a known one (C-71)";
        WallTimeKept, "wall-time-kept", "a wall-clock deadline is not made relative (C-72)";
        CursorLeavesRange, "cursor-leaves-range", "a cursor leads a scan out of its range (C-73)";
        LengthNotChecked, "length-not-checked", "an oversized value is awaited before it is refused (C-74)";
        // formation
        FormedByMajority, "formed-by-majority", "a cluster is formed before all its members have met (C-17)";
        FormatLeavesEarly, "format-leaves-early", "a Format is given before it is durable (C-17)";
        SecondFormatTaken, "second-format-taken", "a node that has a Format takes another (C-17)";
        IncarnationIgnored, "incarnation-ignored", "another life of a member's disk is taken for the member (C-17)";
        // the log on the disk
        DroppedSync, "drop-sync", "the log reports success without a sync (C-6)";
        RetriedSync, "retried-sync", "a failed sync is tried again and believed (C-6)";
        NoDirectorySync, "no-directory-sync", "a new segment's name is not made durable (C-2)";
        EntriesBeforeMeta, "entries-before-meta", "entries are written before the term that they belong to (C-7)";
        TornBodyAccepted, "torn-body-accepted", "a record's body is not verified (C-2)";
        DamageIsCut, "damage-is-cut", "a bad record below synced_to is cut like a torn tail (C-3)";
        OverwrittenIsRead, "overwritten-is-read", "a run of entries is read on past where a later one replaced it (C-9)";
        HoleSkipped, "hole-skipped", "a replay goes on behind a bad record, with what reached the disk (C-3, C-4)";
        RecoveredNotSynced, "recovered-not-synced", "what a start finds in the page cache is taken for durable (C-6)";
    }

    thread_local! {
        static HERE: Cell<Option<Bug>> = const { Cell::new(None) };
    }
    /// 1 + the bug's position; 0 = none. Set once, before there are threads.
    static EVERYWHERE: AtomicUsize = AtomicUsize::new(0);

    impl Bug {
        /// The bug with this name.
        pub fn named(name: &str) -> Option<Bug> {
            Bug::ALL.iter().copied().find(|bug| bug.name() == name)
        }
    }

    /// Arms a bug in this thread, or none.
    pub fn arm(bug: Option<Bug>) {
        HERE.set(bug);
    }

    /// Runs a test with a bug armed in this thread. Panics if the test passes.
    #[track_caller]
    pub fn must_fail(test: fn(), bug: Bug) {
        arm(Some(bug));
        let result = std::panic::catch_unwind(test);
        arm(None);
        assert!(result.is_err(), "the test does not notice {}", bug.name());
    }

    /// Arms a bug in the whole process.
    pub fn arm_everywhere(bug: Bug) {
        EVERYWHERE.store(bug as usize + 1, Ordering::Relaxed);
    }

    /// Whether this bug is armed here.
    #[inline]
    pub fn is_armed(bug: Bug) -> bool {
        HERE.get() == Some(bug) || EVERYWHERE.load(Ordering::Relaxed) == bug as usize + 1
    }
}
