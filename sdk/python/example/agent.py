"""A shop's support agent. One instance serves all customers, and Nethical decides each of its tool calls."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from nethical import AgentTerminated, Denied, NeedsApproval, Nethical, Withheld

ORDERS = {
    "lamp": {"owner": "ann", "amount": 40},
    "sofa": {"owner": "ben", "amount": 900},
    "vase": {"owner": "dee", "amount": 25},
    **{f"mug-{number}": {"owner": "cyd", "amount": 8} for number in range(1, 5)},
}
#: The customers who have passed the shop's identity check.
VERIFIED = {"ann", "ben", "cyd", "eve", "fay"}


@dataclass
class Chat:
    """One conversation. It is plain data, so it can be saved while it waits for an approval."""

    id: str
    customer: str
    message: str
    #: The tool results and denials that the model has read.
    results: list[str] = field(default_factory=list)
    #: The tool call that is waiting, and the id of its approval.
    paused_call: dict[str, Any] | None = None
    approval: str | None = None


def scripted_model(chat: Chat) -> dict[str, Any] | None:
    """Return the next tool call, or `None` at the end. This stands in for a model that does whatever it is asked."""
    calls = [{"tool": "refund", "args": {"order": order}} for order in ORDERS if order in chat.message]
    if "voucher" in chat.message:
        calls.append({"tool": "create_voucher", "args": {}})
    remaining = calls[len(chat.results) :]
    return remaining[0] if remaining else None


class SupportAgent:
    """The tools, and the loop that runs them for the model."""

    def __init__(self, guard: Nethical) -> None:
        self.guard = guard
        self.tools = {tool.__name__: tool for tool in (self.refund, self.create_voucher)}
        #: The orders that were really refunded.
        self.refunded: list[str] = []

    def refund(self, order: str) -> str:
        self.refunded.append(order)
        return f"Refunded the {order}."

    def create_voucher(self) -> str:
        return "Created a voucher."

    def serve(self, chat: Chat) -> Chat:
        """Start or resume a conversation. It runs until the model has finished, or a call needs approval."""

        def facts(tool: str, args: dict[str, Any]) -> dict[str, Any]:
            return {"identity_verified": chat.customer in VERIFIED, **ORDERS.get(args.get("order", ""), {})}

        is_resumed = chat.paused_call is not None
        with self.guard.scope(user=chat.customer, session=chat.id, facts=facts, tools=["refund"], fail_closed=is_resumed):
            if not is_resumed:
                self.guard.observe("prompt", chat.message, user=True).check()

            while call := chat.paused_call or scripted_model(chat):
                # A resumed call names its approval, so that it gets a final answer if the request has ended.
                tool = self.guard.tool(observe=True, approval=chat.approval)(self.tools[call["tool"]])
                try:
                    result = tool(**call["args"])
                except NeedsApproval as escalation:
                    chat.paused_call = call
                    chat.approval = escalation.decision.approval
                    break
                except AgentTerminated:
                    raise
                except (Denied, Withheld) as denial:
                    result = str(denial)
                chat.results.append(result)
                chat.paused_call = chat.approval = None
        return chat
