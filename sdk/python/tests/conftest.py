"""Hides the developer's own connection profiles and settings from the tests."""

from __future__ import annotations

from pathlib import Path

import pytest

from nethical import profile


@pytest.fixture(autouse=True)
def no_profile(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(profile, "_SYSTEM_PROFILE", tmp_path / "system.json")
    for name in ("ENDPOINT", "TOKEN", "TENANT", "AGENT"):
        monkeypatch.delenv(f"NETHICAL_{name}", raising=False)
