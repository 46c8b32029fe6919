//! Planted bugs. Each breaks one rule on purpose, to show that the simulator, the model checker or a system test finds
//! that kind of fault. Some test arms each of them. A bug that would only make one direct test fail does not belong
//! here, because `.ci/mutants` checks such tests without touching the source.
//!
//! At most one bug is armed at a time. The bugs exist only in builds with debug assertions. In a release build,
//! [`sabotage!`] expands to the correct expression alone.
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
        OneCopyMeta, "one-copy-meta", "only one of the two meta files is written (C-7)";
        VoteForShorterLog, "vote-for-shorter-log", "a vote is granted without comparing logs (paper 5.4.1)";
        NoStepDown, "no-step-down", "a leader that cannot reach a quorum does not step down (CheckQuorum)";
        YieldWaitStays, "yield-wait-stays", "a leader's wait before it yields does not grow after a hand-over in vain (C-313)";
        SlownessIgnored, "slowness-ignored", "a preferred node that is slow is told to lead (C-313)";
        SilenceIsCutLink, "silence-is-cut-link", "a leader yields for a silent voter that no other node hears either (C-313)";
        ThawedMinorityLeads, "thawed-minority-leads", "a frozen leader yields to a single thawed voter (C-314)";
        PriorityIgnoresReach, "priority-ignores-reach", "a preferred node that reaches only the leader is told to lead (C-313)";
        NoBackoff, "no-backoff", "an election that has run out of time is repeated with the same timeout (C-16)";
        NoPacing, "no-pacing", "a leader fills its whole window, however narrow the link is (C-12)";
        HungDiskLeads, "hung-disk-leads", "a leader whose disk hangs does not step down (C-13)";
        LeadsWhenTold, "leads-when-told", "a node that is asked to campaign becomes leader without requesting votes (C-39)";
        // members
        ConfigurationOutlivesEntry, "configuration-outlives-entry", "a membership change stays in effect after its entry is truncated (C-28)";
        TwoChangesAtOnce, "two-changes-at-once", "a membership change starts before the previous one is committed (C-29)";
        ChangeBeforeOwnCommit, "change-before-own-commit", "a leader starts a membership change before it has committed an entry of its term (C-29)";
        StrangersCount, "strangers-count", "replies count even if the sender's data directory is not the one listed in the membership (C-30)";
        LostDiskStays, "lost-disk-stays", "a member that has lost its data directory is never readmitted with a new one (C-33)";
        RemovedIsHeard, "removed-is-heard", "a removed member is not notified and keeps running (C-35)";
        AddressUnchecked, "address-unchecked", "a member's new address is accepted before any node has reached it there (C-37)";
        OldDiskAccepted, "old-disk-accepted", "a node that runs on a copied or restored data directory is accepted as the member (C-38)";
        FollowerEndsCopy, "follower-ends-copy", "a follower shuts down a peer that seems to run on an old copy of its data, which only a leader may do (C-38)";
        UnacceptedStartRecorded, "unaccepted-start-recorded", "a follower records a peer's restart before a leader has accepted the restarted process (C-38)";
        GrowthForgotten, "growth-forgotten", "a restarted member lets a leader replace the entry that added the second voter (C-38)";
        GrowthSentEarly, "growth-sent-early", "a sole voter sends the entry that adds the second voter before that entry is durable (C-38)";
        CommitForgotten, "commit-forgotten", "a restarted member lets a leader replace entries that it knew to be committed (C-284)";
        RefusalForgotten, "refusal-forgotten", "a member that has refused one leader takes the snapshot of the next (C-284)";
        CompactedTermsUnnamed, "compacted-terms-unnamed", "a leader offers a snapshot without the entries with which its terms began (C-284)";
        ForkedSnapshotTaken, "forked-snapshot-taken", "a member takes a snapshot whose members cannot have come from its own (C-38)";
        FirstCallerIsOriginal, "first-caller-is-original", "a member is accepted at a new address although it may still run at its old one (C-77)";
        ShortCopyVotes, "short-copy-votes", "a copy that lacks the end of its log votes like any node (C-280)";
        RollbackIgnored, "rollback-ignored", "nobody notices when a node's log is rolled back without a restart of its process (C-78)";
        // two members and a witness
        ClaimWithoutRefusal, "claim-without-refusal", "a claim trusts a store that has never refused a write (C-380)";
        MarkerUnread, "marker-unread", "a claim does not read the marker (C-380)";
        MarkerReadFirst, "marker-read-first", "a claim reads the marker before the ticket (C-380)";
        AloneInAnyEpoch, "alone-in-any-epoch", "a member goes on alone with the ticket of an epoch that has ended (C-381)";
        AloneInSameTerm, "alone-in-same-term", "a member goes on alone without a new term (C-381)";
        AloneAsAfterTransfer, "alone-as-after-transfer", "a member goes on alone without extending the leases (C-381)";
        AloneDespitePromise, "alone-despite-promise", "a member goes on alone while the other may have a read lease (C-382)";
        CopyClaims, "copy-claims", "a process claims before it knows that its log is current (C-383)";
        DemotionSentEarly, "demotion-sent-early", "a demotion is sent before it is durable (C-384)";
        ArmsWhileArmed, "arms-while-armed", "an epoch begins before both members have stored the end of the last (C-385)";
        ArmedVotersChange, "armed-voters-change", "one entry disarms a pair and changes its voters (C-386)";
        AnyDemotionFollows, "any-demotion-follows", "a voter takes a snapshot in which it is demoted in an earlier epoch (C-387)";
        NoticeUnread, "notice-unread", "a sole voter with a witness does not look for the notice of the next epoch (C-388)";
        CopyLeadsAlone, "copy-leads-alone", "a sole voter with a witness leads after a start without a proof (C-388)";
        AloneAnnouncedEarly, "alone-announced-early", "a time alone is announced before its demotion is committed (C-389)";
        OutdatedCampaigns, "outdated-campaigns", "a node campaigns although it knows of a time alone that its log lacks (C-389)";
        OutdatedVotes, "outdated-votes", "a node votes for a log that lacks a time alone of which it knows (C-389)";
        ElectionBeforeRead, "election-before-read", "an election in a pair does not wait for the witness's answer (C-389)";
        ClaimIgnoresAlone, "claim-ignores-alone", "a claim accepts a ticket that has been used for a time alone (C-389)";
        DeposedReportsLoss, "deposed-reports-loss", "a deposed leader takes the other member's time alone for a loss (C-389)";
        // replication
        AnswerBeforeSync, "answer-early", "messages that must wait for a sync are sent before it (C-10)";
        AckBeforeSync, "ack-before-sync", "a follower acknowledges entries that are not durable (C-11)";
        LeaderCountsUnsynced, "leader-counts-unsynced", "a leader counts its own copy of an entry towards the majority before that copy is synced (C-10)";
        OldTermByCounting, "old-term-by-counting", "a leader commits an entry of an older term just because a majority stores it (paper 5.4.2)";
        CommitUnclamped, "commit-unclamped", "a follower commits entries that it has not checked against the leader's log (C-11)";
        MatchAboveMatched, "match-above-matched", "a follower acknowledges its whole durable log, including entries that may differ from the leader's (C-11)";
        StaleAppendTruncates, "stale-append-truncates", "a stale AppendEntries truncates newer entries (T-35)";
        // reads
        ReadWithoutRound, "read-without-round", "a leader serves a read without confirming its leadership (C-18)";
        AnyRequestIsEcho, "any-request-is-echo", "the request of a learner or a lost disk for a read index confirms itself (C-18)";
        RequestEchoesRound, "request-echoes-round", "a request for a read index also confirms the reads of others (C-18)";
        ReadBeforeApplied, "read-before-applied", "a read is served before the entries up to its read index are applied (C-18)";
        // clients
        DefiniteAtDeadline, "definite-at-deadline", "a write that times out is answered \"not executed\" although it is already in the log (C-23)";
        CreditAtDeadline, "credit-at-deadline", "a write that times out but is still uncommitted no longer counts as a request in flight (C-26)";
        OutageByOwnClock, "outage-by-own-clock", "a leader counts an outage by its own clock alone (C-366)";
        LogTimeCatchesUp, "log-time-catches-up", "the clock that timestamps entries runs 10 % faster than real time (C-25)";
        // These bugs are in tools/client, which has its own switch. Arm both switches.
        KeepAliveWaits, "keep-alive-waits", "a client that renews a lease waits for a frozen leader until the lease expires (C-44)";
        UncertainIsDefinite, "uncertain-is-definite", "the client reports \"not applied\" after an attempt with an unknown outcome (C-24)";
        // sessions
        NoDedupe, "no-dedupe", "a duplicate request is executed again (C-24)";
        ExpiryByWallClock, "expiry-by-wall-clock", "sessions expire by each node's wall clock (C-24)";
        // the state machine
        WriteCountedTwice, "write-counted-twice", "one node applies every 128th write twice, so its state differs from the other nodes' (C-43)";
        ViewShowsNewest, "view-shows-newest", "each page of a scan shows the newest state instead of the state when the scan began (C-21)";
        ViewHoldsNothing, "view-holds-nothing", "old versions of keys are removed while a scan or snapshot still needs them (C-20, C-21)";
        // leases, transactions, feature levels and watches
        RenewalOvertakesClose, "renewal-overtakes-close", "a renewal is answered before the entry that closes its lease (C-310)";
        RenewalOvertakesExpiry, "renewal-overtakes-expiry", "a renewal of an overdue lease is answered early (C-310)";
        OverdueSessionKept, "overdue-session-kept", "a session that was not renewed in time is kept alive (C-44)";
        CopyBringsNewest, "copy-brings-newest", "a retried transaction gets the results of the session's newest transaction instead of its own (C-48)";
        LevelNotRaised, "level-not-raised", "a new kind of command is logged without first ensuring that all members support it (C-49)";
        WatchSkips, "watch-skips", "a watch that resumes on another node skips the changes made while it was disconnected (C-45)";
        // memory
        RepliesNotCharged, "replies-not-charged", "replies that wait for their clients are not charged (C-180)";
        // health
        StallUnnoticed, "stall-unnoticed", "a voter whose disk hangs counts towards the tolerated failures (C-175)";
        // users
        RoleKeepsPermission, "role-keeps-permission", "the users of a role keep a permission that the role has lost (C-110)";
        // snapshots
        SnapshotShowsNewest, "snapshot-shows-newest", "a snapshot includes changes to keys that were made after its last index (C-22)";
        FallbackStays, "fallback-stays", "the older snapshot and its log stay, however large they are (C-41)";
        FallbackYieldsUnread, "fallback-yields-unread", "the older snapshot is removed before the newest was read back (C-41)";
        // the Redis and etcd ports, and forwarded writes
        UnknownIsLoading, "unknown-is-loading", "a forwarded write with an unknown outcome gets LOADING, which makes clients retry it (C-67)";
        ForwardedTwice, "forwarded-twice", "a follower forwards a write again although the first attempt may have been executed (C-69)";
        PiecesShowPresent, "pieces-show-present", "the later pieces of a large listing show the current state instead of the reply's revision (C-91)";
        WatchHeaderRunsAhead, "watch-header-runs-ahead", "the header of a watch reply names a revision whose events were not sent (C-91)";
        TaggedWriteResentEarly, "tagged-write-resent-early", "a tagged write is sent again before its term has ended (C-89)";
        // history
        SnapshotWithoutBase, "snapshot-without-base", "a snapshot lacks the values that the oldest changes of the history replace (C-80)";
        StoreRevisionIsApplied, "store-revision-is-applied", "entries that change no key move the store revision (C-81)";
        HistoryNotTrimmed, "history-not-trimmed", "history grows beyond its size limit (C-82)";
        HistoryUnusedByWatches, "history-unused-by-watches", "a watch gets a reset although the history has its changes (C-88)";
        // formation
        FormedByMajority, "formed-by-majority", "a cluster is formed before all its initial members are connected (C-17)";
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
        GrownClusterYields, "grown-cluster-yields", "a retired member stops a founder whose cluster has grown (C-135)";
        RestoredFoundersIgnored, "restored-founders-ignored", "a host whose restore was skipped forms an empty cluster (C-135)";
        TokenIgnored, "token-ignored", "a node joins or gives way to a cluster that has another token (C-138)";
        FirstCallerIsJoined, "first-caller-is-joined", "a node joins whichever cluster calls first (C-138)";
        // the log on the disk
        DroppedSync, "drop-sync", "the log reports success without a sync (C-6)";
        EntriesBeforeMeta, "entries-before-meta", "entries are written to the log before their term is stored on disk (C-7)";
        DamageIsCut, "damage-is-cut", "a corrupt record in the synced part of the log is truncated as if it were an unfinished write (C-3)";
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
