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
    use std::panic::{catch_unwind, AssertUnwindSafe};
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
        VoteLeavesEarly, "vote-leaves-early", "votes and vote requests are sent before the term and vote are durable (C-7, C-10)";
        OneCopyMeta, "one-copy-meta", "only one of the two meta files is written (C-7)";
        VoteForShorterLog, "vote-for-shorter-log", "a vote is granted without comparing logs (paper 5.4.1)";
        PreVoteCountsAsVote, "pre-vote-counts-as-vote", "a reply to a PreVote is counted as a real vote (T-15)";
        NoStepDown, "no-step-down", "a leader that cannot reach a quorum does not step down (CheckQuorum)";
        HungDiskLeads, "hung-disk-leads", "a leader whose disk hangs does not step down (C-13)";
        LeadsWhenTold, "leads-when-told", "a node that is asked to campaign becomes leader without requesting votes (C-39)";
        // members
        ConfigurationOutlivesEntry, "configuration-outlives-entry", "a membership change stays in effect after its entry is truncated (C-28)";
        TwoChangesAtOnce, "two-changes-at-once", "a membership change starts before the previous one is committed (C-29)";
        ChangeBeforeOwnCommit, "change-before-own-commit", "a leader starts a membership change before it has committed an entry of its term (C-29)";
        StrangersCount, "strangers-count", "replies count even if the sender's data directory is not the one listed in the membership (C-30)";
        StrayTakesPlace, "stray-takes-place", "a process with a member's node id but another data directory displaces that member's connection (C-31)";
        AdmittedEarly, "admitted-early", "a new member gets the cluster identity before its admission is committed (C-32)";
        LostDiskStays, "lost-disk-stays", "a member that has lost its data directory is never readmitted with a new one (C-33)";
        UncoveredLossDropped, "uncovered-loss-dropped", "a damaged log segment is dropped although no snapshot contains its entries (C-34)";
        DamagedFormsCluster, "damaged-forms-cluster", "a node that has lost its data takes part in forming a cluster (C-34)";
        RemovedEarly, "removed-early", "a member is notified of its removal before the removal is committed (C-35)";
        RemovedIsHeard, "removed-is-heard", "a removed member is not notified and keeps running (C-35)";
        OldVersionIgnored, "old-version-ignored", "the membership is changed although one member's version does not support membership changes (C-36)";
        AddressUnchecked, "address-unchecked", "a member's new address is accepted before any node has reached it there (C-37)";
        OldDiskAccepted, "old-disk-accepted", "a node that runs on a copied or restored data directory is accepted as the member (C-38)";
        FollowerEndsCopy, "follower-ends-copy", "a follower shuts down a peer that seems to run on an old copy of its data, which only a leader may do (C-38)";
        RestoreRepeats, "restore-repeats", "restoring the same backup twice creates two clusters with the same id (C-42)";
        OverdueKeyRead, "overdue-key-read", "a read returns a key whose expiry time has passed (C-50)";
        UnacceptedStartRecorded, "unaccepted-start-recorded", "a follower records a peer's restart before a leader has accepted the restarted process (C-38)";
        FirstCallerIsOriginal, "first-caller-is-original", "a member is accepted at a new address although it may still run at its old one (C-77)";
        RollbackIgnored, "rollback-ignored", "nobody notices when a node's log is rolled back without a restart of its process (C-78)";
        ReplacedWithoutDelay, "replaced-without-delay", "a long-absent member that returns with an empty data directory is replaced without the delay (C-33)";
        ReadyBeforeVote, "ready-before-vote", "a new member reports ready before its promotion to voter is committed (C-32)";
        FoundersIgnoreRival, "founders-ignore-rival", "initial members that restart with empty data directories form a second cluster (C-40)";
        SecondClusterServes, "second-cluster-serves", "a member that lost its data and formed its own cluster keeps serving when the old one connects (C-40)";
        // replication
        AnswerBeforeSync, "answer-early", "messages that must wait for a sync are sent before it (C-10)";
        AckBeforeSync, "ack-before-sync", "a follower acknowledges entries that are not durable (C-11)";
        LeaderCountsUnsynced, "leader-counts-unsynced", "a leader counts its own copy of an entry towards the majority before that copy is synced (C-10)";
        OldTermByCounting, "old-term-by-counting", "a leader commits an entry of an older term just because a majority stores it (paper 5.4.2)";
        CommitUnclamped, "commit-unclamped", "a follower commits entries that it has not checked against the leader's log (C-11)";
        MatchAboveMatched, "match-above-matched", "a follower acknowledges its whole durable log, including entries that may differ from the leader's (C-11)";
        MatchedSurvivesTerm, "matched-survives-term", "a follower assumes that entries which matched the old leader's log also match the new leader's (C-11)";
        StaleAppendTruncates, "stale-append-truncates", "a stale AppendEntries truncates newer entries (T-35)";
        CompletionByIndex, "completion-by-index", "a completed disk write also marks as durable the entries that have since replaced its entries (C-10)";
        HeartbeatMatches, "heartbeat-matches", "a follower that receives a heartbeat assumes that its whole log matches the leader's (C-12)";
        // reads
        ReadWithoutRound, "read-without-round", "a leader serves a read without confirming its leadership (C-18)";
        ReadByOldRound, "read-by-old-round", "a leader confirms its leadership for a read with heartbeats that were sent before the read arrived (C-18)";
        ReadBeforeOwnCommit, "read-before-own-commit", "a leader serves reads before it has committed an entry of its term (C-18)";
        ReadBeforeApplied, "read-before-applied", "a read is served before the entries up to its read index are applied (C-18)";
        ViewBeforePermission, "view-before-permission", "a scan starts reading before the node has confirmed that its state is up to date (C-18)";
        // the read lease
        VoteDespitePromise, "vote-despite-promise", "a node votes while its promise not to vote is still in force (C-14)";
        CampaignDespitePromise, "campaign-despite-promise", "a node starts an election while its promise not to vote is still in force (C-14)";
        PromiseBeforeDurable, "promise-before-durable", "a follower promises not to vote before it has stored the promise's duration on disk (C-14)";
        PromiseEndsAtStart, "promise-ends-at-start", "a restarted node votes without waiting for its earlier promise not to vote to expire (C-14)";
        PromiseAllowsDowngrade, "promise-allows-downgrade", "a node that promised not to vote can be downgraded to a version that ignores promises (C-14)";
        OldVersionPromises, "old-version-promises", "a heartbeat reply from a version without read leases is treated as a promise not to vote (C-14)";
        LeaseByUnechoedRound, "lease-by-unechoed-round", "a leader times its read lease from its newest heartbeat, not from the acknowledged one (C-14)";
        LeaseByLearners, "lease-by-learners", "replies from learners count towards the majority for a read lease (C-14)";
        LeaseWithoutMargin, "lease-without-margin", "a leader uses its read lease for the full duration, with no margin for clock drift (C-14)";
        LeaseSurvivesTransfer, "lease-survives-transfer", "a leader keeps its read lease after it has sent TIMEOUT_NOW to transfer leadership (C-39)";
        LeaseBeforeOwnCommit, "lease-before-own-commit", "a leader uses a read lease before it has committed an entry of its term (C-18)";
        LeaseBeforeApplied, "lease-before-applied", "the read lease permits reads before committed entries are applied (C-18)";
        LeaseByEarlyClock, "lease-by-early-clock", "the read lease's expiry is checked against a clock reading taken before the read arrived (C-18)";
        // clients
        DefiniteOnStepDown, "definite-on-step-down", "a leader that steps down answers \"not executed\" to writes that may still be committed (C-23)";
        DefiniteAtDeadline, "definite-at-deadline", "a write that times out is answered \"not executed\" although it is already in the log (C-23)";
        ReplyByIndexOnly, "reply-by-index-only", "a write whose entry was replaced gets the result of the entry that replaced it (C-23)";
        UnknownIsNotExecuted, "unknown-is-not-executed", "a write with an unknown outcome gets 503 (not executed) instead of 504 (C-23)";
        CreditAtDeadline, "credit-at-deadline", "a write that times out but is still uncommitted no longer counts as a request in flight (C-26)";
        CreditLost, "credit-lost", "a read whose client has disconnected counts forever towards the limit on requests in flight (C-26)";
        LogTimeFromWallClock, "log-time-from-wall-clock", "entries are timestamped with the leader's wall clock instead of a monotonic clock (C-25)";
        LogTimeCatchesUp, "log-time-catches-up", "the clock that timestamps entries runs 10 % faster than real time (C-25)";
        LogTimeStartsAnew, "log-time-starts-anew", "a new leader's timestamps start from its wall clock instead of from the last entry's timestamp (C-25)";
        // These bugs are in tools/client, which has its own switch. Arm both switches.
        KeepAliveWaits, "keep-alive-waits", "a client that renews a lease waits for a frozen leader until the lease expires (C-44)";
        UncertainIsDefinite, "uncertain-is-definite", "the client reports \"not applied\" after an attempt with an unknown outcome (C-24)";
        // sessions
        NoDedupe, "no-dedupe", "a duplicate request is executed again (C-24)";
        WindowOffByOne, "window-off-by-one", "a session accepts one more sequence number than it stores results for (C-24)";
        ExpiryByWallClock, "expiry-by-wall-clock", "sessions expire by each node's wall clock (C-24)";
        NeverNotKept, "never-not-kept", "a delayed write is executed after its client was told that it would never be executed (C-24)";
        // the state machine
        BatchHalfApplied, "batch-half-applied", "when one operation of a batch is refused, the operations before it still take effect";
        WriteCountedTwice, "write-counted-twice", "one node applies every 128th write twice, so its state differs from the other nodes' (C-43)";
        HalfVisibleEntry, "half-visible-entry", "a read at a batch's revision sees only the batch's first operation (C-19)";
        ViewShowsNewest, "view-shows-newest", "each page of a scan shows the newest state instead of the state when the scan began (C-21)";
        ViewHoldsNothing, "view-holds-nothing", "old versions of keys are removed while a scan or snapshot still needs them (C-20, C-21)";
        // key expiry, transactions, watches
        EndedKeyFound, "ended-key-found", "a command treats an expired key as if it still existed (C-50)";
        LogTimeWithoutMajority, "log-time-without-majority", "the clock that expires keys and leases keeps running while no majority makes progress (C-51)";
        IdleTimeNotLogged, "idle-time-not-logged", "an idle leader records the time in the log only once a minute, even if a key expires soon (C-51)";
        FloorStays, "floor-stays", "a retried one-off write is executed again after its stored result was evicted (C-53)";
        VoteReachesOtherDisk, "vote-reaches-other-disk", "a vote is delivered to a process with the candidate's node id but another data directory (C-31)";
        UnreadWatchIsTold, "unread-watch-is-told", "watch events pile up in memory for a client that does not read them (C-47)";
        OwnedKeyStays, "owned-key-stays", "when a lease expires, one of its keys is not removed (C-52)";
        OverdueSessionKept, "overdue-session-kept", "a session that was not renewed in time is kept alive (C-44)";
        CopyBringsNewest, "copy-brings-newest", "a retried transaction gets the results of the session's newest transaction instead of its own (C-48)";
        LevelNotRaised, "level-not-raised", "a new kind of command is logged without first ensuring that all members support it (C-49)";
        WatchSkips, "watch-skips", "a watch that resumes on another node skips the changes made while it was disconnected (C-45)";
        ResetLeftOut, "reset-left-out", "a watch silently skips changes that the node no longer stores (C-46)";
        // users
        WriteNotAuthorised, "write-not-authorised", "an entry is applied regardless of its user's permissions (C-59)";
        ReadAuthorisedEarly, "read-authorised-early", "a read is checked against older permissions than those at the revision that it reads (C-59)";
        WatchOutlivesPermission, "watch-outlives-permission", "a watch continues after its permission is revoked (C-59)";
        ForeignSessionUsed, "foreign-session-used", "a user can write in another user's session (C-59)";
        StartForgetsUsers, "start-forgets-users", "a restarted node uses the permissions in its snapshot and ignores later changes in its log (C-59)";
        LastAdministratorGoes, "last-administrator-goes", "a change to the users is accepted although it leaves no administrator (C-60)";
        RangeCheckedAtItsStart, "range-checked-at-its-start", "permissions are checked only for the first key of a range (C-61, C-110)";
        RoleKeepsPermission, "role-keeps-permission", "the users of a role keep a permission that the role has lost (C-110)";
        AnyPasswordRecognised, "any-password-recognised", "after a user's first login, any password is accepted (C-62)";
        AuditNeedsItsClient, "audit-needs-its-client", "no audit line is written if an administrator disconnects before the reply (C-64)";
        // slow requests and floods
        SlowOnlyWhenAnswered, "slow-only-when-answered", "a request that gets no answer is not reported as slow (C-140)";
        DenialsUnlimited, "denials-unlimited", "every denied request gets a line in the audit log (C-141)";
        RatePerConnection, "rate-per-connection", "each connection of a limited user or address gets the whole rate (C-142)";
        LimitedKeepsBuffer, "limited-keeps-buffer", "a connection that waits for its rate limit keeps its buffer of the pool (C-143)";
        // snapshots
        SnapshotShowsNewest, "snapshot-shows-newest", "a snapshot includes changes to keys that were made after its last index (C-22)";
        SnapshotWithoutSessions, "snapshot-without-sessions", "client sessions are left out of snapshots (C-22)";
        SessionsCapturedLate, "sessions-captured-late", "a snapshot captures the client sessions at a later index than the keys (C-22)";
        SnapshotNotSynced, "snapshot-not-synced", "the log is compacted up to a snapshot that is not synced (C-5)";
        SnapshotNameNotSynced, "snapshot-name-not-synced", "the directory is not synced after a snapshot file is renamed (C-5)";
        ReceivedNotSynced, "received-not-synced", "a snapshot that was received is installed without a sync (C-5)";
        CompactedToNewest, "compacted-to-newest", "the log is compacted up to the newest snapshot, so the previous snapshot is useless as a fallback (C-5)";
        ConflictSurvivesInstall, "conflict-survives-install", "a follower keeps a log that conflicts with the snapshot that it has installed (C-5)";
        ConflictSurvivesStart, "conflict-survives-start", "a log that conflicts with the snapshot is kept at startup (C-5)";
        ReplaySkipsCovered, "replay-skips-covered", "replay skips entries that the snapshot covers, so entries that a later leader had replaced reappear (C-5)";
        // TLS
        FirstByteMeansTls, "first-byte-means-tls", "a plaintext HELLO is mistaken for TLS if its first byte happens to be 0x16 (C-54)";
        DecryptedIsForgotten, "decrypted-is-forgotten", "a connection waits for its socket although decrypted bytes are still unread (C-55)";
        HandshakeUnbounded, "handshake-unbounded", "an unauthenticated client may send a handshake of any length (C-56)";
        AnyCertificateIsNode, "any-certificate-is-node", "the peer port accepts any certificate issued by the CA (C-57)";
        FormerAuthorityDropped, "former-authority-dropped", "a node with a renewed CA refuses nodes that still have the old CA (C-58)";
        ProbesNeedCertificate, "probes-need-certificate", "health probes need TLS and a client certificate, like the other admin pages (C-63)";
        // pipelines, programs and forwarded writes
        ReadOvertakesWrite, "read-overtakes-write", "a pipelined read does not wait for earlier writes on its connection (C-65)";
        PermitOutlivesPacket, "permit-outlives-packet", "a leadership check made for earlier reads is reused for reads that arrive later (C-65)";
        ProgramTestHolds, "program-test-holds", "the conditions of a program are always treated as true (C-66)";
        UnknownIsLoading, "unknown-is-loading", "a forwarded write with an unknown outcome gets LOADING, which makes clients retry it (C-67)";
        LeaderNotAwaited, "leader-not-awaited", "while there is no leader, a forwarded write is refused at once instead of waiting for one (C-68)";
        PipelineIsLoading, "pipeline-is-loading", "a pipelined command gets LOADING, which makes clients resend the whole pipeline (C-68)";
        ForwardedTwice, "forwarded-twice", "a follower forwards a write again although the first attempt may have been executed (C-69)";
        SelectIgnored, "select-ignored", "SELECT is ignored, so every command uses database 0 (C-70)";
        AnyScriptRuns, "any-script-runs", "an unrecognised script is executed as if it were one of the supported scripts (C-71)";
        WallTimeKept, "wall-time-kept", "an expiry given as a Unix time is used without converting it to the log's clock (C-72)";
        CursorLeavesRange, "cursor-leaves-range", "a SCAN with a cursor from another scan returns keys outside its own range (C-73)";
        LengthNotChecked, "length-not-checked", "an oversized value is refused only after it has arrived, not when its length is announced (C-74)";
        PiecesShowPresent, "pieces-show-present", "the later pieces of a large listing show the current state instead of the reply's revision (C-91)";
        WatchHeaderRunsAhead, "watch-header-runs-ahead", "the header of a watch reply names a revision whose events were not sent (C-91)";
        TaggedWriteResentEarly, "tagged-write-resent-early", "a tagged write is sent again before its term has ended (C-89)";
        // history, ranges and named leases
        SnapshotWithoutBase, "snapshot-without-base", "a snapshot lacks the values that the oldest changes of the history replace (C-80)";
        ChangeAtBoundLost, "change-at-bound-lost", "a watch misses the changes at the compaction revision (C-80)";
        CompactionGoesBack, "compaction-goes-back", "a compaction below the compaction revision is accepted (C-80)";
        CompactedRevisionRead, "compacted-revision-read", "a read below the compaction revision is answered (C-80)";
        RestoreKeepsBounds, "restore-keeps-bounds", "a restored cluster claims the history of its backup (C-80)";
        OldKeysBeforeHistory, "old-keys-before-history", "keys that were removed before history was turned on can be read (C-80)";
        StoreRevisionIsApplied, "store-revision-is-applied", "entries that change no key move the store revision (C-81)";
        HistoryNotTrimmed, "history-not-trimmed", "history grows beyond its size limit (C-82)";
        TimesByOldOffset, "times-by-old-offset", "revisions are dated by an offset of the wall clock that an outage has made wrong (C-150)";
        TimeGoesBack, "time-goes-back", "the times of revisions follow a wall clock that is set back (C-150)";
        AuthorOfRunKept, "author-of-run-kept", "a revision gets the author of the previous one in the same second (C-150)";
        SnapshotWithoutStamps, "snapshot-without-stamps", "a snapshot lacks the times and authors of its history (C-151)";
        StampsNotTrimmed, "stamps-not-trimmed", "times and authors stay in memory after their revisions are compacted (C-151)";
        AuthorsShownToAll, "authors-shown-to-all", "a user who is no administrator sees the authors of revisions (C-152)";
        SetBackIgnored, "set-back-ignored", "a time that the leader's clock has shown twice is resolved without a warning (C-153)";
        RewindKeepsOrphans, "rewind-keeps-orphans", "a restore to an earlier revision keeps keys whose lease has ended (C-156)";
        SnapshotSkipsCompacted, "snapshot-skips-compacted", "a snapshot loses the changes that are compacted while it is written (C-83)";
        JumpsTooFar, "jumps-too-far", "the search through a key's versions jumps past the wanted revision (C-84)";
        CountOfOtherRevision, "count-of-other-revision", "a remembered count of keys is used for another revision (C-84)";
        RangeRemovedInPart, "range-removed-in-part", "the removal of a range ends after its first slice (C-85)";
        RangeIgnoresSteps, "range-ignores-steps", "a range in a transaction shows keys that earlier steps have changed (C-86)";
        NamedLeaseResetsKey, "named-lease-resets-key", "a write with the name of a lease resets the key's create revision (C-87)";
        CompactedChangesSkipped, "compacted-changes-skipped", "a watch whose changes are compacted continues without a reset (C-88)";
        LeapInsideRevision, "leap-inside-revision", "a resuming watch leaps over the rest of a revision (C-88)";
        OmittedValuesSent, "omitted-values-sent", "a watch gets the empty values of changes that were recorded without them (C-88)";
        HistoryUnusedByWatches, "history-unused-by-watches", "a watch gets a reset although the history has its changes (C-88)";
        // memory
        UnusedSpaceNotCounted, "unused-space-not-counted", "the ledger counts blocks instead of pages (C-94)";
        WritesNeverWait, "writes-never-wait", "the leader accepts writes while memory is short (C-95)";
        RemovalsWait, "removals-wait", "removals wait for memory like other writes (C-95)";
        RemovalPassesItsConnection, "removal-passes-its-connection", "a removal passes an earlier write of its connection (C-95)";
        EntryWaitsForTrim, "entry-waits-for-trim", "an entry waits for memory that only a later entry can free (C-95)";
        RemovalNotCounted, "removal-not-counted", "the removal of a range is logged although it does not fit into memory (C-95)";
        RefusedRemovalTrims, "refused-removal-trims", "the history makes way for a removal that is then refused (C-95)";
        NeverDefragmented, "never-defragmented", "unused space in spans is never reclaimed (C-96)";
        ViewsCauseRefusals, "views-cause-refusals", "unused space that a view keeps from being reclaimed causes refusals (C-96)";
        NoFloorForHistory, "no-floor-for-history", "a full store has no memory for history (C-97)";
        ReadersHoldEverything, "readers-hold-everything", "a slow reader holds compacted changes although their memory is needed (C-97)";
        CompactedChangesCountedTwice, "compacted-changes-counted-twice", "readers get none of the memory that a compaction has just taken from the history (C-97)";
        YoungHistoryTrimmed, "young-history-trimmed", "young changes are discarded although memory is free (C-98)";
        CompactAfterTrimFails, "compact-after-trim-fails", "etcd's Compact fails because the store has compacted itself further (C-98)";
        MembersMemoryIgnored, "members-memory-ignored", "the leader ignores members that have less memory (C-98)";
        BusyMemberIgnored, "busy-member-ignored", "the leader ignores a member whose buffers are large for a moment (C-98)";
        ShedDigestCompared, "shed-digest-compared", "a node that has shed history compares its digest with others (C-99)";
        OldVersionsAreKeys, "old-versions-are-keys", "the versions that a snapshot holds count towards the state's limit (C-21)";
        SnapshotFreesNothing, "snapshot-frees-nothing", "nothing waits for a snapshot that holds too much memory (C-21)";
        FullStoreGrows, "full-store-grows", "removals earn credit however far the store is above its limit (C-41)";
        SilenceIsNoSpace, "silence-is-no-space", "a leader whose majority is silent refuses writes for lack of space (C-41)";
        EpochIsRevision, "epoch-is-revision", "a busy reader keeps memory from being freed while no entry is applied (C-95)";
        NoReserveForExpiry, "no-reserve-for-expiry", "no memory is set aside for the removal of keys that expire (C-95)";
        MovedNodeUsed, "moved-node-used", "a change expires through a node that has been moved (C-96)";
        ReadersHoldNothing, "readers-hold-nothing", "a compaction ends the watches and replies that are behind (C-97)";
        ShedChangesResults, "shed-changes-results", "a node that has shed history refuses reads that other nodes accept (C-99)";
        // formation
        FormedByMajority, "formed-by-majority", "a cluster is formed before all its initial members are connected (C-17)";
        FormatLeavesEarly, "format-leaves-early", "the cluster identity is sent before it is durable (C-17)";
        SecondFormatTaken, "second-format-taken", "a node that has a cluster identity accepts another one (C-17)";
        IncarnationIgnored, "incarnation-ignored", "a node whose data directory was replaced is accepted as the original member (C-17)";
        // members and formation under etcd's flags
        IdReused, "id-reused", "a new member gets the lowest free id, so a retried removal hits the successor (C-130)";
        RankTakenForId, "rank-taken-for-id", "a node's rank in its flags is taken for its id, so it replaces another member (C-130)";
        LearnerGetsVote, "learner-gets-vote", "a learner gets a vote when its data directory is replaced (C-131)";
        FlagsOutrankDirectory, "flags-outrank-directory", "a node that was joining forms a cluster when its flags say so (C-134)";
        MemberListNotKept, "member-list-not-kept", "a damaged node whose flags name only itself does not know that it has peers (C-134)";
        SoleFounderFormsAtOnce, "sole-founder-forms-at-once", "a sole founder does not listen for the members of its old cluster (C-135)";
        FindingForgotten, "finding-forgotten", "a node that has found its older cluster serves again after a restart (C-135)";
        StaleDirectoryStays, "stale-directory-stays", "a data directory that was rolled back is never fetched anew (C-136)";
        ForcedAgain, "forced-again", "--force-new-cluster acts at every start (C-137)";
        ForcedClusterYields, "forced-cluster-yields", "a forced cluster stops serving when an old member dials it (C-137)";
        // the log on the disk
        DroppedSync, "drop-sync", "the log reports success without a sync (C-6)";
        RetriedSync, "retried-sync", "a failed sync is retried and its success is trusted (C-6)";
        NoDirectorySync, "no-directory-sync", "the directory is not synced after a new log segment is created (C-2)";
        EntriesBeforeMeta, "entries-before-meta", "entries are written to the log before their term is stored on disk (C-7)";
        SaltReused, "salt-reused", "all segments get the same salt, so the old records in a recycled file look valid (C-2)";
        SpareNameNotSynced, "spare-name-not-synced", "the directory is not synced after an obsolete segment is renamed or deleted (C-5)";
        TornBodyAccepted, "torn-body-accepted", "the checksum of a log record's body is not verified (C-2)";
        DamageIsCut, "damage-is-cut", "a corrupt record in the synced part of the log is truncated as if it were an unfinished write (C-3)";
        OverwrittenIsRead, "overwritten-is-read", "a read of old entries from disk returns entries that were later overwritten (C-9)";
        HoleSkipped, "hole-skipped", "replay skips a bad record and continues with the records after it (C-3, C-4)";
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

    /// Runs a test with a bug armed in this thread. Panics unless the test fails with a message that cites `rule`, such as "C-59": any
    /// other panic may come from the test's setup or from the planted code, and would not show that the rule is checked.
    #[track_caller]
    pub fn must_fail(test: impl FnOnce(), bug: Bug, rule: &str) {
        assert!(bug.breaks().contains(rule), "{} does not break {rule}", bug.name());
        arm(Some(bug));
        let result = catch_unwind(AssertUnwindSafe(test));
        arm(None);
        let Err(panic) = result else { panic!("the test does not notice {}", bug.name()) };
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
        assert!(message.contains(rule), "with {}, the test fails without citing {rule}: {message}", bug.name());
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

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::{must_fail, Bug};

    #[test]
    #[should_panic(expected = "the test fails without citing C-53: the setup is broken")]
    fn a_panic_for_another_reason_does_not_count() {
        must_fail(|| panic!("the setup is broken"), Bug::FloorStays, "C-53");
    }

    #[test]
    #[should_panic(expected = "the test does not notice floor-stays")]
    fn a_test_that_passes_does_not_count() {
        must_fail(|| {}, Bug::FloorStays, "C-53");
    }
}
