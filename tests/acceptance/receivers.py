"""Receives webhook and email notifications using third-party libraries.

Usage: receivers.py SECRET FLAG

Prints the ports of the webhook server and the SMTP server, and then one line of JSON for each correctly
signed webhook and each email. The webhook server responds with 503 while the file FLAG exists. The script
exits when its standard input is closed.
"""

import asyncio
import email
import email.policy
import json
import os
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from aiosmtpd.smtp import SMTP
from standardwebhooks import Webhook

SECRET, FLAG = sys.argv[1:]


def emit(value):
    os.write(1, f"{json.dumps(value)}\n".encode())


class Webhooks(BaseHTTPRequestHandler):
    def do_POST(self):
        body, is_down = self.rfile.read(int(self.headers["content-length"])), os.path.exists(FLAG)
        if not is_down:
            emit({"webhook": Webhook(SECRET).verify(body, dict(self.headers))})
        self.send_response(503 if is_down else 204)
        self.end_headers()

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 64


class Mails:
    async def handle_DATA(self, server, session, envelope):
        message = email.message_from_bytes(envelope.content, policy=email.policy.default)
        emit({"mail": {"to": envelope.rcpt_tos, "subject": message["subject"], "text": message.get_content()}})
        return "250 OK"


async def main():
    webhooks = Server(("127.0.0.1", 0), Webhooks)
    threading.Thread(target=webhooks.serve_forever, daemon=True).start()
    mails = await asyncio.get_running_loop().create_server(lambda: SMTP(Mails(), hostname="test"), "127.0.0.1", 0)
    emit({"ports": {"http": webhooks.server_port, "smtp": mails.sockets[0].getsockname()[1]}})
    await asyncio.to_thread(sys.stdin.read)


asyncio.run(main())
