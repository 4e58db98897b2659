"""Encodes the requests that wire.py lacks, with binary data, ACLs, node types and watches."""

import struct
from collections.abc import Iterable, Sequence

import wire
from wire import text

Operation = tuple[int, bytes]

OK, ROLLED_BACK, NO_NODE, NODE_EXISTS = 0, -2, -101, -110
PERSISTENT, EPHEMERAL, CONTAINER, TTL = 0, 1, 4, 5
GET_ACL, SET_ACL, GET_CHILDREN, CREATE_CONTAINER, CREATE_TTL, MULTI_READ = 6, 7, 8, 19, 21, 22
AUTH, COUNT_DESCENDANTS, SET_WATCHES, ADD_WATCH = 100, 104, 105, 106
PING_FRAME = struct.pack(">iii", 8, -2, 11)
# Leaves room for headers below the default `jute.maxbuffer`.
REQUEST_LIMIT = 1_040_000
# The lists of a setWatches2 request, in order.
WATCH_LISTS = ("data", "exists", "children", "persistent", "recursive")


def integer(value: int) -> bytes:
    return struct.pack(">i", value)


def unique_acl(owner: str, entries: int) -> bytes:
    """Gives everybody all rights, and has so many further entries that name `owner`."""
    named = (integer(1) + text("digest") + text(f"{owner}-{entry}:{'x' * 28}") for entry in range(entries))
    return integer(1 + entries) + wire.OPEN_ACL[4:] + b"".join(named)


def create(path: str, size: int = 0, mode: int = PERSISTENT, acl: bytes = wire.OPEN_ACL, ttl_ms: int = 3_600_000) -> Operation:
    body = text(path) + integer(size) + bytes(size) + acl + integer(mode)
    if mode == TTL:
        return CREATE_TTL, body + struct.pack(">q", ttl_ms)
    return CREATE_CONTAINER if mode == CONTAINER else wire.CREATE, body


def set_data(path: str, size: int) -> Operation:
    return wire.SET, text(path) + integer(size) + bytes(size) + integer(-1)


def set_acl(path: str, acl: bytes) -> Operation:
    return SET_ACL, text(path) + acl + integer(-1)


def multi_read(paths: Iterable[str]) -> Operation:
    return MULTI_READ, wire.multi(*map(wire.get, paths))[1]


def log_in(user: str) -> Operation:
    return AUTH, integer(0) + text("digest") + text(f"{user}:password")


def watch(kind: str, path: str) -> Operation:
    if kind in ("persistent", "recursive"):
        return ADD_WATCH, text(path) + integer(kind == "recursive")
    return {"exists": wire.EXISTS, "data": wire.GET, "children": GET_CHILDREN}[kind], text(path) + b"\1"


def set_watches(zxid: int, kind: str, paths: Sequence[str]) -> Operation:
    listed = integer(len(paths)) + b"".join(map(text, paths))
    return SET_WATCHES, struct.pack(">q", zxid) + b"".join(listed if name == kind else integer(0) for name in WATCH_LISTS)


def grouped(operations: Sequence[Operation], per_multi: int) -> list[Operation]:
    """Combines operations into multis of at most `per_multi`, as far as they fit into a request."""
    if per_multi == 1 or not operations:
        return list(operations)
    step = max(1, min(per_multi, REQUEST_LIMIT // max(len(body) + 9 for _, body in operations)))
    return [wire.multi(*operations[start:start + step]) for start in range(0, len(operations), step)]


def multi_error(body: bytes) -> int:
    """The error of the operation that made a multi fail, or OK."""
    for kind, done, _, error in struct.iter_unpack(">i?ii", body[:len(body) // 13 * 13]):
        if kind != -1 or done:
            break
        if error not in (OK, ROLLED_BACK):
            return error
    return OK
