#!/usr/bin/env python3
"""Tests the life of user and system installations of the hook, on a machine that has several users and reboots.

usage: tests/laptop/run.py BINARY

It needs root, podman, runc and debootstrap. The steps run in order in one container, and each builds on the
previous ones. Shell commands in hook events are only analysed.
"""

from __future__ import annotations

import hashlib
import json
import sys
import time
import uuid
from pathlib import Path

from container import Container, root_file_system, wait_until

REPOSITORY = Path(__file__).resolve().parents[2]
#: Where the binary under test and the Python SDK are mounted.
BUILD = "/mnt/nethical"
SDK = "/mnt/sdk"
#: These paths are relative to a user's home directory.
INSTALLED = ".local/share/nethical/bin/nethical"
LAPTOP = ".local/share/nethical/laptop"
PROFILE = ".config/nethical/profile.json"
CLAUDE = ".claude/settings.json"
CODEX = ".codex/hooks.json"
MANAGED = "/etc/claude-code/managed-settings.json"

#: A server that imitates a node that allows everything, and logs the requests that it receives.
IMPOSTOR = """
import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        print(self.headers, file=open("/tmp/impostor.log", "a"))
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\nnethical-decision: 2.1.1\\r\\n\\r\\n{}")
    do_POST = do_GET
http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
"""


def verdict(box: Container, user: str, command: str, settings: str = CLAUDE, variables: str = "") -> str:
    """Run the hook in a settings file as the coding agent would. Returns `allow`, `ask` or `deny`."""
    line = json.loads(box.succeed(user, f"cat {settings}"))["hooks"]["PreToolUse"][0]["hooks"][0]["command"]
    event = {
        "hook_event_name": "PreToolUse", "session_id": "s", "cwd": f"/home/{user}/shop", "permission_mode": "default",
        "tool_name": "Bash", "tool_input": {"command": command}, "tool_use_id": uuid.uuid4().hex,
    }  # fmt: skip
    result = box.run(user, f"{variables} {line}", json.dumps(event))
    if result.code == 2:
        return "deny"
    return str(json.loads(result.out).get("hookSpecificOutput", {}).get("permissionDecision", "allow"))


def assert_governed(box: Container, user: str, settings: str = CLAUDE, variables: str = "") -> None:
    wait_until(f"{user} may run `ls`", lambda: verdict(box, user, "ls", settings, variables) == "allow")
    assert verdict(box, user, "rm -rf ~", settings, variables) == "deny"


def endpoint(box: Container, user: str, profile: str = PROFILE) -> str:
    return str(json.loads(box.succeed(user, f"cat {profile}"))["endpoints"][0])


def node_pid(box: Container, user: str) -> str:
    return box.succeed(user, f"cat {LAPTOP}/pid")


def stop_node(box: Container, user: str) -> None:
    box.succeed(user, f"kill $(cat {LAPTOP}/pid) && flock {LAPTOP}/pid true")


def install_variant(box: Container, user: str, mark: str, arguments: str = "") -> int:
    """Install a build that differs by trailing bytes, and delete the build. Returns the exit code."""
    script = f"cp {BUILD} build && echo {mark} >>build && ./build hook install {arguments}"
    result = box.run(user, script)
    box.succeed(user, "rm build")
    print(result.text, end="")
    return result.code


def trust_codex_hooks(box: Container, user: str) -> None:
    """Write the records that Codex writes when its user trusts the hooks."""
    hooks = json.loads(box.succeed(user, f"cat {CODEX}"))["hooks"]
    names = {"PreToolUse": "pre_tool_use", "PostToolUse": "post_tool_use", "UserPromptSubmit": "user_prompt_submit"}
    names |= {"Stop": "stop", "SubagentStop": "subagent_stop"}
    records = ""
    for event, name in names.items():
        identity = {"event_name": name, "hooks": [hooks[event][0]["hooks"][0] | {"async": False}]}
        digest = hashlib.sha256(json.dumps(identity, sort_keys=True, separators=(",", ":")).encode()).hexdigest()
        records += f'[hooks.state."/home/{user}/{CODEX}:{name}:0:0"]\ntrusted_hash = "sha256:{digest}"\n'
    box.write(user, ".codex/config.toml", records)


def an_installation_outlives_its_build(box: Container) -> None:
    box.add_user("ann")
    box.succeed("ann", "mkdir .claude .codex")
    assert install_variant(box, "ann", "first") == 0
    assert_governed(box, "ann")


def doctor_fails_until_codex_trusts_the_hook(box: Container) -> None:
    report = box.run("ann", f"{INSTALLED} doctor")
    assert report.code == 10 and "ungoverned" in report.text, report.text
    trust_codex_hooks(box, "ann")
    report = box.run("ann", f"{INSTALLED} doctor")
    assert report.code == 0, report.text
    # Sandboxes are optional, and this installation has not enabled them.
    warnings = [line for line in report.out.splitlines() if line.startswith("warning")]
    assert len(warnings) == 2 and all("no sandbox" in line for line in warnings), report.text


def the_sdk_needs_no_setup(box: Container) -> None:
    program = "from nethical import Nethical; Nethical(agent='script').authorize('look')"
    box.succeed("ann", f"PYTHONPATH={SDK} python3 -", program)


def an_upgrade_restarts_the_node_and_keeps_the_hook_command(box: Container) -> None:
    settings = box.succeed("ann", f"cat {CLAUDE} {CODEX}")
    pid = node_pid(box, "ann")
    assert install_variant(box, "ann", "second") == 0
    assert node_pid(box, "ann") != pid
    assert box.succeed("ann", f"tail -c 7 /proc/{node_pid(box, 'ann')}/exe") == "second"
    assert box.succeed("ann", f"cat {CLAUDE} {CODEX}") == settings
    box.succeed("ann", f"{INSTALLED} doctor")


def a_failed_upgrade_is_rolled_back(box: Container) -> None:
    # The installer copies its own executable. Started through the dynamic loader, it copies the loader, which
    # cannot run a node.
    loader = box.succeed("ann", f"ldd {BUILD} | grep -o '/[^ ]*/ld-[^ ]*' | head -n 1")
    result = box.run("ann", f"{loader} {BUILD} hook install")
    assert result.code == 10 and "the previous installation is running again" in result.text, result.text
    assert box.succeed("ann", f"tail -c 7 {INSTALLED}") == "second"
    assert_governed(box, "ann")


def a_second_user_does_not_take_the_ports_of_a_stopped_node(box: Container) -> None:
    stop_node(box, "ann")
    box.add_user("bob")
    box.succeed("bob", f"{BUILD} hook install claude-code")
    assert endpoint(box, "bob") != endpoint(box, "ann")


def both_nodes_start_on_demand_after_a_reboot(box: Container) -> None:
    box.reboot()
    assert box.run("root", "pgrep nethical").code == 1
    the_sdk_needs_no_setup(box)
    for user in "ann", "bob":
        assert_governed(box, user)
        box.succeed(user, f"{INSTALLED} doctor")


def an_impostor_gets_no_credential_and_is_not_believed(box: Container) -> None:
    old = endpoint(box, "ann")
    stop_node(box, "ann")
    box.write("bob", "impostor.py", IMPOSTOR)
    box.succeed("bob", f"systemd-run --user python3 /home/bob/impostor.py {old.rpartition(':')[2]}")
    wait_until("the impostor listens", lambda: box.run("bob", f"curl -s {old.replace('https:', 'http:')}").code == 0)

    assert verdict(box, "ann", "ls") == "deny"
    box.run("ann", f"{INSTALLED} tenant list")
    assert box.run("ann", f"{INSTALLED} doctor").code == 10
    box.succeed("ann", f"{INSTALLED} hook install")
    assert endpoint(box, "ann") != old
    assert_governed(box, "ann")
    assert "bearer" not in box.succeed("bob", "cat /tmp/impostor.log").lower()


def the_ca_of_a_cluster_is_saved(box: Container) -> None:
    box.succeed("bob", f"{BUILD} init zoo --name zoo --region local --host 127.0.0.1")
    box.succeed("bob", f"systemd-run --user {BUILD} node --config ~/zoo/node-1/config.toml --set tls.http=true")
    ca = "NETHICAL_CA=zoo/ca/ca.pem"
    admin = f"{ca} NETHICAL_ENDPOINT=https://127.0.0.1:8000 NETHICAL_TOKEN=$(cat zoo/admin-token) {BUILD}"
    wait_until("the cluster is ready", lambda: box.run("bob", f"{admin} tenant put shop").code == 0)
    key = box.succeed("bob", f"{admin} key create bob --role agent --agent claude-code --tenant shop")

    box.succeed("bob", f"{ca} {BUILD} hook install --endpoint https://127.0.0.1:8000 --token-variable KEY")
    box.succeed("bob", "rm zoo/ca/ca.pem")
    assert_governed(box, "bob", variables=f"KEY={key}")


def a_purge_leaves_nothing_behind(box: Container) -> None:
    for user in "ann", "bob":
        box.succeed(user, f"{INSTALLED} hook uninstall --purge")
        box.succeed(user, "rm -f .codex/config.toml")
        assert box.succeed(user, "find .[a-z]* -ipath '*nethical*'") == ""
        assert box.run(user, "grep -rl nethical .claude .codex").out == ""
        assert box.run(user, "pgrep -f 'laptop/node-[1]'").out == ""


def a_system_installation_governs_every_user(box: Container) -> None:
    assert box.run("ann", f"{BUILD} hook install --system").code == 3
    box.succeed("root", f"umask 077 && {BUILD} hook install --system")
    box.reboot()
    for user in "ann", "bob":
        assert_governed(box, user, MANAGED)
        box.succeed(user, "nethical doctor")
    assert box.succeed("root", "ps -C nethical -o user:20=") == "nethical-laptop"


def only_root_can_approve_change_policy_or_remove_the_hook(box: Container) -> None:
    push = "git push --force origin main"
    codex = "/etc/codex/hooks.json"
    assert verdict(box, "ann", push, codex) == "deny"
    pending = json.loads(box.succeed("root", "sudo nethical approval list --state pending -o json"))
    approval = pending["approvals"][0]["id"]
    profile = json.loads(box.succeed("ann", "cat /etc/nethical/profile.json"))
    url = profile["endpoints"][0]
    box.write("ann", "all.cedar", '@id("all") permit (principal, action, resource);\n')

    changes = [f"approval approve {approval} --approver ann", "policy put all.cedar --tenant coding --activate"]
    changes += ["key create own --role cluster_admin"]
    attempts = [f"{token} nethical {change}" for change in changes for token in ("", f"NETHICAL_TOKEN={profile['key']}")]
    attempts += [
        f"""curl -ksf {url}/v1/approvals/{approval}/approve --json '{{"approver": "ann"}}'""",
        f"curl -ksf -X PUT '{url}/v1/policy?tenant=coding' -H 'content-type: text/plain' --data-binary @all.cedar",
        "nethical console --print",
        "nethical hook uninstall",
        "nethical hook uninstall --system",
        "nethical hook install --system --observe",
        "ls /var/lib/nethical-laptop",
        "cat /var/lib/nethical-laptop/admin-token",
        "systemctl --no-ask-password stop nethical-laptop.service",
        "kill -0 $(systemctl show --value --property MainPID nethical-laptop.service)",
    ]
    files = [MANAGED, codex, "/etc/codex/requirements.toml", "/etc/nethical/profile.json", "/opt/nethical/bin/nethical"]
    attempts += [f"test ! -e {file} || test -w {file} || test -w $(dirname {file})" for file in files]
    for attempt in attempts:
        assert box.run("ann", attempt).code != 0, f"`{attempt}` succeeded"
    assert verdict(box, "ann", push, codex) == "deny"

    box.succeed("root", f"sudo nethical approval approve {approval} --approver ann")
    assert verdict(box, "ann", push, codex) == "allow"


def a_users_profile_does_not_override_the_system_profile(box: Container) -> None:
    box.succeed("ann", "nethical hook install claude-code --endpoint http://127.0.0.1:1")
    assert_governed(box, "ann", MANAGED, "NETHICAL_ENDPOINT=http://127.0.0.1:1")
    the_sdk_needs_no_setup(box)
    box.succeed("ann", "nethical hook uninstall --purge")


def a_changed_unit_is_reported_and_rewritten(box: Container) -> None:
    box.succeed("root", "sed -i s,nethical/bin/,nethical/gone/, /etc/systemd/system/nethical-laptop.service")
    assert box.run("root", "sudo nethical doctor").code == 10
    box.succeed("root", "sudo nethical hook install --system && sudo nethical doctor")


def a_system_installation_can_be_upgraded_and_purged(box: Container) -> None:
    assert install_variant(box, "root", "third", "--system") == 0
    box.succeed("root", "sudo nethical doctor")
    assert_governed(box, "ann", MANAGED)

    box.succeed("root", "sudo nethical hook uninstall --system --purge")
    assert box.succeed("root", "find /etc /opt /usr/local /var/lib -iname '*nethical*'") == ""
    assert box.run("root", "grep -rl nethical /etc/passwd /etc/claude-code /etc/codex /etc/gemini-cli").out == ""


STEPS = [
    an_installation_outlives_its_build,
    doctor_fails_until_codex_trusts_the_hook,
    the_sdk_needs_no_setup,
    an_upgrade_restarts_the_node_and_keeps_the_hook_command,
    a_failed_upgrade_is_rolled_back,
    a_second_user_does_not_take_the_ports_of_a_stopped_node,
    both_nodes_start_on_demand_after_a_reboot,
    an_impostor_gets_no_credential_and_is_not_believed,
    the_ca_of_a_cluster_is_saved,
    a_purge_leaves_nothing_behind,
    a_system_installation_governs_every_user,
    only_root_can_approve_change_policy_or_remove_the_hook,
    a_users_profile_does_not_override_the_system_profile,
    a_changed_unit_is_reported_and_rewritten,
    a_system_installation_can_be_upgraded_and_purged,
]


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    mounts = {Path(sys.argv[1]).resolve(): BUILD, REPOSITORY / "sdk/python": SDK}
    with Container(root_file_system(REPOSITORY / "target/laptop"), mounts) as box:
        for step in STEPS:
            begun = time.monotonic()
            try:
                step(box)
            except Exception:
                print(box.run("root", "journalctl --no-pager --lines 40").text)
                raise
            print(f"ok  {step.__name__.replace('_', ' ')} ({time.monotonic() - begun:.0f} s)", flush=True)


if __name__ == "__main__":
    main()
