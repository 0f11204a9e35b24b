"""Builds wheels that include the `nethical` binary, so that `uvx nethical dev` works."""

import os
import platform
import sysconfig
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class BinaryHook(BuildHookInterface):  # type: ignore[type-arg]
    """Adds the binary at the path in `NETHICAL_BINARY` and the suites beside it, and sets the platform tag."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Configure the wheel. Without a binary, the wheel is pure Python and runs on any platform."""
        binary = os.environ.get("NETHICAL_BINARY")
        if binary and self.target_name == "wheel" and version == "standard":
            build_data["pure_python"] = False
            scripts = {os.path.abspath(binary): "nethical"}
            for suite in ("nethical-chaos", "nethical-sim"):
                path = os.path.join(os.path.dirname(os.path.abspath(binary)), suite)
                if os.path.exists(path):
                    scripts[path] = suite
            build_data["shared_scripts"] = scripts
            build_data["tag"] = f"py3-none-{_platform()}"


def _platform() -> str:
    """Return the platform tag. On Linux, the binary requires the build host's glibc version or newer."""
    name, libc = sysconfig.get_platform(), platform.libc_ver()
    if name.startswith("linux-") and libc[0] == "glibc":
        name = f"manylinux_{libc[1]}_{platform.machine()}"
    return name.replace("-", "_").replace(".", "_")
