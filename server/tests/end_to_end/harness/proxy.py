"""A TCP proxy that loses, delays or answers selected requests."""

import collections
import contextlib
import itertools
import select
import socket
import threading

from .processes import free_port

# An unknown command. The server repeats its name in an error, even inside a transaction.
_MARKER = b"end-of-lost-replies"


class Proxy:
    """A context manager that forwards the connections to `port` to a server on loopback.

    A fault applies to the next request that contains the given bytes. Faults apply in the order in which they were added, and the test
    fails if one is left over. `lost_replies` counts the connections that were closed in place of a reply."""

    def __init__(self, server_port):
        self.port, self.lost_replies = free_port(), 0
        self.address = f"127.0.0.1:{self.port}"
        self._server_port = server_port
        self._faults, self._periodic_loss, self._lock = collections.deque(), None, threading.Lock()
        self._listener = socket.create_server(("127.0.0.1", self.port), backlog=128)
        self._delayed = []

    def __enter__(self):
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        assert not self._faults, "the client never sent a request that the test expected"

    def lose_reply(self, text, then=lambda: None):
        """Lets the server run the request, calls `then`, and closes the connection."""
        self._faults.append((text, lambda request, _, server: self._lose_reply(request, server, then)))

    def withhold_reply(self, text):
        """Lets the server run the request, and keeps the connection open without forwarding the reply."""
        self._faults.append((text, lambda request, _, server: bool(_exchange(server, request))))

    def delay_reply(self, text, then):
        """Lets the server run a request whose reply is one line, calls `then`, and forwards the reply."""

        def forward_later(request, client, server):
            reply = _exchange(server, request).splitlines(keepends=True)[0]
            then()
            client.sendall(reply)
            return True

        self._faults.append((text, forward_later))

    def lose_every_reply(self, text, period):
        """Loses the reply to one in `period` of the requests that contain `text`."""
        self._periodic_loss = (text, itertools.cycle([False] * (period - 1) + [True]))

    def delay_request(self, text):
        """Closes the client's connection, and keeps the request until `deliver_delayed` is called."""
        self._faults.append((text, lambda request, _, server: self._delayed.append((request, server.dup()))))

    def deliver_delayed(self):
        """Sends the oldest delayed request on its original connection, and returns the server's replies."""
        request, server = self._delayed.pop(0)
        with server:
            return _exchange(server, request)

    def reject(self, text, error):
        """Replies with an error in the server's place."""

        def send_error(_request, client, _server):
            client.sendall(b"-%s\r\n" % error)
            return True

        self._faults.append((text, send_error))

    def _lose_reply(self, request, server, then=lambda: None):
        _exchange(server, request)
        then()
        with self._lock:
            self.lost_replies += 1

    def _take_fault(self, request):
        """Returns None, or a function that handles the request and returns whether the connection stays open."""
        with self._lock:
            if self._faults and self._faults[0][0] in request:
                return self._faults.popleft()[1]
            if self._periodic_loss and self._periodic_loss[0] in request and next(self._periodic_loss[1]):
                return lambda request, _, server: self._lose_reply(request, server)
        return None

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._forward, args=[self._listener.accept()[0]], daemon=True).start()

    def _forward(self, client):
        with contextlib.suppress(OSError), client, socket.create_connection(("127.0.0.1", self._server_port)) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                source = select.select([server, client], [], [])[0][0]
                if not (data := source.recv(1 << 20)):
                    return
                if source is server:
                    client.sendall(data)
                elif not (fault := self._take_fault(data)):
                    server.sendall(data)
                elif not fault(data, client, server):
                    return


def _exchange(server, request):
    """Sends commands, and returns their replies when the server has answered all of them."""
    server.sendall(request + _MARKER + b"\r\n")
    replies = b""
    while _MARKER not in replies:
        if not (data := server.recv(1 << 20)):
            raise ConnectionError("the server closed the connection")
        replies += data
    return replies
