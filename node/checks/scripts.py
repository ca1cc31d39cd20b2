"""Reports whose scripts a node runs, and whether the machine has what they need."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from ..scripts.config import SCRIPTS_FOLDER
from ..status.script_grants import script_consent, scripts_text
from .checkup import CheckResult, success, warning


def has_script_consent(folder: Path) -> bool:
    """Return whether the owner has allowed anybody's scripts, even if that consent is now damaged."""
    return any(script_consent(folder))


def script_problems(folder: Path) -> list[tuple[str, str]]:
    """Return each thing that scripts need and this machine lacks, with its fix. This starts a sandbox."""
    from ...executor.scripts.sandbox import BubblewrapScripts
    from ...executor.scripts.settings import SandboxSettings

    sandbox = BubblewrapScripts(folder / SCRIPTS_FOLDER, SandboxSettings)
    sentences = (text.partition(" (fix: ") for text in (sandbox.obstacle, *sandbox.missing_tools()) if text)
    return [(problem, fix.removesuffix(")") or "run scripts on another machine") for problem, _, fix in sentences]


def check_scripts(folder: Path) -> Sequence[CheckResult]:
    """Check the consent of the node in `folder`. Nothing here is a failure, since other jobs still run."""
    home_names, damage = script_consent(folder)
    results = [success(f"the node {scripts_text(home_names)}")]
    results += (warning(error.message, error.fix) for error in damage)
    if home_names:
        results += (warning(problem, fix) for problem, fix in script_problems(folder))
    return results
