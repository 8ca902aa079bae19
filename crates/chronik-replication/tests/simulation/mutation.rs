//! Rules that are broken on purpose.

/// A rule that is broken on purpose, to see that the checks find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    None,
    /// The leader's own log end is taken for the high watermark.
    CommitAlone,
    /// A follower cuts its log to its high watermark when the leader changes (what KIP-101 mended).
    TruncateToHighWatermark,
    /// The controller prefers a live replica that is not in sync.
    ElectAnyone,
    /// A replica that lost data is let back without looking at its registration (what KIP-903 mended).
    IgnoreBrokerEpochs,
    /// A proposal whose outcome is unknown is taken for refused.
    ForgetProposals,
    /// A broker that lost its tail keeps its place in the ISR.
    TrustUncleanRestart,
    /// A node comes back in the leader epoch in which it was dropped, and that epoch stays (MOVE-3).
    KeepEpochOnReturn,
    /// A move finishes before its new replicas are in sync.
    FinishBeforeInSync,
    /// A finish may take the ISR below its minimum (KAFKA-15665).
    FinishBelowMinimum,
    /// A replica that is being copied counts in the minimum (MOVE-4).
    CountCopies,
    /// A follower that is not in the target deletes its log when it hears of the move.
    DeleteBeforeFinish,
}
