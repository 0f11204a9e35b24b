"""Builds frames (see `protocol/src/frame.rs`) with valid rkyv bodies of any message type."""

import struct

from crc32c import crc32c

from layouts import layout, size

HEADER = struct.Struct("<4sHHIII")
EMPTY_MAP = struct.pack("<iI", 1, 0)


def frame(kind, body, number=0):
    covered = HEADER.pack(b"NTHL", 1, kind, len(body), number, 0)[:16]
    return covered + struct.pack("<I", crc32c(covered + body)) + body


def draw(rng, name, **fixed):
    """Returns a random body of the type `name`. `fixed` overrides string and number fields."""
    archive = Archive(rng, fixed)
    archive.place(archive.value(name, ""))
    return bytes(archive.written)


class Archive:
    """Writes an rkyv archive.

    A value is a list of pieces. Each piece is either bytes, or an integer that gives the target
    position of a relative pointer.
    """

    def __init__(self, rng, fixed):
        self.rng, self.fixed, self.written = rng, fixed, bytearray()

    def place(self, pieces):
        """Writes a value, and returns its position."""
        start = len(self.written)
        for piece in pieces:
            is_pointer = isinstance(piece, int)
            self.written += struct.pack("<i", piece - len(self.written)) if is_pointer else piece
        return start

    def value(self, name, field):
        form, inside = layout(name)
        match form:
            case "text":
                return self.text(self.fixed.get(field, self.rng.text(field)).encode())
            case "number":
                number = self.fixed.get(field, self.rng.number())
                return [(number % 256**inside).to_bytes(inside, "little")]
            case "bool":
                return [bytes([self.rng.one_in(4)])]
            case "record":
                return [piece for own, kind in inside for piece in self.value(kind, own or field)]
            case "choice":
                tag = self.rng.pick(range(len(inside)))
                padding = bytes(size(name) - 1 - size(inside[tag]))
                return [bytes([tag]), *self.value(inside[tag], field), padding]
            case "list":
                count = self.rng.pick([0, 1, 1, 1, 2])
                items = [piece for _ in range(count) for piece in self.value(inside, field)]
                return [self.place(items), struct.pack("<I", count)]
            case "map":
                return [EMPTY_MAP]
            case "box":
                return [self.place(self.value(inside, field))]

    def text(self, data):
        """Encodes a string.

        Up to 8 bytes are stored inline. A longer string is stored as a length and a pointer, and
        the pointer is relative to the position of the length.
        """
        if len(data) <= 8:
            return [data.ljust(8, b"\xff")]
        length = len(data) & 0x3F | 0x80 | len(data) >> 6 << 8
        return [struct.pack("<I", length), self.place([data]) + 4]
