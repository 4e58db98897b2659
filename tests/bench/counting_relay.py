"""Relays ZooKeeper connections with a delay, and counts their requests and bytes."""

import asyncio
import struct
import threading
from dataclasses import dataclass

# The transaction IDs of pings and of other housekeeping are negative.
FIRST_XID = 0


@dataclass(frozen=True)
class Traffic:
    requests: int = 0
    bytes: int = 0

    def __sub__(self, earlier: Traffic) -> Traffic:
        return Traffic(self.requests - earlier.requests, self.bytes - earlier.bytes)


class CountingRelay:
    """It delays the requests by a whole round trip, and the replies not at all."""

    def __init__(self, server: str, round_trip: float) -> None:
        self.host, _, self.port = server.rpartition(":")
        self.round_trip = round_trip
        self.traffic = Traffic()
        self.loop = asyncio.new_event_loop()
        listener = self.loop.run_until_complete(asyncio.start_server(self.join, "127.0.0.1", 0, backlog=1000))
        self.address = f"127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    async def join(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        from_server, to_server = await asyncio.open_connection(self.host, self.port)
        await asyncio.gather(self.requests(from_client, to_server), self.replies(from_server, to_client), return_exceptions=True)

    async def requests(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        pending = bytearray()
        try:
            while data := await reader.read(1 << 18):
                pending += data
                count = at = 0
                while len(pending) >= at + 8:
                    length, xid = struct.unpack_from(">ii", pending, at)
                    if len(pending) < at + 4 + length:
                        break
                    count, at = count + (xid > FIRST_XID), at + 4 + length
                del pending[:at]
                self.traffic = Traffic(self.traffic.requests + count, self.traffic.bytes + len(data))
                self.loop.call_later(self.round_trip, self.send, writer, data)
        finally:
            self.loop.call_later(2 * self.round_trip, writer.close)

    async def replies(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while data := await reader.read(1 << 18):
                self.traffic = Traffic(self.traffic.requests, self.traffic.bytes + len(data))
                self.send(writer, data)
        finally:
            writer.close()

    @staticmethod
    def send(writer: asyncio.StreamWriter, data: bytes) -> None:
        if not writer.is_closing():
            writer.write(data)
