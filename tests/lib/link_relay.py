"""Emulates a bad link in user space, for kernels without netem.

It relays raw frames between two interfaces, and delays, drops, duplicates, reorders or corrupts them:

    link_relay.py ONE OTHER [--delay-ms N] [--jitter-ms N] [--rate-kbit N]
                  [--lose P] [--duplicate P] [--reorder P] [--corrupt P]

On SIGTERM it prints its counters and exits. The interfaces must not offload checksums or segmentation (see
`disable_offloads`), so that IP and TCP checksums detect the corruption, as on a real link.
"""

from __future__ import annotations

import argparse
import ctypes
import fcntl
import heapq
import random
import select
import signal
import socket
import struct
import time
from collections import Counter
from dataclasses import dataclass, field

FRAME_BYTES_MAX = 65_536
PACKET_OUTGOING, ETH_P_ALL, ETH_P_IP = 4, 0x0003, 0x0800
ETHERNET_HEADER_BYTES = 14
# The queue limit of each direction, about two seconds at 3 Mbit/s. Further frames are dropped, as by a router.
QUEUED_FRAMES_MAX = 1_000
# The extra delay of a reordered frame, during which other frames overtake it.
OVERTAKEN_S = 0.01
SIOCETHTOOL = 0x8946
# The ethtool commands for receive checksums, transmit checksums, scatter-gather, TSO, GSO and GRO.
OFFLOADS = (0x15, 0x17, 0x19, 0x1F, 0x24, 0x2C)


def disable_offloads(interface: str) -> None:
    """Make the kernel compute and verify every checksum itself, and send no frame above the MTU."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        for command in OFFLOADS:
            value = ctypes.create_string_buffer(struct.pack("II", command, 0))
            request = struct.pack("16sP", interface.encode(), ctypes.addressof(value))
            fcntl.ioctl(control, SIOCETHTOOL, request)


@dataclass
class Direction:
    """One direction of the link."""

    source: socket.socket
    target: socket.socket
    options: argparse.Namespace
    random: random.Random
    counters: Counter[str]
    # The time at which the rate-limited link becomes idle.
    free_at: float = 0.0
    last_due: float = 0.0
    waiting: list[tuple[float, int, bytes]] = field(default_factory=list)
    count: int = 0

    def receive(self) -> None:
        """Queue all frames that have arrived."""
        while True:
            try:
                frame, address = self.source.recvfrom(FRAME_BYTES_MAX)
            except BlockingIOError:
                return
            # A packet socket also receives the frames that were sent through it.
            if address[2] != PACKET_OUTGOING:
                self.queue(frame)

    def happens(self, event: str, probability: float) -> bool:
        """Decide at random whether an event happens to this frame, and count it."""
        result = self.random.random() < probability
        self.counters[event] += result
        return result

    def queue(self, frame: bytes) -> None:
        """Apply the link's faults to a frame, and schedule it."""
        self.counters["frames"] += 1
        if len(self.waiting) >= QUEUED_FRAMES_MAX:
            self.counters["dropped"] += 1
            return
        if self.happens("lost", self.options.lose):
            return
        now = time.monotonic()
        if self.options.rate_kbit:
            self.free_at = max(self.free_at, now) + len(frame) / (self.options.rate_kbit * 125)
            now = self.free_at
        delay_ms = self.options.delay_ms + self.random.uniform(-1, 1) * self.options.jitter_ms
        # Jitter alone does not reorder frames, because a link is a queue.
        due = self.last_due = max(self.last_due, now + delay_ms / 1000)
        if self.happens("reordered", self.options.reorder):
            due += OVERTAKEN_S
        if self.happens("corrupted", self.options.corrupt):
            frame = self.corrupted(frame)
        for _ in range(1 + self.happens("duplicated", self.options.duplicate)):
            self.count += 1
            heapq.heappush(self.waiting, (due, self.count, frame))

    def corrupted(self, frame: bytes) -> bytes:
        """Flip one bit of an IP frame. ARP has no checksum, so a corrupt ARP reply would be accepted."""
        if struct.unpack_from(">H", frame, 12)[0] != ETH_P_IP:
            return frame
        damaged = bytearray(frame)
        damaged[self.random.randrange(ETHERNET_HEADER_BYTES, len(frame))] ^= 1 << self.random.randrange(8)
        return bytes(damaged)

    def send_due(self) -> None:
        """Send all frames that are due."""
        while self.waiting and self.waiting[0][0] <= time.monotonic():
            _, _, frame = heapq.heappop(self.waiting)
            try:
                self.target.send(frame)
            except OSError:
                # The frame exceeds the MTU, or the interface is being removed.
                self.counters["refused"] += 1

    def next_due(self) -> float:
        """Return when the next frame is due, or infinity if the queue is empty."""
        return self.waiting[0][0] if self.waiting else float("inf")


def packet_socket(interface: str) -> socket.socket:
    """Return a socket for all frames of an interface."""
    packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
    packets.bind((interface, ETH_P_ALL))
    packets.setblocking(False)
    return packets


def main() -> None:
    """Relay until SIGTERM."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("one")
    parser.add_argument("other")
    parser.add_argument("--seed", type=int, default=0)
    for number in ("delay-ms", "jitter-ms", "rate-kbit", "lose", "duplicate", "reorder", "corrupt"):
        parser.add_argument(f"--{number}", type=float, default=0.0)
    options = parser.parse_args()
    running = True

    def stop(*_: object) -> None:
        nonlocal running
        running = False

    signal.signal(signal.SIGTERM, stop)
    one, other = packet_socket(options.one), packet_socket(options.other)
    counters: Counter[str] = Counter()
    rng = random.Random(options.seed)
    directions = [Direction(one, other, options, rng, counters), Direction(other, one, options, rng, counters)]
    print("ready", flush=True)
    while running:
        due = min(direction.next_due() for direction in directions)
        select.select([one, other], [], [], min(0.1, max(0.0, due - time.monotonic())))
        for direction in directions:
            direction.receive()
            direction.send_due()
    print(", ".join(f"{count} {event}" for event, count in counters.items() if count), flush=True)


if __name__ == "__main__":
    main()
