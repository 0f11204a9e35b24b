"""Reads the connection profile that `nethical hook install` saves (see docs/reference/profile.md)."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from .errors import Misconfigured

_SYSTEM_PROFILE = Path("/etc/nethical/profile.json")
_DEV_ENDPOINT = "http://127.0.0.1:8001"


@dataclass(frozen=True)
class Connection:
    """The settings that a client connects with."""

    endpoints: Sequence[str]
    key: str | None
    tenant: str | None
    #: The trusted CA certificates in PEM format, or `None` for the system's trust store.
    ca: str | None = None


def connection(endpoints: str | Sequence[str] | None, key: str | None, tenant: str | None) -> Connection:
    """Complete the given settings from the environment, and then from the profile. Starts the
    profile's local node if it is not running.

    Raises `Misconfigured` if the profile is corrupt, or if a key could be the admin token.
    """
    given = endpoints or os.environ.get("NETHICAL_ENDPOINT") or ()
    nodes = [node for node in given.split(",") if node.strip()] if isinstance(given, str) else list(given)
    key = key or _checked(os.environ.get("NETHICAL_TOKEN"), "NETHICAL_TOKEN")
    tenant = tenant or os.environ.get("NETHICAL_TENANT")

    profile = _read()
    listed = profile.get("endpoints") if profile else None
    if not profile or not isinstance(listed, list):
        return Connection(nodes or [_DEV_ENDPOINT], key, tenant)
    saved = {name: value for name, value in profile.items() if isinstance(value, str)}
    if nodes:
        applies = {_origin(node) for node in nodes} <= {_origin(node) for node in listed}
    else:
        # A stored key is valid for only one tenant.
        applies = bool(key) or "key" not in saved or not tenant or tenant == saved.get("tenant")
    if not applies:
        return Connection(nodes or [_DEV_ENDPOINT], key, tenant)

    on_demand = profile.get("on_demand")
    if isinstance(on_demand, dict) and profile.get("node_uid") == os.geteuid():
        _start_local_node(str(on_demand.get("binary")), listed)
    if not key:
        variable = saved.get("token_variable")
        if variable and not os.environ.get(variable):
            raise Misconfigured(f"the profile expects an API key in {variable}, which is not set")
        key = _checked(os.environ[variable] if variable else saved.get("key"), variable or "the key in the profile")
        tenant = tenant or saved.get("tenant")
    return Connection(nodes or listed, key, tenant, saved.get("ca"))


def _read() -> dict[str, object] | None:
    config = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    for path in (_SYSTEM_PROFILE, Path(config, "nethical", "profile.json")):
        try:
            profile = json.loads(path.read_bytes())
        except OSError:  # A sandbox may deny access to a profile that exists.
            continue
        except ValueError:
            profile = None
        endpoints = profile.get("endpoints") if isinstance(profile, dict) else None
        if not isinstance(endpoints, list) or not all(isinstance(endpoint, str) for endpoint in endpoints):
            raise Misconfigured(f"the profile {path} is corrupt: delete it and run `nethical hook install`")
        return dict(profile)
    return None


def _origin(endpoint: str) -> tuple[str, str | None, int | None]:
    try:
        parts = urlsplit(endpoint.strip())
        return parts.scheme, parts.hostname, parts.port or {"http": 80, "https": 443}.get(parts.scheme)
    except ValueError:
        return endpoint, None, None


def _checked(key: str | None, source: str) -> str | None:
    """Return `key`. Raises `Misconfigured` unless it has the form of an API key or a JWT.

    Administrators export the admin token, which can be any text, in the same variable as API keys.
    """
    if key and not key.startswith("nth_") and not (key.startswith("ey") and key.count(".") == 2):
        raise Misconfigured(
            f"{source} is not an API key or a JWT. If it is the admin token, the agent could approve its own "
            "actions: set it to a key from `nethical key create NAME --role gateway --tenant TENANT`"
        )
    return key


def _start_local_node(binary: str, endpoints: Sequence[str]) -> None:
    """Start the local node unless it is running.

    Any command starts the node and verifies its certificate. If either fails, the command prints the reason and the
    remedy, and requests then fail too.
    """
    environment = {name: value for name, value in os.environ.items() if not name.startswith("NETHICAL_")}
    command = [binary, "status", "--endpoint", ",".join(endpoints)]
    with contextlib.suppress(OSError):
        subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, env=environment, check=False)
