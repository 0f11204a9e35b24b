"""Reads the types of all messages from the Rust sources, so that new ones are fuzzed unasked.

A layout is a pair of a form and its parts:
("number", bytes), ("bool", 1), ("text", 8), ("map", 8), ("list", type), ("box", type),
("record", [(field, type)]) or ("choice", [type of each variant]).
"""

import re
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CRATES = ["protocol", "cluster"]
CLIENT_KINDS = {1: "DecideV1", 4: "SettleV1", 6: "IdentifyV1"}
RAFT_KINDS = {16: "AppendV1", 17: "AskVoteV1", 18: "AskVoteV1", 19: "TransferV1", 20: "ChunkV1"}


@cache
def source():
    files = [file for crate in CRATES for file in sorted((ROOT / crate).rglob("*.rs"))]
    return re.sub(r"(?m)^\s*//.*", "", "\n".join(file.read_text() for file in files))


def peer_kinds():
    """The type of each kind of frame that a member may send, without those of Raft."""
    found = re.findall(r"impl Question for (\w+) \{[^}]*?KIND: u16 = (\d+)", source())
    return {48: "ForwardV1"} | {int(kind): name for name, kind in found}


def parts(text):
    """Splits what is inside of the bracket with which a text begins at its own commas."""
    depth, start, found = 0, 1, []
    for at, letter in enumerate(text):
        depth += (letter in "([{<") - (letter in ")]}>")
        if depth == 0 or (depth, letter) == (1, ","):
            found.append(re.sub(r"(?s)#\[.*?\]\s|\bpub(\(\w+\))? ", "", text[start:at]).strip())
            start = at + 1
        if depth == 0:
            break
    return [part for part in found if part]


def declared(name):
    """The layout of a type that the sources declare."""
    if found := re.search(rf"numeric_id! {{\s*{name}\((\w+)\)", source()):
        return layout(found[1])
    found = re.search(rf"(struct|enum) {name} ?(?=[({{])", source())
    if not found:
        raise LookupError(f"layouts.py does not find the type {name}")
    inside = parts(source()[found.end():])
    if found[1] == "enum":
        return "choice", [re.sub(r"^\w+ ?(=.*)?", "", variant) or "()" for variant in inside]
    return layout(f"({','.join(inside)})")


@cache
def layout(name):
    if name[0] in "({":
        fields = [re.match(r"(?s)(?:(\w+): )?(.*)", part) for part in parts(name)]
        return "record", [field.groups("") for field in fields]
    if found := re.fullmatch(r"\[(.+); (\d+)\]", name):
        return "record", [("", found[1])] * int(found[2])
    if found := re.fullmatch(r"[uif](\d+)", name):
        return "number", int(found[1]) // 8
    outer, _, inner = name.removesuffix(">").partition("<")
    known = {
        "bool": ("bool", 1),
        "String": ("text", 8),
        "BTreeMap": ("map", 8),
        "Vec": ("list", inner),
        "Box": ("box", inner),
        "Option": ("choice", ["()", inner]),
    }
    return known.get(outer) or declared(outer.split("::")[-1])


@cache
def size(name):
    """Bytes of a value without those that it points to. The project's rkyv does not align."""
    form, inside = layout(name)
    if form == "record":
        return sum(size(kind) for _, kind in inside)
    if form == "choice":
        return 1 + max(map(size, inside))
    return {"list": 8, "box": 4}.get(form, inside)
