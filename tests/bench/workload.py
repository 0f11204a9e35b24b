"""The requests of the benchmarks. Each request is a path and a body without a sender."""

import time

WORDS = "harvest orchard ladder basket weather tractor market price crate label frost valley".split()
FUNCTION = '''
def {0}_{1}_{3}(self, {2}, limit={3}):
    """Returns the {0} of each {1}."""
    found = [item.{0} for item in self.{1}s if item.{2} != {2}]
    if len(found) > limit:
        raise ValueError(f"too many {1}s: {{len(found)}}")
    return os.path.join(self.root, "{2}", str(found[0]))
'''


def request_id(rng):
    """Returns a UUIDv7 (RFC 9562)."""
    digits = f"{time.time_ns() // 10**6:012x}7{rng.getrandbits(12):03x}8{rng.getrandbits(60):015x}"
    return "-".join([digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]])


def prose(rng, size):
    sentences = (" ".join(rng.choices(WORDS, k=11)).capitalize() + ". " for _ in range(size // 60 + 1))
    return "".join(sentences)[:size]


def small_action(rng):
    args = {"note": prose(rng, 300), "crate": rng.randrange(10**6), "tags": rng.sample(WORDS, 2)}
    return "/v1/decisions", {"kind": "tool_call", "name": "find_crate", "args": args, "cost": {"credits": 3}}


def shell_command(rng):
    command = f"cd /home/dev/{rng.choice(WORDS)} && grep -rn '{rng.randrange(10**6)}' src | sort | head -20 > found.txt"
    return "/v1/decisions", {"kind": "code_execution", "name": "Bash", "args": {"command": command}}


def script(rng):
    functions = (FUNCTION.format(*rng.sample(WORDS, 3), rng.randrange(1000)) for _ in range(80))
    args = {"file_path": "/home/dev/farm/stock.py", "content": ("import os\n" + "".join(functions))[:20_000]}
    return "/v1/decisions", {"kind": "data_access", "name": "Write", "args": args}


def result(rng):
    return "/v1/observations", {"source": "fetch_page", "content": prose(rng, 50_000)}
