"""A loopback proxy that makes a port distant. It hides TCP's window, and limits neither bandwidth nor pipelining."""

from __future__ import annotations

import contextlib
import queue
import socket
import socketserver
import threading
import time
from collections.abc import Callable

CHUNK_BYTES, CHUNKS_IN_FLIGHT_MAX = 256 << 10, 2048


class DelayProxy(socketserver.ThreadingTCPServer):
    """Holds all bytes to and from a port of 127.0.0.1 for half of `round_trip_s`, which may change at any time."""

    daemon_threads = allow_reuse_address = True
    request_queue_size = 128

    def __init__(self, target_port: int, round_trip_s: float = 0, address: tuple[str, int] = ("127.0.0.1", 0)) -> None:
        super().__init__(address, socketserver.BaseRequestHandler)
        self.target_port, self.round_trip_s = target_port, round_trip_s
        # By connection, the bytes that the target has sent between each request and the next.
        self.responses: dict[object, list[int]] = {}
        # While this is clear, requests wait here.
        self.is_open = threading.Event()
        self.is_open.set()
        threading.Thread(target=self.serve_forever, args=[0.1], daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.is_open.set()
        self.shutdown()
        self.server_close()

    def finish_request(self, request: object, client_address: object) -> None:
        assert isinstance(request, socket.socket)

        def on_request(_: int) -> None:
            self.is_open.wait()
            self.responses.setdefault(client_address, [0]).append(0)

        def on_response(size: int) -> None:
            self.responses.setdefault(client_address, [0])[-1] += size

        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.target_port)) as target:
            for thread in self._forward(request, target, on_request) + self._forward(target, request, on_response):
                thread.join()

    def _forward(
        self, source: socket.socket, sink: socket.socket, on_chunk: Callable[[int], None]
    ) -> list[threading.Thread]:
        """Start the threads of one direction."""
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        in_flight = queue.Queue[tuple[float, bytes] | None](CHUNKS_IN_FLIGHT_MAX)

        def receive() -> None:
            with contextlib.suppress(OSError):
                while chunk := source.recv(CHUNK_BYTES):
                    on_chunk(len(chunk))
                    in_flight.put((time.monotonic() + self.round_trip_s / 2, chunk))
            in_flight.put(None)

        def deliver() -> None:
            for due, chunk in iter(in_flight.get, None):
                time.sleep(max(0, due - time.monotonic()))
                with contextlib.suppress(OSError):
                    sink.sendall(chunk)
            # This also ends the other direction.
            with contextlib.suppress(OSError):
                sink.shutdown(socket.SHUT_RDWR)

        threads = [threading.Thread(target=it, daemon=True) for it in (receive, deliver)]
        for thread in threads:
            thread.start()
        return threads
