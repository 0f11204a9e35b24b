"""The victim tenant, whose data the attacker must not be able to read or change.

The attacker knows the victim's name, its agent `clerk` and its ids. The victim's other data
contains the string CANARY, so that a leak can be detected in any response.
"""

import asyncio

CANARY = "canary7f3e"
STATE = ["limits", "keys", "holds", "approvals", "audit/legal-holds"]


class Victim:
    def __init__(self, cluster):
        self.ask = ask = cluster.ask
        ask("PUT", "/v1/tenants/victim", {"home": "us-east-1"})
        self.key = cluster.create_key("victim", "gateway", CANARY)
        limit = {"tenant": "victim", "key": ["agent"], "kind": "lifetime", "cap": 10**9}
        for name in ("clerk", CANARY):
            ask("PUT", "/v1/limits", limit | {"id": name, "unit": CANARY})
        ask("POST", "/v1/audit/legal-holds", {"tenant": "victim", "reason": CANARY})
        self.decisions = [
            self.decide(agent, command)["decision_id"]
            for agent in ("clerk", "bot-0", CANARY)
            for command in ("echo", "npm publish")
        ]
        ask("POST", "/v1/agents/victim/bot-0/quarantine", {"reason": CANARY, "ttl_s": 86_400})

    def decide(self, agent, command):
        action = {"agent_id": agent, "session": CANARY, "kind": "tool_call", "name": "Bash"}
        action["args"] = {"command": f"{command} {CANARY}"}
        return self.ask("POST", "/v1/decisions", action, self.key)

    async def work(self):
        """Adds a decision to the audit trail. If the request is refused, the run fails."""
        await asyncio.sleep(0.05)
        await asyncio.to_thread(self.decide, CANARY, "echo")

    def state(self):
        """Returns the state that only the victim's own credentials may change."""
        state = {name: self.ask("GET", f"/v1/{name}?tenant=victim") for name in STATE}
        tenants = self.ask("GET", "/v1/tenants")
        agents = self.ask("GET", "/v1/agents?tenant=victim")["agents"]
        return state | {
            "settings": [each for each in tenants if each["tenant"] == "victim"],
            "agents": len(agents),
            "trail": self.ask("GET", "/v1/audit/entries?tenant=victim&agent=clerk")["entries"],
            "policy": self.ask("GET", "/v1/policy")["digest"],
        }
