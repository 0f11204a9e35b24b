"""Drivers for `nethical hook run`. Each one sends a coding agent's events, and obeys the responses as that agent does.

A coding agent runs the tool unless it gets the denial that it understands. `tests/agents` tests the real
agents.
"""

import json
import uuid

from drivers.driver import Driver
from shop import TOOL

MCP_TOOL = f"mcp__shop__{TOOL}"


class Hook(Driver):
    coding_agent: str
    before_event = "PreToolUse"
    after_event = "PostToolUse"

    def call(self, call):
        event = self.event(call)
        denial = self.denial(self.run_hook(call, event | {"hook_event_name": self.before_event}))
        if denial is not None:
            return denial
        result = self.shop.refund(**call.args)
        response = self.run_hook(call, event | {"hook_event_name": self.after_event, "tool_response": result})
        return self.shown_result(response, result)

    def run_hook(self, call, event):
        arguments = ["hook", "run", self.coding_agent, "--agent", call.agent, "--endpoint", self.node.url]
        done = self.node.run([*arguments, "--token-variable", "NETHICAL_TOKEN"], self.node.agent_key, json.dumps(event))
        return json.loads(done.stdout)

    def event(self, call):
        return {
            "session_id": call.session,
            "cwd": str(self.node.home),
            "tool_name": MCP_TOOL,
            "tool_input": call.args,
            "tool_use_id": f"call_{uuid.uuid4().hex}",
        }

    def denial(self, response):
        """Returns the reason if the response stops the tool, and otherwise `None`."""
        return permission_denial(response.get("hookSpecificOutput", {}))

    def shown_result(self, response, result):
        """Returns the text that the model reads after the tool has run."""
        raise NotImplementedError


def permission_denial(output):
    if output.get("permissionDecision") == "deny":
        return output["permissionDecisionReason"]
    return None


class ClaudeCode(Hook):
    coding_agent = "claude-code"

    def event(self, call):
        # In this mode, an approval comes from the cluster instead of the terminal.
        return super().event(call) | {"permission_mode": "dontAsk"}

    def shown_result(self, response, result):
        return response.get("hookSpecificOutput", {}).get("updatedToolOutput", result)


class Codex(Hook):
    coding_agent = "codex"

    def shown_result(self, response, result):
        return response["reason"] if response.get("decision") == "block" else result


class Gemini(Hook):
    coding_agent = "gemini"
    before_event = "BeforeTool"
    after_event = "AfterTool"

    def event(self, call):
        mcp_context = {"server_name": "shop", "tool_name": TOOL}
        return {"session_id": call.session, "tool_name": TOOL, "tool_input": call.args, "mcp_context": mcp_context}

    def denial(self, response):
        return response["reason"] if response.get("decision") == "deny" else None

    def shown_result(self, response, result):
        return self.denial(response) or result


class Copilot(Hook):
    coding_agent = "copilot"
    before_event = "preToolUse"
    after_event = "postToolUse"

    def event(self, call):
        return {"sessionId": call.session, "toolName": TOOL, "toolArgs": json.dumps(call.args)}

    def denial(self, response):
        return permission_denial(response)

    def shown_result(self, response, result):
        return response.get("modifiedResult", {}).get("textResultForLlm", result)
