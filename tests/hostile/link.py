"""A QUIC connection that pipelines many frames on one stream and collects the responses."""

import asyncio
import ssl
from contextlib import asynccontextmanager, suppress

from aioquic.asyncio import QuicConnectionProtocol
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from aioquic.quic.events import ConnectionTerminated, StreamDataReceived

from cluster import HOST
from frames import HEADER, frame

# Use large datagrams, because loopback supports them and Python has a high cost per datagram.
DATAGRAM_BYTES = 1_450


class Link(QuicConnectionProtocol):
    def __init__(self, connection):
        super().__init__(connection)
        self.unread, self.answers, self.expected = bytearray(), {}, 0
        self.done = asyncio.Event()

    def quic_event_received(self, event):
        if isinstance(event, ConnectionTerminated):
            self.done.set()
        if isinstance(event, StreamDataReceived):
            self.unread += event.data
            self.take_answers()

    def take_answers(self):
        while len(self.unread) >= HEADER.size:
            _, _, kind, length, number, _ = HEADER.unpack_from(self.unread)
            if len(self.unread) < (end := HEADER.size + length):
                return
            self.answers[number] = kind, bytes(self.unread[HEADER.size:end])
            del self.unread[:end]
            if len(self.answers) - (0 in self.answers) == self.expected:
                self.done.set()

    def send(self, data):
        self._quic.send_stream_data(0, data)
        self.transmit()

    async def ask(self, calls, timeout_s):
        """Sends (kind, body) pairs. Returns (frame, response kind, response body) for each pair."""
        frames = {number: frame(*call, number) for number, call in enumerate(calls, 1)}
        self.expected = len(frames)
        self.send(b"".join(frames.values()))
        with suppress(TimeoutError):
            await asyncio.wait_for(self.done.wait(), timeout_s)
        return [(sent, *self.answers.get(number, (None, b""))) for number, sent in frames.items()]


def connection(protocol, identity=(None, None)):
    settings = QuicConfiguration(alpn_protocols=[protocol], verify_mode=ssl.CERT_NONE)
    settings.server_name, settings.max_datagram_size = "localhost", DATAGRAM_BYTES
    settings.certificate, settings.private_key = identity
    return QuicConnection(configuration=settings)


@asynccontextmanager
async def linked(port, quic):
    loop = asyncio.get_running_loop()
    transport, link = await loop.create_datagram_endpoint(lambda: Link(quic), (HOST, 0))
    try:
        link.connect((HOST, port))
        yield link
    finally:
        link.close()
        transport.close()
