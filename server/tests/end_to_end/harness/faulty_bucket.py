"""An S3 server in memory that answers chosen requests badly. It checks no signatures."""

import threading
from collections import defaultdict, deque
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.sax.saxutils import escape

LOST_REPLY, BROKEN_DOWNLOAD = "lost reply", "broken download"


def element(name, content):
    return f"<{name}>{content}</{name}>"


def error(status, code):
    return status, element("Error", element("Code", code))


class FaultyBucket(ThreadingHTTPServer):
    """`faults[action]` holds the faults of the next requests: `LOST_REPLY`, `BROKEN_DOWNLOAD` or an `error`.

    An action is the name of a method below. The replies have no XML namespace, unless `listing_namespace` is set."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.stored, self.parts, self.faults, self.listing_namespace = {}, {}, defaultdict(deque), ""
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def list(self, _key, query, _body):
        prefix, entries = query.get("prefix", ""), {}
        for key, content in sorted(self.stored.items()):
            if key.startswith(prefix) and key > query.get("start-after", ""):
                if (slash := key.find("/", len(prefix))) >= 0:
                    entries[key[:slash]] = element("CommonPrefixes", element("Prefix", escape(key[: slash + 1])))
                else:
                    entries[key] = element("Contents", element("Key", escape(key)) + element("Size", len(content)))
        return 200, f"<ListBucketResult xmlns='{self.listing_namespace}'>{''.join(entries.values())}</ListBucketResult>"

    def get(self, key, _query, _body):
        return (200, self.stored[key]) if key in self.stored else error(404, "NoSuchKey")

    def put(self, key, query, body):
        if "partNumber" in query:
            self.parts[key][int(query["partNumber"])] = body
        else:
            self.stored[key] = body
        return 200, ""

    def begin(self, key, _query, _body):
        self.parts[key] = {}
        return 200, element("InitiateMultipartUploadResult", element("UploadId", "1"))

    def complete(self, key, _query, _body):
        if (parts := self.parts.pop(key, None)) is None:
            return error(404, "NoSuchUpload")
        self.stored[key] = b"".join(parts[number] for number in sorted(parts))
        return 200, element("CompleteMultipartUploadResult", "")

    def delete(self, key, query, _body):
        (self.parts if "uploadId" in query else self.stored).pop(key, None)
        return 204, ""


class Handler(BaseHTTPRequestHandler):
    """Closes the connection after each reply."""

    protocol_version = "HTTP/1.1"

    def parse_request(self):
        self.may_send_body = None
        return super().parse_request()

    def handle_expect_100(self):
        self.may_send_body = super().handle_expect_100  # only after the faults are known
        return True

    def answer(self):
        self.close_connection = True
        url = urlsplit(self.path)
        key, query = unquote(url.path)[1:].partition("/")[2], dict(parse_qsl(url.query, keep_blank_values=True))
        actions = {"GET": "get" if key else "list", "POST": "begin" if "uploads" in query else "complete"}
        action = actions.get(self.command, self.command.lower())
        fault = self.server.faults[action].popleft() if self.server.faults[action] else None
        if self.may_send_body:
            if isinstance(fault, tuple):
                return self.respond(*fault)
            self.may_send_body()
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        if isinstance(fault, tuple):
            return self.respond(*fault)
        if self.headers["If-None-Match"] and key in self.server.stored:
            return self.respond(*error(412, "PreconditionFailed"))
        status, content = getattr(self.server, action)(key, query, body)
        return None if fault == LOST_REPLY else self.respond(status, content, is_broken=fault == BROKEN_DOWNLOAD)

    do_GET = do_PUT = do_POST = do_DELETE = answer

    def respond(self, status, content, is_broken=False):
        headers = {"ETag": '"tag"', "Connection": "close"}
        if isinstance(content, str):
            content = content.encode()
        elif wanted := self.headers["Range"]:
            start, end = map(int, wanted.partition("=")[2].split("-"))
            headers["Content-Range"] = f"bytes {start}-{end}/{len(content)}"
            status, content = 206, content[start : end + 1]
        self.send_response_only(status)
        for name, value in (headers | {"Content-Length": str(len(content))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content[: 100_000 if is_broken else None])
