"""The table of all integrations: their guides, their drivers, and the cases that they cannot support.

Declare a case unsupported only if the integration's protocol or position rules it out, never because of a bug.
The suite checks that such a case really fails. The reasons appear in docs/README.md.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from cases import (
    APPROVAL,
    GROUPS,
    HOLD,
    OBSERVE_MODE,
    OUTAGE,
    REDACTED_RESULT,
    SESSION,
    SUMMED_LIMIT,
    USER,
    Case,
    result_is_withheld,
)
from drivers import agentgateway, apis, envoy, faulty, forward_auth, guard, hooks, litellm_proxy, python_sdk
from drivers.driver import Driver
from drivers.typescript_sdk import typescript_driver

#: The groups of drivers, named after the parts of `.ci/run` that install their software.
DEFAULT, EXTERNAL, FRAMEWORKS = GROUP_NAMES = ("default", "integrations", "frameworks")


@dataclass(frozen=True)
class Variant:
    """One way to use an integration."""

    name: str
    driver: type[Driver]
    group: str = DEFAULT


@dataclass(frozen=True)
class Integration:
    title: str
    #: A link, relative to docs/how-to/connect.
    guide: str
    variants: list[Variant]
    unsupported: dict[Case, str] = field(default_factory=dict)
    #: Checks that replace `Case.run_unsupported` for this integration.
    fails_closed: dict[Case, Callable] = field(default_factory=dict)


def without_user(reason):
    return {USER: reason, GROUPS: reason}


ONE_PERSON = without_user("A hook or a local guard serves one person, whom the agent's name identifies.")
MODEL_CALLS_ONLY = {SUMMED_LIMIT: "Nethical sees model calls, but not the arguments of tools."}
NO_MESSAGES = {REDACTED_RESULT: "The messages of a model call are not sent to Nethical."}
WHOLE_MESSAGES = {
    REDACTED_RESULT: "The default policy rejects a prompt or response with a secret, instead of redacting it."
}
REQUESTS_ONLY = {REDACTED_RESULT: "The protocol authorizes requests, and carries no responses."}
AGENTGATEWAY_GUIDE = "../../reference/proxy-callers.md#agentgateway"

INTEGRATIONS = [
    Integration("HTTP API", "http.md", [Variant("http", apis.Http), Variant("http-batch", apis.HttpBatch)]),
    Integration(
        "`nethical submit`, with the Rust SDK over QUIC",
        "http.md#submit-a-batch-of-actions",
        [Variant("quic", apis.Quic)],
        {REDACTED_RESULT: "The command prints only verdicts. The Rust SDK itself returns redacted content."},
    ),
    Integration(
        "Python functions and MCP servers",
        "python.md",
        [
            Variant("python", python_sdk.Function),
            Variant("python-async", python_sdk.AsyncFunction),
            Variant("python-mcp", python_sdk.McpServer, FRAMEWORKS),
        ],
    ),
    Integration(
        "TypeScript functions, MCP servers and the Vercel AI SDK",
        "typescript.md",
        [
            Variant("typescript", typescript_driver("function")),
            Variant("typescript-mcp-1", typescript_driver("mcpServer1"), FRAMEWORKS),
            Variant("typescript-mcp-2", typescript_driver("mcpServer2"), FRAMEWORKS),
            Variant("typescript-vercel-ai", typescript_driver("vercelAi"), FRAMEWORKS),
        ],
    ),
    Integration(
        "LangChain and LangGraph",
        "langchain.md",
        [
            Variant("python-langchain", python_sdk.LangChain, FRAMEWORKS),
            Variant("python-langgraph", python_sdk.LangGraph, FRAMEWORKS),
            Variant("typescript-langchain", typescript_driver("langchain"), FRAMEWORKS),
        ],
    ),
    Integration(
        "OpenAI Agents SDK",
        "openai-agents.md",
        [
            Variant("python-openai-agents", python_sdk.OpenAiAgents, FRAMEWORKS),
            Variant("typescript-openai-agents", typescript_driver("openaiAgents"), FRAMEWORKS),
        ],
    ),
    Integration(
        "OpenAI and Anthropic clients",
        "model-clients.md",
        [
            Variant("python-openai", python_sdk.OpenAiClient, FRAMEWORKS),
            Variant("python-anthropic", python_sdk.AnthropicClient, FRAMEWORKS),
            Variant("typescript-openai", typescript_driver("openaiClient"), FRAMEWORKS),
            Variant("typescript-anthropic", typescript_driver("anthropicClient"), FRAMEWORKS),
        ],
        MODEL_CALLS_ONLY | NO_MESSAGES,
    ),
    Integration(
        "LiteLLM",
        "litellm.md",
        [Variant("litellm", litellm_proxy.LiteLlm, FRAMEWORKS)],
        {GROUPS: "LiteLLM knows only the id of an end user."} | MODEL_CALLS_ONLY | NO_MESSAGES,
    ),
    Integration("Claude Code", "claude-code.md", [Variant("claude-code", hooks.ClaudeCode)], ONE_PERSON),
    Integration(
        "Codex and Gemini CLI", "codex.md", [Variant("codex", hooks.Codex), Variant("gemini", hooks.Gemini)], ONE_PERSON
    ),
    Integration("Copilot CLI", "codex.md", [Variant("copilot", hooks.Copilot)], ONE_PERSON),
    Integration("MCP guard, local server", "mcp.md", [Variant("guard-stdio", guard.Stdio)], ONE_PERSON),
    Integration("MCP guard, HTTP server", "mcp.md#guard-an-http-server", [Variant("guard-http", guard.Http)]),
    Integration("Envoy", "envoy.md", [Variant("envoy", envoy.Envoy, EXTERNAL)], REQUESTS_ONLY),
    Integration(
        "nginx, Caddy and Traefik",
        "nginx.md",
        [Variant("forward-auth", forward_auth.ForwardedHeaders), Variant("nginx", forward_auth.Nginx, EXTERNAL)],
        {SUMMED_LIMIT: "The proxy does not send the body, which contains the arguments."} | REQUESTS_ONLY,
    ),
    Integration("agentgateway, MCP checks", AGENTGATEWAY_GUIDE, [Variant("agentgateway-mcp", agentgateway.McpChecks)]),
    Integration(
        "agentgateway, guardrail webhook",
        AGENTGATEWAY_GUIDE,
        [Variant("agentgateway-webhook", agentgateway.Webhook)],
        MODEL_CALLS_ONLY | WHOLE_MESSAGES,
        fails_closed={REDACTED_RESULT: result_is_withheld},
    ),
    Integration("OPA clients", "opa.md", [Variant("opa", apis.Opa)], REQUESTS_ONLY),
    Integration("AuthZEN clients", "authzen.md", [Variant("authzen", apis.AuthZen)]),
    Integration(
        "The API of V1B3hR/nethical", "http.md#use-the-api-of-v1b3hrnethical", [Variant("legacy", apis.Legacy)]
    ),
]

#: The pages in docs/how-to/connect that describe no integration.
OTHER_GUIDES = ["installation.md", "sandbox.md"]

#: The cases that must detect each planted bug.
PLANTED_BUGS = {
    faulty.IgnoresDenials: [USER, GROUPS, SESSION, HOLD, OBSERVE_MODE, SUMMED_LIMIT, APPROVAL],
    faulty.DeniesEverything: [USER, GROUPS, SESSION, HOLD, OBSERVE_MODE, SUMMED_LIMIT, APPROVAL, REDACTED_RESULT],
    faulty.SharesOneUser: [USER, GROUPS],
    faulty.SharesOneSession: [SESSION],
    faulty.MisreportsAmounts: [SUMMED_LIMIT],
    faulty.DecidesTwice: [HOLD, SUMMED_LIMIT, APPROVAL],
    faulty.IgnoresRedaction: [REDACTED_RESULT],
    faulty.ShowsUninspectedResults: [OUTAGE],
    faulty.FailsOpen: [OUTAGE],
}
