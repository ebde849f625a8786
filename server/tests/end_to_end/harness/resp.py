"""A minimal blocking RESP2 client."""

import socket


def encode(arguments):
    encoded = [argument.encode(errors="surrogateescape") for argument in arguments]
    return b"*%d\r\n" % len(encoded) + b"".join(b"$%d\r\n%s\r\n" % (len(argument), argument) for argument in encoded)


class Client:
    """Returns bulk strings as str and arrays as lists. Other replies are returned as their raw line, such as "+OK", ":1" or "$-1"."""

    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=30)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def close(self):
        self.replies.close()
        self.socket.close()

    def call(self, *arguments):
        self.send(*arguments)
        return self.receive()

    def send(self, *arguments):
        self.socket.sendall(encode(arguments))

    def pipeline(self, commands):
        """Sends all commands with one system call, and returns their replies."""
        self.socket.sendall(b"".join(map(encode, commands)))
        return [self.receive() for _ in commands]

    def receive(self):
        line = self.replies.readline().rstrip(b"\r\n").decode()
        if line.startswith("$") and line != "$-1":
            return self.replies.read(int(line[1:]) + 2)[:-2].decode(errors="surrogateescape")
        if line.startswith("*") and line != "*-1":
            return [self.receive() for _ in range(int(line[1:]))]
        return line

    def info(self, field):
        """Returns the value of one INFO field as a string."""
        lines = self.call("INFO", "everything").splitlines()
        if not lines:
            raise ConnectionError("the node has closed the connection")
        return next(line.split(":", 1)[1] for line in lines if line.startswith(f"{field}:"))
