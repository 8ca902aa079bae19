"""A loopback proxy between a link and its source. It records the link's requests and injects faults."""

from __future__ import annotations

import contextlib
import socket
import struct
import threading
from collections import Counter, deque
from collections.abc import Callable, Iterator

from ports import free_port

import wire


class Proxy:
    """Forwards connections to one port of this machine."""

    def __init__(self, target_port: int, is_encrypted: bool = False) -> None:
        self.target_port, self.is_encrypted = target_port, is_encrypted
        self.port = free_port()
        # The number of requests by API key, unless the traffic is encrypted.
        self.requests: Counter[int] = Counter()
        # Changes each Fetch response.
        self.rewrite: Callable[[bytes], bytes] = lambda response: response
        # Changes each response, given its API key and version.
        self.translate: Callable[[int, int, bytes], bytes] = lambda key, version, response: response
        # Whether a connection that uses a correlation id twice is closed.
        self.matches_ids = False
        # While this is clear, Fetch responses wait here.
        self.passes_fetches = threading.Event()
        self.passes_fetches.set()
        self._hooks: dict[int, Callable[[], object]] = {}
        self._is_reachable = True
        self._sockets: set[socket.socket] = set()
        self._lock = threading.Lock()
        self._listener = socket.create_server(("127.0.0.1", self.port))
        threading.Thread(target=self._accept, daemon=True).start()

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @contextlib.contextmanager
    def before_each(self, api_key: int, hook: Callable[[], object]) -> Iterator[None]:
        """Call `hook` before each request of an API is forwarded."""
        self._hooks[api_key] = hook
        try:
            yield
        finally:
            del self._hooks[api_key]

    def cut(self) -> None:
        """Close all connections, and every new one until `restore`."""
        with self._lock:
            self._is_reachable = False
            for connection in self._sockets:
                _shut_down(connection)

    def restore(self) -> None:
        self._is_reachable = True

    def close(self) -> None:
        self.cut()
        self.passes_fetches.set()
        _shut_down(self._listener)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=self._listener.accept()[:1], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(("127.0.0.1", self.target_port)) as server:
            with self._lock:
                # The target may have changed while this connection was being opened.
                if not self._is_reachable or server.getpeername()[1] != self.target_port:
                    return
                self._sockets |= {client, server}
            # The API keys and versions of the requests in flight.
            pending: deque[tuple[int, int]] = deque()
            correlation_ids = set[int]()

            def on_request(frame: bytes) -> bytes:
                key, version, correlation_id = struct.unpack_from(">hhi", frame)
                if self.matches_ids and correlation_id in correlation_ids:
                    raise ConnectionError("a proxy that matches responses by id cannot accept one twice")
                correlation_ids.add(correlation_id)
                self.requests[key] += 1
                if hook := self._hooks.get(key):
                    hook()
                pending.append((key, version))
                return frame

            def on_response(frame: bytes) -> bytes:
                key, version = pending.popleft()
                frame = self.translate(key, version, frame)
                if key != wire.FETCH:
                    return frame
                self.passes_fetches.wait()
                return self.rewrite(frame)

            responses = threading.Thread(target=self._forward, args=(server, client, on_response), daemon=True)
            responses.start()
            self._forward(client, server, on_request)
            responses.join()
            with self._lock:
                self._sockets -= {client, server}

    def _forward(self, sender: socket.socket, receiver: socket.socket, on_frame: Callable[[bytes], bytes]) -> None:
        with contextlib.suppress(OSError), sender.makefile("rb") as stream:
            receiver.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while self.is_encrypted and (data := sender.recv(65_536)):
                receiver.sendall(data)
            while len(header := stream.read(4)) == 4:
                size = int.from_bytes(header)
                if len(frame := stream.read(size)) < size:
                    break
                frame = on_frame(frame)
                receiver.sendall(wire.i32(len(frame)) + frame)
        _shut_down(sender)
        _shut_down(receiver)


def _shut_down(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
