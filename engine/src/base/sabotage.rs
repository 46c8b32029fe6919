//! Planted bugs. Each breaks one rule on purpose, to show that the tests would notice. At most one is armed at a time. They exist only in
//! builds with debug assertions. In a release build, [`sabotage!`] expands to the correct expression alone.
//!
//! ```text
//! let held = sabotage!(LeaderCountsUnsynced, self.log.durable(), self.log.last().index);
//!                      which bug             correct             broken
//! sabotage!(ReadWithoutRound: { .. });      nothing, or the broken statements
//! ```

/// Evaluates the correct expression, or the broken one if the given bug is armed.
#[cfg(not(debug_assertions))]
#[macro_export]
macro_rules! sabotage {
    ($bug:ident: $broken:block) => {};
    ($bug:ident, $correct:expr, $broken:expr) => {
        // The call stops lints from treating the correct expression as the only possible value.
        std::convert::identity($correct)
    };
}

/// Evaluates the correct expression, or the broken one if the given bug is armed.
#[cfg(debug_assertions)]
#[macro_export]
macro_rules! sabotage {
    ($bug:ident: $broken:block) => {
        if $crate::sabotage::is_armed($crate::sabotage::Bug::$bug) $broken
    };
    ($bug:ident, $correct:expr, $broken:expr) => {
        if $crate::sabotage::is_armed($crate::sabotage::Bug::$bug) {
            $broken
        } else {
            $correct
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
                /// All planted bugs.
                pub const ALL: &'static [Bug] = &[$(Bug::$name,)*];

                /// Returns the bug's name on the command line.
                pub fn name(self) -> &'static str {
                    match self { $(Bug::$name => $text,)* }
                }

                /// Describes the bug and names the rule that it breaks.
                pub fn breaks(self) -> &'static str {
                    match self { $(Bug::$name => $breaks,)* }
                }
            }
        };
    }

    bugs! {
        // elections
        VoteNotPersisted, "vote-not-persisted", "a vote is granted without being persisted (C-7)";
        TermNotPersisted, "term-not-persisted", "a term is adopted without being persisted (C-7)";
        VoteLeavesEarly, "vote-leaves-early", "votes and vote requests are sent before they are durable (C-7, C-10)";
        OneCopyMeta, "one-copy-meta", "only one of the two meta files is written (C-7)";
        VoteForShorterLog, "vote-for-shorter-log", "a vote is granted without comparing logs (paper 5.4.1)";
        PreVoteCountsAsVote, "pre-vote-counts-as-vote", "an answer to a PreVote counts in the election (T-15)";
        NoStepDown, "no-step-down", "a leader without contact to a quorum does not step down (CheckQuorum)";
        HungDiskLeads, "hung-disk-leads", "a leader whose disk hangs does not step down (C-13)";
        LeadsWhenTold, "leads-when-told", "a node that is asked to campaign becomes leader without requesting votes (C-39)";
        // members
        ConfigurationOutlivesEntry, "configuration-outlives-entry", "the membership of a truncated entry stays in effect (C-28)";
        TwoChangesAtOnce, "two-changes-at-once", "a membership change starts before the previous one is committed (C-29)";
        ChangeBeforeOwnCommit, "change-before-own-commit", "a leader changes members before it has committed in its term (C-29)";
        StrangersCount, "strangers-count", "replies from a member with a different disk id are counted (C-30)";
        StrayTakesPlace, "stray-takes-place", "a connection from a non-member disk replaces a member's connection (C-31)";
        AdmittedEarly, "admitted-early", "a new member gets the cluster identity before its admission is committed (C-32)";
        LostDiskStays, "lost-disk-stays", "a lost disk is never replaced (C-33)";
        UncoveredLossDropped, "uncovered-loss-dropped", "a damaged log segment is dropped although no snapshot covers it (C-34)";
        DamagedFormsCluster, "damaged-forms-cluster", "a node that has lost its data takes part in forming a cluster (C-34)";
        RemovedEarly, "removed-early", "a member is notified of its removal before the removal is committed (C-35)";
        RemovedIsHeard, "removed-is-heard", "a removed member is not notified and keeps running (C-35)";
        OldVersionIgnored, "old-version-ignored", "membership changes although a member does not support changes (C-36)";
        AddressUnchecked, "address-unchecked", "a member's new address is accepted before any node has reached it there (C-37)";
        OldDiskAccepted, "old-disk-accepted", "a copied or restored disk is accepted as the member's disk (C-38)";
        FollowerEndsCopy, "follower-ends-copy", "a follower stops a process whose start history lacks a start known to the follower (C-38)";
        RestoreRepeats, "restore-repeats", "each restore of one backup forms the same cluster (C-42)";
        OverdueKeyRead, "overdue-key-read", "a read returns a key that is past its deadline (C-50)";
        UnacceptedStartRecorded, "unaccepted-start-recorded", "a start is recorded before a leader has accepted it (C-38)";
        FirstCallerIsOriginal, "first-caller-is-original", "a process at another address is admitted without a probe of the recorded one (C-77)";
        RollbackIgnored, "rollback-ignored", "a log that shrinks within one start goes unnoticed (C-78)";
        ReplacedWithoutDelay, "replaced-without-delay", "a new data directory replaces a long-lost one as soon as it appears (C-33)";
        ReadyBeforeVote, "ready-before-vote", "a node is ready before its vote is committed (C-32)";
        FoundersIgnoreRival, "founders-ignore-rival", "empty founders form a second cluster next to their former cluster (C-40)";
        SecondClusterServes, "second-cluster-serves", "a lost member that has formed its own cluster keeps serving (C-40)";
        // replication
        AnswerBeforeSync, "answer-early", "messages that must wait for a sync are sent before it (C-10)";
        AckBeforeSync, "ack-before-sync", "a follower acknowledges entries that are not durable (C-11)";
        LeaderCountsUnsynced, "leader-counts-unsynced", "a leader counts itself before its sync (C-10)";
        OldTermByCounting, "old-term-by-counting", "an entry of an older term is committed by counting (paper 5.4.2)";
        CommitUnclamped, "commit-unclamped", "a follower commits beyond the entries that it has verified (C-11)";
        MatchAboveMatched, "match-above-matched", "a follower acknowledges its whole durable log (C-11)";
        MatchedSurvivesTerm, "matched-survives-term", "entries verified against one leader count as verified for the next (C-11)";
        StaleAppendTruncates, "stale-append-truncates", "a stale AppendEntries truncates newer entries (T-35)";
        CompletionByIndex, "completion-by-index", "a completed append also counts for the entries that replaced it (C-10)";
        HeartbeatMatches, "heartbeat-matches", "a heartbeat counts the follower's whole log as verified (C-12)";
        // reads
        ReadWithoutRound, "read-without-round", "a leader serves a read without confirming its leadership (C-18)";
        ReadByOldRound, "read-by-old-round", "a read is confirmed by a round that began before it (C-18)";
        ReadBeforeOwnCommit, "read-before-own-commit", "a leader reads before it has committed in its term (C-18)";
        ReadBeforeApplied, "read-before-applied", "a read does not wait until its index is applied (C-18)";
        ViewBeforePermission, "view-before-permission", "a scan reads and opens its view before it has a read permit (C-18)";
        // the read lease
        VoteDespitePromise, "vote-despite-promise", "a node votes before its promise has expired (C-14)";
        CampaignDespitePromise, "campaign-despite-promise", "a node campaigns before its promise has expired (C-14)";
        PromiseBeforeDurable, "promise-before-durable", "a span is promised before it is durable (C-14)";
        PromiseEndsAtStart, "promise-ends-at-start", "a restarted node does not wait for its stored promise to expire (C-14)";
        PromiseAllowsDowngrade, "promise-allows-downgrade", "an older version may start on a disk that stores a promise (C-14)";
        OldVersionPromises, "old-version-promises", "an older version's echo counts as a promise (C-14)";
        LeaseByUnechoedRound, "lease-by-unechoed-round", "a late promise counts from the newest round (C-14)";
        LeaseByLearners, "lease-by-learners", "promises from non-voting members are counted (C-14)";
        LeaseWithoutMargin, "lease-without-margin", "a leader relies on the whole promised span, without a margin (C-14)";
        LeaseSurvivesTransfer, "lease-survives-transfer", "the read lease stays valid after TIMEOUT_NOW (C-39)";
        LeaseBeforeOwnCommit, "lease-before-own-commit", "a leader has a read lease before it has committed in its term (C-18)";
        LeaseBeforeApplied, "lease-before-applied", "the read lease permits reads before committed entries are applied (C-18)";
        LeaseByEarlyClock, "lease-by-early-clock", "the read lease is checked with a time from before the request (C-18)";
        // clients
        DefiniteOnStepDown, "definite-on-step-down", "a write that may yet commit is answered \"not executed\" (C-23)";
        DefiniteAtDeadline, "definite-at-deadline", "a proposed write is answered \"not executed\" at its deadline (C-23)";
        ReplyByIndexOnly, "reply-by-index-only", "a write gets the result of any entry committed at its index (C-23)";
        UnknownIsNotExecuted, "unknown-is-not-executed", "a write with an unknown outcome gets 503 (not executed) instead of 504 (C-23)";
        CreditAtDeadline, "credit-at-deadline", "a 504 at the deadline returns the credit (C-26)";
        CreditLost, "credit-lost", "the credit of a read is not returned if its client has disconnected (C-26)";
        LogTimeFromWallClock, "log-time-from-wall-clock", "log time is the leader's wall clock (C-25)";
        LogTimeCatchesUp, "log-time-catches-up", "log time runs a tenth faster than real time (C-25)";
        LogTimeStartsAnew, "log-time-starts-anew", "a new leader's log time starts from its wall clock (C-25)";
        // These bugs are in tools/client, which has its own switch. Arm both switches.
        KeepAliveWaits, "keep-alive-waits", "the client waits for a frozen leader until its lease has expired (C-44)";
        UncertainIsDefinite, "uncertain-is-definite", "the client reports \"not applied\" after an attempt with an unknown outcome (C-24)";
        // sessions
        NoDedupe, "no-dedupe", "a duplicate request is executed again (C-24)";
        WindowOffByOne, "window-off-by-one", "a session accepts one more sequence number than it stores results for (C-24)";
        ExpiryByWallClock, "expiry-by-wall-clock", "sessions expire by each node's wall clock (C-24)";
        NeverNotKept, "never-not-kept", "a request that was answered \"never\" is executed anyway (C-24)";
        // the state machine
        BatchHalfApplied, "batch-half-applied", "the operations before a batch's refused operation are applied";
        WriteCountedTwice, "write-counted-twice", "one node counts one write in 128 twice (C-43)";
        HalfVisibleEntry, "half-visible-entry", "only the first operation of a batch is visible at its revision (C-19)";
        ViewShowsNewest, "view-shows-newest", "pages of a view show the newest state (C-21)";
        ViewHoldsNothing, "view-holds-nothing", "versions that a view needs are unlinked (C-20, C-21)";
        // key expiry, transactions, watches
        EndedKeyFound, "ended-key-found", "a command finds an expired key (C-50)";
        LogTimeWithoutMajority, "log-time-without-majority", "log time advances while no majority makes progress (C-51)";
        IdleTimeNotLogged, "idle-time-not-logged", "an idle leader logs the time only once a minute (C-51)";
        FloorStays, "floor-stays", "a single write whose result was evicted is executed again (C-53)";
        VoteReachesOtherDisk, "vote-reaches-other-disk", "a vote reaches a candidate whose data directory was replaced after it asked (C-31)";
        UnreadWatchIsTold, "unread-watch-is-told", "changes pile up for a client that does not read (C-47)";
        OwnedKeyStays, "owned-key-stays", "one key of an expired lease is not removed (C-52)";
        OverdueSessionKept, "overdue-session-kept", "a session that was not renewed in time is kept alive (C-44)";
        CopyBringsNewest, "copy-brings-newest", "a duplicate transaction gets the results of the newest transaction (C-48)";
        LevelNotRaised, "level-not-raised", "a command unknown to older members is written before they are excluded (C-49)";
        WatchSkips, "watch-skips", "a watch that resumes on another node starts at the newest change (C-45)";
        ResetLeftOut, "reset-left-out", "changes that are no longer in the history are skipped silently (C-46)";
        // users
        WriteNotAuthorised, "write-not-authorised", "an entry is applied regardless of its user's permissions (C-59)";
        ReadAuthorisedEarly, "read-authorised-early", "a read is authorised by the users known when it arrived (C-59)";
        WatchOutlivesPermission, "watch-outlives-permission", "a watch continues after its permission is revoked (C-59)";
        ForeignSessionUsed, "foreign-session-used", "a user writes in another user's session (C-59)";
        StartForgetsUsers, "start-forgets-users", "a restarted node authorises with the users of its snapshot (C-59)";
        LastAdministratorGoes, "last-administrator-goes", "a change of users leaves no administrator (C-60)";
        RangeCheckedAtItsStart, "range-checked-at-its-start", "a range needs a permission only for its first key (C-61)";
        AnyPasswordRecognised, "any-password-recognised", "after a user's first login, any password is accepted (C-62)";
        AuditNeedsItsClient, "audit-needs-its-client", "no audit line is written if an administrator disconnects before the reply (C-64)";
        // snapshots
        SnapshotShowsNewest, "snapshot-shows-newest", "a snapshot contains the current keys instead of those at its position (C-22)";
        SnapshotWithoutSessions, "snapshot-without-sessions", "a snapshot has no sessions (C-22)";
        SessionsCapturedLate, "sessions-captured-late", "a snapshot's sessions are captured after its view (C-22)";
        SnapshotNotSynced, "snapshot-not-synced", "the log is compacted up to a snapshot that is not synced (C-5)";
        SnapshotNameNotSynced, "snapshot-name-not-synced", "a snapshot's name is not made durable (C-5)";
        ReceivedNotSynced, "received-not-synced", "a snapshot that was received is installed without a sync (C-5)";
        CompactedToNewest, "compacted-to-newest", "the log is compacted up to the newest snapshot, not the previous one (C-5)";
        ConflictSurvivesInstall, "conflict-survives-install", "a log that differs from an installed snapshot is kept (C-5)";
        ConflictSurvivesStart, "conflict-survives-start", "a log that conflicts with the snapshot is kept at startup (C-5)";
        ReplaySkipsCovered, "replay-skips-covered", "replay skips records that the snapshot covers, and keeps the entries they replace (C-5)";
        // TLS
        FirstByteMeansTls, "first-byte-means-tls", "a HELLO whose length ends in 0x16 is mistaken for TLS (C-54)";
        DecryptedIsForgotten, "decrypted-is-forgotten", "a short read counts as the last although decrypted bytes are left (C-55)";
        HandshakeUnbounded, "handshake-unbounded", "an unauthenticated client may send a handshake of any length (C-56)";
        AnyCertificateIsNode, "any-certificate-is-node", "the peer port accepts any certificate issued by the CA (C-57)";
        FormerAuthorityDropped, "former-authority-dropped", "a node with a renewed CA refuses nodes that still have the old CA (C-58)";
        ProbesNeedCertificate, "probes-need-certificate", "probes are refused like other pages (C-63)";
        // pipelines, programs and forwarded writes
        ReadOvertakesWrite, "read-overtakes-write", "a pipelined read does not wait for its connection's writes (C-65)";
        PermitOutlivesPacket, "permit-outlives-packet", "a read permit covers commands that arrive after it (C-65)";
        ProgramTestHolds, "program-test-holds", "a program's tests are not evaluated when it is applied (C-66)";
        UnknownIsLoading, "unknown-is-loading", "an unknown outcome gets the error that makes clients retry (C-67)";
        LeaderNotAwaited, "leader-not-awaited", "a relayed write is refused at once without a leader (C-68)";
        PipelineIsLoading, "pipeline-is-loading", "part of a pipeline gets the error that makes clients retry all of it (C-68)";
        ForwardedTwice, "forwarded-twice", "a forwarded write without a result is sent again (C-69)";
        SelectIgnored, "select-ignored", "all databases are database 0 (C-70)";
        AnyScriptRuns, "any-script-runs", "an unknown script is run as a known one (C-71)";
        WallTimeKept, "wall-time-kept", "a wall-clock deadline is not made relative (C-72)";
        CursorLeavesRange, "cursor-leaves-range", "a cursor leads a scan out of its range (C-73)";
        LengthNotChecked, "length-not-checked", "an oversized value is awaited before it is refused (C-74)";
        // formation
        FormedByMajority, "formed-by-majority", "a cluster is formed before all its members have met (C-17)";
        FormatLeavesEarly, "format-leaves-early", "the cluster identity is sent before it is durable (C-17)";
        SecondFormatTaken, "second-format-taken", "a node that has a cluster identity accepts another one (C-17)";
        IncarnationIgnored, "incarnation-ignored", "a node with a different disk id is accepted as the member (C-17)";
        // the log on the disk
        DroppedSync, "drop-sync", "the log reports success without a sync (C-6)";
        RetriedSync, "retried-sync", "a failed sync is retried and its success is trusted (C-6)";
        NoDirectorySync, "no-directory-sync", "a new segment's name is not made durable (C-2)";
        EntriesBeforeMeta, "entries-before-meta", "entries are written before the term that they belong to (C-7)";
        TornBodyAccepted, "torn-body-accepted", "a record's body is not verified (C-2)";
        DamageIsCut, "damage-is-cut", "a bad record below synced_to is truncated like a torn tail (C-3)";
        OverwrittenIsRead, "overwritten-is-read", "reading a run of entries continues past where a later run replaced it (C-9)";
        HoleSkipped, "hole-skipped", "replay continues after a bad record with the records that reached the disk (C-3, C-4)";
        RecoveredNotSynced, "recovered-not-synced", "data found in the page cache at startup is treated as durable (C-6)";
    }

    thread_local! {
        static HERE: Cell<Option<Bug>> = const { Cell::new(None) };
    }
    /// The process-wide bug's position plus 1, or 0 for none. Set once, before any thread is spawned.
    static EVERYWHERE: AtomicUsize = AtomicUsize::new(0);

    impl Bug {
        /// Looks up a bug by name.
        pub fn named(name: &str) -> Option<Bug> {
            Bug::ALL.iter().copied().find(|bug| bug.name() == name)
        }
    }

    /// Arms a bug in this thread. `None` disarms it.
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

    /// Returns whether the bug is armed in this thread or in the whole process.
    #[inline]
    pub fn is_armed(bug: Bug) -> bool {
        HERE.get() == Some(bug) || EVERYWHERE.load(Ordering::Relaxed) == bug as usize + 1
    }
}
