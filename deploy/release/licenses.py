"""Merges the JSON reports of cargo-about for several workspaces, and prints each licence text once."""

import json
import sys
from collections import defaultdict
from pathlib import Path

crates = defaultdict(set)
for report in sys.argv[1:]:
    for licence in json.loads(Path(report).read_text())["licenses"]:
        for user in licence["used_by"]:
            crates[licence["id"], licence["text"]].add("{name} {version}".format(**user["crate"]))

print("Nethical includes the following Rust crates. Their source code is available from the Rust package registry.")
for (name, text), users in sorted(crates.items()):
    print(f"\n-----------\n\nThese crates are used under the licence {name}:\n")
    print("\n".join(f" - {user}" for user in sorted(users)))
    print(f"\n{text.strip()}")
print("\n-----------\n\nThe web console and the documentation are built from the following packages.\n")
