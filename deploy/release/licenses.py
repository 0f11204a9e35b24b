"""Merges the JSON reports of cargo-about for several workspaces, and prints each licence text once.

cargo-about prints one text for each licence of a crate. This script adds the crates' NOTICE files (Apache License
2.0, section 4d), the licences of their bundled C libraries, and the authors of crates that have no licence file.
"""

import json
import re
import sys
from collections import defaultdict
from pathlib import Path


def notices(crate):
    """Returns the texts of a crate's NOTICE files, and of the licence files in its subdirectories."""
    root = Path(crate["manifest_path"]).parent
    bundled = [path for path in root.glob("*/**/*") if path.name.upper().startswith(("LICENSE", "NOTICE"))]
    return [path.read_text(errors="replace") for path in [*root.glob("NOTICE*"), *bundled] if path.is_file()]


crates = defaultdict(set)
for report in sys.argv[1:]:
    for licence in json.loads(Path(report).read_text())["licenses"]:
        is_template = re.search(r"<(year|owner|copyright holders)>", licence["text"], re.IGNORECASE)
        for user in licence["used_by"]:
            crate = user["crate"]
            name = f"{crate['name']} {crate['version']}"
            authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
            credit = f"{name}, copyright {authors}" if is_template else name
            crates[f"are used under the licence {licence['id']}", licence["text"]].add(credit)
            for text in notices(crate):
                crates["include this notice", text].add(name)

print("Nethical includes the following Rust crates. Their source code is available from the Rust package registry.")
for (title, text), users in sorted(crates.items()):
    print(f"\n-----------\n\nThese crates {title}:\n")
    print("\n".join(f" - {user}" for user in sorted(users)))
    print(f"\n{text.strip()}")
print("\n-----------\n\nThe web console and the documentation are built from the following packages.\n")
