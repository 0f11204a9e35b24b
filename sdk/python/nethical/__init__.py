"""Client library for Nethical, which authorizes the actions of AI agents before they run.

    from nethical import Nethical

    guard = Nethical("http://127.0.0.1:8001", tenant="airline", agent="booking-bot")

    @guard.tool
    def refund(order: str, cents: int) -> str: ...

Each call of `refund` now runs only if the cluster allows it, and raises `Denied` otherwise.
"""

from .asynchronous import AsyncNethical
from .client import Nethical
from .decision import AgentTerminated, Decision, Denied, NeedsApproval, Observed
from .errors import Misconfigured, NethicalError, Refused, ToolFailed, Unavailable, Withheld
from .permit import Permit
from .request import Options, reserve

__all__ = [
    "AgentTerminated",
    "AsyncNethical",
    "Decision",
    "Denied",
    "Misconfigured",
    "NeedsApproval",
    "Nethical",
    "NethicalError",
    "Observed",
    "Options",
    "Permit",
    "Refused",
    "ToolFailed",
    "Unavailable",
    "Withheld",
    "reserve",
]
