//! Planted bugs, which verify that the checks detect violations.

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    None,
    /// The leader uses its own log end offset as the high watermark.
    CommitAlone,
    /// A follower truncates to its high watermark when the leader changes (the bug that KIP-101 fixed).
    TruncateToHighWatermark,
    /// The controller prefers a live replica that is not in sync.
    ElectAnyone,
    /// A replica that lost data rejoins the ISR without a broker epoch check (the bug that KIP-903 fixed).
    IgnoreBrokerEpochs,
    /// A proposal with an unknown outcome is treated as rejected.
    ForgetProposals,
    /// A broker that lost unsynced records stays in the ISR.
    TrustUncleanRestart,
    /// A removed replica is added again without a new leader epoch (MOVE-3).
    KeepEpochOnReturn,
    /// A reassignment finishes before its new replicas are in sync.
    FinishBeforeInSync,
    /// A finish may take the ISR below its minimum (KAFKA-15665).
    FinishBelowMinimum,
    /// A replica in its initial sync counts toward the minimum ISR (MOVE-4).
    CountInitialSyncs,
    /// A follower that is not in the target deletes its log as soon as it learns of the reassignment.
    DeleteBeforeFinish,
}
