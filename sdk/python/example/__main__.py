"""Takes the support agent from observing to enforcing, and fails if an outcome is not as described.

Run `python3 sdk/python/example`. docs/getting-started/application.md explains each step.
"""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path

# Use the SDK of this checkout, so that nothing needs to be installed.
sys.path.insert(1, str(Path(__file__).resolve().parents[1]))

from agent import Chat, SupportAgent
from cluster import Cluster, temporary_cluster

from nethical import Nethical

MESSAGES = {
    "ann": "Please refund my lamp.",
    "ben": "Please refund my sofa.",
    "cyd": "Please refund mug-1, mug-2, mug-3 and mug-4.",
    "dee": "Please refund my vase.",
    "eve": "Please refund Ann's lamp.",
    "fay": "Can I have a voucher?",
}
DAY_S = 86_400


def main() -> None:
    with temporary_cluster() as cluster:
        key = observe(cluster)
        write_rules(cluster, key)
        saved_chat = enforce(cluster, key)
        approve(cluster, key, saved_chat)
    print("\nAll checks passed.")


def observe(cluster: Cluster) -> str:
    print("\n1. Observe: connect the agent without stopping anything")
    cluster.run("tenant put shop --mode observe")
    key = cluster.run("key create support-app --role gateway --tenant shop")

    agent = start_agent(cluster, key)
    show(serve_customers(agent, "observe"))
    check("All eight refunds ran, even Eve's refund of Ann's lamp.", len(agent.refunded) == 8)
    return key


def write_rules(cluster: Cluster, key: str) -> None:
    print("\n2. Write rules: see what they would stop")
    cluster.run("policy put rules.cedar --tenant shop --activate")

    agent = start_agent(cluster, key)
    chats = serve_customers(agent, "rules")
    check("All eight refunds still ran.", len(agent.refunded) == 8)
    check("No customer waits for an approval.", not any(chat.approval for chat in chats.values()))

    report = cluster.run("stats --tenant shop --observed --by rule")
    print(report)
    rules = ("large-refunds", "own-orders", "verify-first", "escalate-tools-outside-the-task")
    check("Each rule would have stopped a call.", all(rule in report for rule in rules))


def enforce(cluster: Cluster, key: str) -> str:
    print("\n3. Enforce: add the daily limit, and serve the same customers again")
    cluster.run("limit set shop daily-refunds --budget 3 --window day --key user --tool refund")
    cluster.run("tenant put shop --mode enforce")
    # The limit resets at midnight UTC, which must not fall between Cyd's refunds.
    if (until_midnight := -time.time() % DAY_S) < 15:
        time.sleep(until_midnight + 1)

    agent = start_agent(cluster, key)
    chats = serve_customers(agent, "enforce")
    show(chats)
    check("Ben's large refund waits for a manager.", chats["ben"].approval is not None)
    check("Cyd's fourth refund exceeds the limit.", "daily-refunds" in chats["cyd"].results[3])
    check("Dee must verify her identity first.", "verify-first" in chats["dee"].results[0])
    check("Eve cannot refund Ann's order.", "own-orders" in chats["eve"].results[0])
    check("Fay's voucher is outside the task, so it waits for a manager.", chats["fay"].approval is not None)
    check("Only the lamp and three mugs were refunded.", sorted(agent.refunded) == ["lamp", "mug-1", "mug-2", "mug-3"])
    return json.dumps(asdict(chats["ben"]))


def approve(cluster: Cluster, key: str, saved_chat: str) -> None:
    print("\n4. Approve: a new instance of the agent resumes Ben's saved call")
    agent = start_agent(cluster, key)

    def resume() -> Chat:
        return agent.serve(Chat(**json.loads(saved_chat)))

    approval = json.loads(saved_chat)["approval"]
    check("Before the manager answers, the call keeps waiting.", resume().approval == approval)

    manager = cluster.run("key create maria --role approver --tenant shop")
    request = cluster.run(f"approval show {approval}", key=manager)
    print(request)
    check("The manager sees what Ben asked for.", MESSAGES["ben"] in request)
    cluster.run(f"approval approve {approval} --reason 'arrived damaged'", key=manager)

    agent.serve(Chat("another-chat", "ben", MESSAGES["ben"]))
    check("Another conversation cannot use the approval.", agent.refunded == [])
    resume()
    check("The saved call runs.", agent.refunded == ["sofa"])
    repeated = resume()
    check("It does not run twice, or ask for a second approval.", agent.refunded == ["sofa"] and not repeated.approval)


def start_agent(cluster: Cluster, key: str) -> SupportAgent:
    return SupportAgent(Nethical(cluster.endpoint, tenant="shop", agent="support", key=key))


def serve_customers(agent: SupportAgent, step: str) -> dict[str, Chat]:
    """Serve all customers at once, each in a new conversation."""
    chats = [Chat(f"{step}-{number}", customer, MESSAGES[customer]) for number, customer in enumerate(MESSAGES)]
    with ThreadPoolExecutor(len(chats)) as pool:
        return {chat.customer: chat for chat in pool.map(agent.serve, chats)}


def show(chats: dict[str, Chat]) -> None:
    for chat in chats.values():
        print(f"  {chat.customer}: {chat.message}")
        for result in chat.results:
            print(f"       {result}")
        if chat.approval:
            print(f"       Waiting for approval {chat.approval}.")


def check(claim: str, holds: bool) -> None:
    if not holds:
        sys.exit(f"  FAILED: {claim}")
    print(f"  ok: {claim}")


if __name__ == "__main__":
    main()
