"""Fragments of Chronik's messages that tests expect to be absent from a log or a page.

If a message is reworded, a check for its absence keeps passing without checking anything. Such checks therefore take
their text from here, and tests/structure/test_log_messages.py verifies that the sources contain each fragment.
"""

ACCESS_DENIED = "is denied"
BROKER_IS_FENCED = " is fenced"
DISK_STALLED = "the disk has stalled"
ELECTED = "it was elected"
FENCING_BROKER = "Fencing broker"
GROUP_RESET = "Reset {group} to"
LOGS_NOT_CLOSED = "could not be closed"
METADATA_PROPOSED = "Proposed Raft metadata"
QUORUM_LEASE_LOST = "lost contact with the metadata quorum"
READY = "is ready for Kafka clients"
SHUTDOWN_BLOCKED = "blocking a graceful shutdown"
UNCLEAN_ELECTION = "unclean election"
