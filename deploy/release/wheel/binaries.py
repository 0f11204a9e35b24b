"""A build hook that adds the programs in the directory `NETHICAL_BINARIES` to the wheel."""

import os
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

#: The platform tag of each target (PEP 425 and PEP 600).
PLATFORMS = {
    "x86_64-unknown-linux-gnu": "manylinux_2_28_x86_64",
    "aarch64-unknown-linux-gnu": "manylinux_2_28_aarch64",
    "x86_64-apple-darwin": "macosx_11_0_x86_64",
    "aarch64-apple-darwin": "macosx_11_0_arm64",
}


class BinariesHook(BuildHookInterface):
    """Installs the programs as scripts, and sets the platform tag from the name of their directory."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Configure the wheel before it is built."""
        directory = Path(os.environ["NETHICAL_BINARIES"])
        programs = ["nethical", "nethical-chaos", "nethical-sim"]
        build_data["pure_python"] = False
        build_data["shared_scripts"] = {str(directory / program): program for program in programs}
        build_data["tag"] = f"py3-none-{PLATFORMS[directory.name]}"
