"""The history of a consumer group, and the checker of its invariants.

A history consists of the events that members report (assigned and revoked partitions, consumed offsets), the faults
applied to them (killed, paused), and the contents of `__consumer_offsets`. `violations` checks these rules:

- every record is delivered to some member (SKIP);
- a partition has one owner at a time (OWNER), and one per generation despite any fault (GENERATION);
- in the consumer protocol, the log never gives a partition to two members at once (ASSIGNMENT);
- a committed offset never decreases (BACK), and neither does the generation (OLD);
- the final committed offset is at least every acknowledged commit (LOST).
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field


@dataclass
class Claim:
    """One member's ownership of a partition. Times are wall-clock nanoseconds."""

    member: str
    partition: int
    start: int
    end: int | None = None
    generation: int | None = None
    # The member's identity within the generation: a static member keeps it across restarts.
    identity: str = ""


@dataclass
class History:
    """The history of one group on one topic.

    Events of different members may arrive out of order. The events of one member arrive in order, but `gone` and
    `evict` may be called before its last events have been read.
    """

    claims: list[Claim] = field(default_factory=list)
    consumed: dict[int, set[int]] = field(default_factory=lambda: defaultdict(set))
    deliveries: int = 0
    ends: dict[int, int] = field(default_factory=dict)
    # The highest acknowledged commit of each partition.
    acknowledged: dict[int, int] = field(default_factory=dict)
    # In log order: (partition, offset) commits, and (generation, assignment) records.
    commits: list[tuple[int, int]] = field(default_factory=list)
    generations: list[tuple[int, dict[str, list[int]]]] = field(default_factory=list)
    # In log order: the partitions that each member of the consumer protocol owns or is revoking, after each change.
    assignments: list[dict[str, list[int]]] = field(default_factory=list)
    _open: dict[tuple[str, int], Claim] = field(default_factory=dict)
    # The times at which each member was killed or paused.
    _gone: dict[str, list[int]] = field(default_factory=lambda: defaultdict(list))

    def assigned(
        self, member: str, partitions: list[int], at: int, generation: int | None = None, instance: str = ""
    ) -> None:
        """Record that a member was assigned additional partitions. A static member has an instance id."""
        end = min((gone_at for gone_at in self._gone[member] if gone_at >= at), default=None)
        for partition in partitions:
            self._end(member, partition, at)
            claim = Claim(member, partition, at, end, generation, identity=instance or member)
            if end is None:
                self._open[(member, partition)] = claim
            self.claims.append(claim)

    def revoked(self, member: str, partitions: list[int], at: int) -> None:
        """Record that partitions were revoked from a member, or lost."""
        for partition in partitions:
            self._end(member, partition, at)

    def gone(self, member: str, at: int) -> None:
        """Record that a member owns nothing from `at` on, because it was killed or paused, or its session expired."""
        self._gone[member].append(at)
        for claim in self.claims:
            if claim.member == member and claim.start <= at and (claim.end is None or claim.end > at):
                claim.end = at
        for key in [key for key, claim in self._open.items() if key[0] == member and claim.start <= at]:
            del self._open[key]

    def evict(self, member: str, at: int, back_at: int | None) -> None:
        """Record that the broker evicted a member, which was part of a generation again at `back_at`, if ever.

        A member that was paused or starved of CPU while waiting for its assignment reads the response after its
        eviction. It owns nothing, but only learns that from its next heartbeat.
        """
        self.gone(member, at)

        def is_late(claim: Claim) -> bool:
            return claim.member == member and claim.start > at and (back_at is None or claim.start < back_at)

        self.claims = [claim for claim in self.claims if not is_late(claim)]
        self._open = {key: claim for key, claim in self._open.items() if not is_late(claim)}

    def delivered(self, partition: int, first: int, last: int) -> None:
        """Record that these offsets were delivered to a member."""
        self.consumed[partition].update(range(first, last + 1))
        self.deliveries += last - first + 1

    def committed(self, partition: int, offset: int) -> None:
        """Record that the commit of this offset was acknowledged."""
        self.acknowledged[partition] = max(offset, self.acknowledged.get(partition, 0))

    def owners(self) -> dict[int, list[str]]:
        """Return the current owners of each partition."""
        holders: dict[int, list[str]] = defaultdict(list)
        for member, partition in self._open:
            holders[partition].append(member)
        return dict(holders)

    def _end(self, member: str, partition: int, at: int) -> None:
        self._open.pop((member, partition), None)
        for claim in reversed(self.claims):
            if claim.member == member and claim.partition == partition and claim.start <= at:
                if claim.end is None or claim.end > at:
                    claim.end = at
                return


def violations(history: History) -> list[str]:
    """Return all violations, each prefixed with the name of its rule."""
    return [
        *_skipped(history),
        *_owners(history),
        *_one_owner_in_a_generation(history),
        *_one_owner_in_an_assignment(history),
        *_going_back(history),
        *_lost(history),
    ]


def _skipped(history: History) -> list[str]:
    found = []
    for partition, end in history.ends.items():
        missing = sorted(set(range(end)) - history.consumed[partition])
        if missing:
            found.append(f"SKIP: partition {partition}: {len(missing)} of {end} records, such as {missing[:5]}")
    return found


def _owners(history: History) -> list[str]:
    found = []
    by_partition: dict[int, list[Claim]] = defaultdict(list)
    for claim in history.claims:
        by_partition[claim.partition].append(claim)
    for partition, claims in by_partition.items():
        claims.sort(key=lambda claim: claim.start)
        holder: Claim | None = None
        for claim in claims:
            overlaps = holder is not None and (holder.end is None or claim.start < holder.end)
            if holder is not None and overlaps and claim.member != holder.member:
                late = "still" if holder.end is None else f"for another {(holder.end - claim.start) / 1e6:.1f} ms"
                found.append(f"OWNER: partition {partition} goes to {claim.member}, and {holder.member} has it {late}")
            if holder is None or (holder.end is not None and (claim.end is None or claim.end > holder.end)):
                holder = claim
    return found


def _one_owner_in_a_generation(history: History) -> list[str]:
    found = []
    owners: dict[tuple[int, int], str] = {}
    for claim in history.claims:
        if claim.generation is not None:
            first = owners.setdefault((claim.generation, claim.partition), claim.identity)
            if first != claim.identity:
                location = f"partition {claim.partition} of generation {claim.generation}"
                found.append(f"GENERATION: {location} belongs to {first} and {claim.identity}")
    for generation, members in history.generations:
        if twice := _given_twice(members):
            found.append(f"GENERATION: the log gives partitions {twice} of generation {generation} to several members")
    return found


def _one_owner_in_an_assignment(history: History) -> list[str]:
    return [
        f"ASSIGNMENT: the log gives partitions {twice} to several members: {members}"
        for members in history.assignments
        if (twice := _given_twice(members))
    ]


def _given_twice(members: dict[str, list[int]]) -> list[int]:
    given = [partition for partitions in members.values() for partition in partitions]
    return sorted({partition for partition in given if given.count(partition) > 1})


def _going_back(history: History) -> list[str]:
    found = []
    last: dict[int, int] = {}
    for partition, offset in history.commits:
        if offset < last.get(partition, -1):
            found.append(f"BACK: partition {partition}: committed {offset} after {last[partition]}")
        last[partition] = offset
    generation_before = -1
    for generation, _ in history.generations:
        if generation < generation_before:
            found.append(f"OLD: generation {generation} is written after {generation_before}")
        generation_before = generation
    return found


def _lost(history: History) -> list[str]:
    found = []
    last = dict(history.commits)
    for partition, offset in sorted(history.acknowledged.items()):
        if last.get(partition, -1) < offset:
            found.append(
                f"LOST: partition {partition}: {offset} was acknowledged, in the end there is {last.get(partition)}"
            )
    return found
