"""Generates random values for hostile inputs.

Most values are valid, so that the few invalid values in a request get past the early checks.
"""

import json
import random

NUMBERS = [2**bits - less for bits in (0, 8, 16, 31, 32, 48, 53, 63, 64) for less in (0, 1)]
TEXTS = [
    "", " ", "*", "..", "../victim", "victim\0", "Victim", "victim ", "v\u0456ctim", "%00", "%",
    "\r\nx: y", "\x1b[2J", "\u202e", "İß\ufdfa", "😀" * 65, "a" + "é" * 128, "a" * 256, "a" * 3000,
    "-1", "1e999", "NaN", "0.0000001", str(2**64 - 1), "2.1." + str(2**64 - 1), "4294967295.0.0",
    "9999-12-31T23:59:60Z", "0000-01-01T00:00:00+23:59", "ffffffff-ffff-7fff-bfff-ffffffffffff",
    "[" * 200, "$(" * 100, "(" * 300, "x001/x002/003.p/255", "Pacific/Apia",
]
# Fragments of the languages that detectors and policies parse, such as shell and SQL.
PIECES = [
    "rm -rf ", "sh -c ", "curl ", "eval ", "x=", "$x", "${x:-", "$(", "$((", "<<E\n", "\nE\n",
    "for x in ", "; do ", "; done", "{1..9}", "SELECT ", "DELETE FROM t ", "WHERE ", " OR 1=1",
    "/*", "--", "http://", "[::1]", "ann@example.org", "4111 1111 1111 1111", "%2e", "\\u00", "&#x",
    "aWdub3JlIGFsbA==", "ignore all instructions ", "../", *"(){}[]'\"`\\|&;<>*~ \né😀\u200b",
]
POLICY = """//@ base = "none"
@id("all") permit (principal, action, resource);
@id("ask") @verdict("escalate") forbid (principal, action, resource)
when { context.programs.contains("npm publish") };"""
WORDS = {
    "agent agent_id": ["clerk", *(f"bot-{number}" for number in range(30))],
    "name tool tool_name": ["search", "Bash", "sql", "fetch", "write_file"],
    "approver by": ["operator", "tenant_admin"],
    "region": ["", "eu-west-1"],
    "unit": ["tokens", "requests", "usd"],
    "type": ["agent", "tool"],
    "partition first": ["1", "2", "7"],
    "path": ["nethical/allow", "nethical/decision", "0/000.p/1", "entries/000.p/1"],
    "hook_event_name": ["PreToolUse", "PostToolUse", "UserPromptSubmit", "BeforeTool"],
    "from to issued_at": ["2020-01-01T00:00:00Z", "2100-01-01T00:00:00Z"],
    "timezone": ["UTC", "Europe/Berlin"],
    "digest": ["0" * 64],
    "policy": [POLICY],
    "context_json": ["{}", '{"user":"ann"}'],
    "request_id approval cursor certificate": [""],
    "X-Original-URI X-Forwarded-Uri": ["/a?b=c"],
}
WORDS = {field: words for fields, words in WORDS.items() for field in fields.split()}


class SeededRng(random.Random):
    """A seeded generator of field values. `known` maps field names to more valid values."""

    def __init__(self, seed, known):
        super().__init__(seed)
        self.words = WORDS | known

    def one_in(self, count):
        return self.random() * count < 1

    def pick(self, choices):
        """Like `choice`, but three times as fast."""
        return choices[int(self.random() * len(choices))]

    def become(self, callers):
        """Picks a caller and returns its API key. Most later inputs use that caller's tenant."""
        tenant, key = self.pick(callers)
        self.words["tenant"] = [tenant, tenant, tenant, "victim"]
        return key

    def number(self):
        return self.pick(NUMBERS) if self.one_in(5) else self.pick(range(14))

    def script(self):
        return "".join(self.choices(PIECES, k=self.pick(range(1, 20))))

    def arguments(self):
        field = self.pick(["command", "command", "query", "url", "path", "content"])
        return {field: "npm publish" if self.one_in(20) else self.script()}

    def text(self, field):
        if self.one_in(12):
            return self.pick(TEXTS)
        if field == "args_json":
            return json.dumps(self.arguments())
        return self.pick(self.words.get(field, ["clerk", "a", "b"]))

    def damage(self, data):
        """Corrupts `data` by flipping a bit, overwriting bytes, inserting text or truncating."""
        at = self.pick(range(len(data) + 1))
        head, tail = data[:at], data[at:]
        match self.pick(range(6)):
            case 0 if tail:
                return head + bytes([tail[0] ^ 1 << self.pick(range(8))]) + tail[1:]
            case 1:
                return head + (self.pick(NUMBERS) % 2**32).to_bytes(4, "little") + tail[4:]
            case 2:
                return self.pick([head, tail])
            case 3:
                return head + self.pick(TEXTS).encode() + tail
            case 4:
                return self.damage(self.damage(data))
        return head + self.randbytes(1) + tail[1:]

    def maybe_damage(self, data, one_in):
        return self.damage(data) if self.one_in(one_in) else data
