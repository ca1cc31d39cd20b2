"""Lists the packages that a job uses, as lines of its record (`record.py`).

These are the packages that it has installed, those of the node that it declares or imports, their optional companions
(a Trainer needs accelerate), and all that these need. PyTorch is listed without its build and its CUDA libraries,
which depend on the node.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Collection, Iterable, Sequence
from importlib.metadata import Distribution
from pathlib import Path
from urllib.parse import unquote, urlsplit

from packaging.utils import canonicalize_name

from . import JOB_FOLDER
from .conflicts import companions, modules_of
from .packages import applies, installed_packages, metadata_folders, name_of, parse_requirements
from .project import shown
from .pytorch import TORCH_FAMILY, TORCH_LIBRARIES


def used_lines(
    layers: Sequence[str], own_layers: Sequence[str], words: Collection[str], recorded_lines: Sequence[str]
) -> list[str]:
    """Return a line for each package. `words` include the declared names and the imported modules."""
    packages = installed_packages(layers)
    folders = metadata_folders(layers)
    own_names = metadata_folders(own_layers).keys()
    names = set(map(canonicalize_name, words))
    roots = {name for name, package in packages.items() if name in names or modules_of(package).intersection(words)}
    roots -= {"cyxnode"}
    roots |= {companion for name in roots for companion in companions(packages[name])}
    used_names = _with_needs({*roots, *own_names, *map(name_of, parse_requirements(recorded_lines))}, packages)
    used_names -= {
        name
        for name in _with_needs(["torch"], packages)
        if name.startswith(TORCH_LIBRARIES) and folders[name].parent == folders["torch"].parent
    }
    return sorted(
        _line(name, packages[name])
        for name in used_names
        if name in own_names or packages[name].read_text("direct_url.json") is None  # The node's files are its own.
    )


def _with_needs(names: Iterable[str], packages: dict[str, Distribution]) -> set[str]:
    pending = [(name, "") for name in names]
    visited = set[tuple[str, str]]()
    while pending:
        name, extra = key = pending.pop()
        if name in packages and key not in visited:
            visited.add(key)
            all_needs = (need for need in parse_requirements(packages[name].requires) if applies(need, [extra]))
            pending += [(name_of(need), each) for need in all_needs for each in ("", *need.extras)]
    return {name for name, _ in visited}


def _line(name: str, package: Distribution) -> str:
    """Return a package's version, or the place from which it was installed (PEP 610)."""
    origin = json.loads(package.read_text("direct_url.json") or "{}")
    if not origin:
        return f"{name}=={package.version.partition('+')[0] if name in TORCH_FAMILY else package.version}"
    url = origin["url"]
    is_editable = origin.get("dir_info", {}).get("editable")
    if url.startswith("file:") and "vcs_info" not in origin:
        path = Path(unquote(urlsplit(url).path))
        if path.is_relative_to(JOB_FOLDER):
            return "-e " * bool(is_editable) + f"./{shown(path)}".removesuffix("/.")
        if is_editable:  # pip has cloned it for a line `-e git+URL`.
            remote, commit, prefix = (
                subprocess.run(["git", *words.split()], cwd=path, capture_output=True, text=True).stdout.strip()
                for words in ("config remote.origin.url", "rev-parse HEAD", "rev-parse --show-prefix")
            )
            return f"-e git+{remote}@{commit}#egg={name}" + (f"&subdirectory={prefix}" if prefix else "")
    if vcs := origin.get("vcs_info"):
        url = f"{vcs['vcs']}+{url}@{vcs['commit_id']}"
    return f"{name} @ {url}" + (f"#subdirectory={origin['subdirectory']}" if "subdirectory" in origin else "")
