#!/usr/bin/env python3
"""Sends hostile inputs to a cluster of its own: over HTTP, gRPC, QUIC and the peers' port.

    pip install -r tests/hostile/requirements.txt
    tests/hostile/run.py target/release/nethical --inputs 1000000

It fails if a node dies, panics, hangs or answers 500, if the attacker reads or changes another
tenant, if memory keeps growing, or if the audit trail does not verify afterwards. The cluster's
directory then stays, with the inputs at fault.
A seed repeats the draws, but not the keys, ids and timing of a cluster.
"""

import argparse
import asyncio
import logging
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from contextlib import closing
from pathlib import Path

import over_grpc
import over_http
import over_quic
from cluster import NODES, Cluster
from rng import SeededRng
from victim import CANARY

# Each attack has its share of all inputs, and a number of connections at a time.
OUTSIDERS = {
    "http": (over_http.any_route, 0.20, 24),
    "http framing": (over_http.broken, 0.005, 4),
    "http tail": (over_http.tail, 0.0005, 4),
    "grpc": (over_grpc.any_method, 0.03, 2),
    "quic": (over_quic.client, 0.49, 3),
    "datagrams": (over_quic.datagrams, 0.072, 1),
    "strangers": (over_quic.stranger, 0.0005, 4),
}
# These may read and change everything, so they come last.
ROOT = {"admin token": (over_http.as_root, 0.002, 24)}
MEMBERS = {"member": (over_quic.member, 0.20, 6)}
WRONG_ANSWERS = {"500", "hangs", "admitted", "panicked"}
ROUNDS = 8
# What a node may gain in the second half of a phase: for threads and caches, and for each record,
# whose request it remembers for an hour (docs/operations/administration.md).
SLACK_MB, RECORD_MB = 64, 0.002


class Run:
    def __init__(self, cluster, inputs, seed):
        self.cluster, self.inputs, self.seed = cluster, inputs, seed
        self.answers, self.findings = defaultdict(Counter), Counter()
        self.begun = time.monotonic()

    def total(self):
        return sum(answers.total() for answers in self.answers.values())

    def find(self, what, *evidence):
        self.findings[what] += 1
        if self.findings[what] <= 100:
            with open(self.cluster.directory / "findings", "a") as file:
                print(what, *evidence, sep="\n  ", file=file)

    async def attack(self, name, attack, goal, seed):
        rng = SeededRng(f"{self.seed} {name} {seed}", self.cluster.known)
        while self.answers[name].total() < goal and all(self.cluster.memory()):
            async for sent, kind, answer in attack(self.cluster, rng):
                self.answers[name][kind] += 1
                if kind in WRONG_ANSWERS:
                    self.find(f"{name}: {kind}", sent, answer)
                if name in OUTSIDERS and CANARY.encode() in answer:
                    self.find(f"{name}: an answer tells of the victim", sent, answer)

    async def phase(self, title, attacks, rounds):
        """Returns the memory of the nodes after each round, without what records may take."""
        history = []
        for number in range(1, rounds + 1):
            await asyncio.gather(*(
                self.attack(name, attack, self.inputs * share * number / rounds, (number, each))
                for name, (attack, share, connections) in attacks.items()
                for each in range(connections)
            ))
            memory, seconds = self.cluster.memory(), time.monotonic() - self.begun
            print(f"{title} {number}: {self.total():,} inputs, {seconds:.0f} s, RSS {memory} MB")
            allowed = RECORD_MB * self.cluster.records()
            history.append([megabytes - allowed for megabytes in memory])
        return history

    def check_growth(self, history):
        for node, sizes in zip(NODES, zip(*history)):
            if (gain := min(sizes[-2:]) - max(sizes[:ROUNDS // 2])) > SLACK_MB:
                self.find(f"node {node} keeps growing: {gain:.0f} MB beyond its records")

    async def all_phases(self):
        before = self.cluster.victim.state()
        self.check_growth(await self.phase("outsiders", OUTSIDERS, ROUNDS))
        for name, after in self.cluster.victim.state().items():
            if after != before[name]:
                self.find(f"the victim has changed: {name}", before[name], after)
        self.cluster.invite(2)
        await self.phase("admin token", ROOT, 1)
        self.check_growth(await self.phase("members", MEMBERS, ROUNDS))

    def report(self):
        for panic in self.cluster.panics():
            self.find(panic)
        if not all(self.cluster.memory()):
            self.find("a node is dead")
        for name, answers in self.answers.items():
            kinds = ", ".join(f"{kind}: {count}" for kind, count in answers.most_common())
            print(f"{name:>12} {answers.total():>7}  {kinds}")
        for what, count in self.findings.items():
            print(f"FOUND ({count}) {what}")


def options():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.add_argument("binary", help="nethical, built from these sources")
    parser.add_argument("--inputs", type=int, default=100_000, help="send at least this many")
    parser.add_argument("--seed", type=int, default=secrets.randbits(32))
    parser.add_argument("--port", type=int, default=23_000, help="nodes listen up to 113 above it")
    return parser.parse_args()


def main():
    chosen, directory = options(), Path(tempfile.mkdtemp(prefix="nethical-hostile-"))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    logging.getLogger("quic").setLevel(logging.ERROR)
    sys.stdout.reconfigure(line_buffering=True)
    print(f"seed {chosen.seed}, logs and findings in {directory}")
    with closing(Cluster(chosen.binary, directory, chosen.port)) as cluster:
        cluster.prepare()
        run = Run(cluster, chosen.inputs, chosen.seed)
        try:
            asyncio.run(run.all_phases())
        finally:
            run.report()
    verify = [chosen.binary, "audit", "verify", "--data", directory]
    if subprocess.run(verify, stdout=subprocess.DEVNULL).returncode or run.findings:
        sys.exit(1)
    shutil.rmtree(directory)
    print(f"nothing found in {run.total():,} inputs")


if __name__ == "__main__":
    main()
