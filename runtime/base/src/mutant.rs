//! Lists known bugs that a simulation can switch on, one at a time, to show that its checkers detect them.
//! Without the `mutants` feature, [`Mutant::is_active`] is a constant `false` and the compiler removes the
//! bugs.

macro_rules! mutants {
    ($($(#[$description:meta])* $name:ident,)*) => {
        /// A bug that dkc or another system once had. Each variant describes the faulty behaviour.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[$description])* $name,)*
        }

        impl Mutant {
            /// All mutants, for simulations that activate each of them in turn.
            pub const ALL: &[Mutant] = &[$(Mutant::$name),*];
        }
    };
}

mutants! {
    /// An append is acknowledged before it is on disk.
    AckBeforeFsync,
    /// A vote is granted but never written to disk.
    VoteNotPersisted,
    /// The applied position is written to disk separately from the rows.
    AppliedOutsideBatch,
    /// The log is purged before the state is on disk.
    PurgeBeyondPersisted,
    /// Entries are applied with the local clock instead of the log's clock.
    ExpiryByLocalClock,
    /// A retried write gets a new sequence number.
    RetryWithNewSequence,
    /// An unknown outcome is reported as a definite failure.
    UnknownReportedAsFailed,
    /// The leader answers a read without checking its lease afterwards.
    ReadWithoutLease,
    /// Has no effect. openraft no longer lets a restarted leader resume leading without an election.
    LeaderRestore,
    /// Replicas are removed before their replacements have caught up.
    RemoveBeforeCatchUp,
    /// A snapshot carries the records but not the sessions.
    SnapshotWithoutSessions,
    /// A `cas` succeeds regardless of the version.
    CasVersionIgnored,
    /// A removed node is admitted again.
    RemovedNodeAdmitted,
    /// The id of a removed node is given to another node.
    NodeIdReused,
    /// A write's epoch is checked neither on arrival nor when it is applied.
    EpochUnchecked,
    /// A server that drops a replica forgets the replica's vote and log end.
    DropWithoutVoteFloor,
    /// Reads skip a frozen generation of rows that the storage engine has not ingested yet.
    FrozenNotRead,
    /// Freezing a generation of rows loses its tombstones.
    TombstoneLostAtFreezing,
    /// A snapshot is installed on top of the rows of the previous state.
    InstallUnderOldIncarnation,
    /// An ingestion records the applied position at the time of writing, instead of the position at which its
    /// rows were frozen.
    PositionNewerThanRows,
    /// Incarnations that are still in use are treated as ended.
    LiveIncarnationsEnded,
    /// A commit does not update the cached copy of a row.
    CachedRowOutlivesCommit,
    /// The child tablet of a split gets no copy of the sessions.
    ChildWithoutSessions,
    /// The parent tablet of a split keeps serving the slots that it gave away.
    ParentStillAnswers,
    /// The version counter of the child tablet of a split starts over.
    ChildVersionRestarts,
    /// Each replica of a child tablet considers itself the only voter.
    ChildAlone,
    /// The catalog does not record the child tablet of a split.
    BirthNotNamed,
    /// A leader reads slots that are being split off without checking whether the split has happened.
    ReadWhileSplitting,
    /// A server that has not applied a split yet creates the child tablet empty, and continues with that
    /// state.
    ChildBornTwice,
    /// A tablet is split while it moves.
    SplitDuringMove,
    /// No replica keeps the rows of the child tablet of a split.
    ChildRowsNotKept,
    /// A server whose log is shorter than its peers remember is admitted, provided that they know its run.
    ShorterLogAdmitted,
    /// A server participates in Raft before its peers have reported the state that they remember of it.
    TakesPartUntold,
    /// A server forgets the recorded state of its peers when it restarts.
    OthersForgotten,
    /// A server reports its log end before the log is synced.
    LogEndToldUnsynced,
    /// The leader's clock alone advances the log's clock.
    OneClockDecides,
    /// A candidate writes its own time into entries before it has compared clocks with another server.
    TimeOfCandidate,
    /// The meta group's leader expires tokens before it has compared clocks with another server.
    TokensByOneClock,
    /// A leader trusts its lease after its host was paused.
    LeaseThroughStandstill,
    /// A restarted follower forgets its promise not to vote during its leader's lease.
    PromiseForgotten,
    /// A leader that is being removed from the voters keeps serving reads under its lease.
    LeaseWithoutVote,
    /// A leader that transfers its leadership keeps serving reads under its cached lease.
    LeaseHeldThroughTransfer,
    /// The log is purged beyond a snapshot that is still being sent.
    PurgeBehindSnapshot,
    /// Values are moved into new files while new rows are being ingested.
    ValuesMovedOutOfTurn,
    /// The effects of a script are applied to a state other than the state that the script ran on.
    EffectsAtAnyIndex,
    /// A replica that skipped a split by installing a snapshot does not open the child tablet.
    SkippedSplitIgnored,
    /// A leader that has begun to transfer its leadership hibernates its group.
    HibernatesInTransfer,
    /// A server adopts no ring map while it drops replicas.
    RingMapWaitsForDrops,
    /// A move is reported as done before a leader that the move removed has transferred its leadership.
    RemovedLeaderLingers,
    /// A leader that never learns of its successor keeps a replica that has moved away.
    DesertedLeaderStays,
    /// A leader keeps its group in hibernation when a member reconnects.
    RestartWakesNoGroup,
    /// A script does not see the earlier writes of its log entry.
    RehearsalSkipsWrites,
    /// A write without a session is sent again after it may have arrived.
    RetryWithoutSession,
    /// The leader puts the last two writes of a run into the log in the wrong order.
    RunReordered,
    /// A log entry keeps the decoded head of a collection although a later write has changed it.
    WriteCacheKeepsOldHead,
    /// The reads that follow a write start before that write is applied.
    ReadsOvertakeTheirWrite,
    /// Only the first write of a retried run is looked up in its session, so the others are repeated.
    RunRepeated,
    /// After a partly answered frame, the router sends the first unanswered command after the others.
    RestOfFrameReordered,
    /// The change feed leaves out a log entry without reporting a gap.
    FeedSkipsEntry,
    /// The change feed delivers the log entries of a page in reverse order.
    FeedReordered,
    /// A marker is emitted after one round, although the servers have answered at different times.
    MarkerTooEarly,
    /// A planned promotion does not fence the old primary first, so both clusters accept writes.
    TwoPrimaries,
    /// A standby serves reads while it is between two markers.
    StandbyReadsWhileApplying,
    /// A prefetch caches the value of a row that was written while the prefetch ran.
    StalePrefetchCached,
    /// A leader that reuses its evaluation of a batch does not store the replies in the sessions.
    ReusedEvaluationForgetsReplies,
    /// An evaluation ahead does not see the rows that the entry before it changes.
    EvaluationAheadMissesRows,
    /// A leader sends a script's reply before the script's entry is committed.
    ScriptAnsweredBeforeCommit,
    /// The writer thread of a follower's log answers an append before it has synced the entries.
    LogAcknowledgesBeforeSync,
    /// A leader proposes a chained frame although the frame before it has failed.
    ChainIgnoresFailure,
    /// A router repeats a chained frame while the frame before it is still being repeated.
    ChainRetriedEarly,
    /// A batch of gets reports a key as absent because its row is not in memory.
    ColdKeyReadAsAbsent,
    /// A direct multi-get reports a key as absent if its answer is unusual or lost, and does not retry.
    FailedGetReadAsAbsent,
    /// A slave that sends independent stores as a run fails all stores after a refused one.
    RefusalFailsLaterStores,
    /// A router sends the commands of a read-only transaction one by one, so it can see half of another.
    TransactionReadInParts,
    /// A read does not wait for the transaction that has locked its key.
    ReadIgnoresLock,
    /// A tablet aborts an old part without asking the deciding tablet.
    TimeoutUnlocks,
    /// A prepared part does not lock the keys that it only watches.
    WatchedKeyNotLocked,
    /// A deciding tablet commits an attempt that it has reported as aborted.
    DecisionIgnoresAbort,
    /// A marker of the change feed does not wait for committed transactions to be resolved.
    MarkerIgnoresCommit,
    /// A committed part is applied at the tablet's current time instead of the time of its preparation.
    ResolveUsesCurrentClock,
    /// A prepared flush does not lock its namespace.
    FlushLocksNoNamespace,
    /// An evaluated command commits although a prepared part answers differently than its draft did.
    AnswersNotCompared,
    /// The deciding tablet commits an evaluated command without comparing the answers of its own part.
    DecisionIgnoresAnswers,
    /// An evaluation across slots that writes nothing is answered without confirming its reads.
    EvaluatedReadNotConfirmed,
    /// A change of layout commits without copying the last writes to the source.
    LastCopyRoundSkipped,
    /// A tablet serves reads of a namespace whose data has moved to its twin.
    MovedTwinServesReads,
    /// A retried write is refused as moved although its session has the reply, so it runs in both twins.
    MovedCheckedBeforeSession,
    /// A change of layout closes a namespace in a tablet that still has a prepared part for it.
    FenceIgnoresPreparedParts,
    /// A server follows a jump of its host's clock at once.
    ClockJumpFollowedAtOnce,
    /// A tablet's clock stays ahead after the servers' clocks have been corrected.
    TabletClockStaysAhead,
    /// A leader answers a write without effect from its own state, and does not check that it still leads.
    NoEffectWithoutLease,
    /// A leader answers a retry without effect from its state, although the first attempt had an effect.
    NoEffectIgnoresSession,
    /// A new leader resolves the watches of absent keys before it has applied the entries of earlier terms.
    WatchResolvedTooEarly,
    /// A leader counts a voter as a witness of a read, whatever term that voter reports.
    WitnessTermIgnored,
    /// A slave returns the answer to a witnessed read without waiting for its witnesses.
    WitnessesNotAwaited,
}

#[cfg(feature = "mutants")]
thread_local! {
    static ACTIVE: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

impl Mutant {
    /// Activates a mutant for all code that this thread runs from now on. `None` deactivates it.
    #[cfg(feature = "mutants")]
    pub fn set_active(mutant: Option<Mutant>) {
        ACTIVE.set(mutant);
    }

    /// Returns whether the mutant is active in this thread.
    #[cfg(feature = "mutants")]
    pub fn is_active(self) -> bool {
        ACTIVE.get() == Some(self)
    }

    /// Returns whether the mutant is active, which is never the case in this build.
    #[cfg(not(feature = "mutants"))]
    pub const fn is_active(self) -> bool {
        false
    }
}
