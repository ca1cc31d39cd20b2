"""Tiny packages for a node that runs scripts, and an index with more of them."""

from __future__ import annotations

import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.metadata import distribution
from pathlib import Path

from cyxnode.extensions.scripts.sandbox import mounts, script_run
from support.processes.script_sandbox import THROUGH_PROXY, ScriptNode, serving

NODE_PACKAGES = [("torch", "2.0"), ("numbers2", "2.0"), ("tables", "1.0", "numbers2>=2"), ("plots", "1.0", "tables")]
INDEX_PACKAGES = [
    *[("torch", version) for version in ("1.0", "3.0")],
    ("numbers2", "1.0"),
    ("extra", "1.0", "torch"),
    ("torchvision", "2.0", "torch==2.0"),
    ("torchvision", "3.0", "torch==3.0"),
    *[("tool", version) for version in ("1.0", "2.0")],
    ("picky", "1.0", "plots<1; extra == 'plots'", "torch<1; extra == 'old'", "tables<1; extra == 'test'"),
    ("lagging", "0.1"),
    ("einops", "1.0"),
    ("lagging", "5.0", "torch<2"),
]
VERSIONS = """
import importlib, importlib.util, sys
print(*(importlib.util.find_spec(name) and importlib.import_module(name).version for name in sys.argv[1:]))
"""


def write_wheel(folder: Path, name: str, version: str, *requirements: str) -> Path:
    information = f"{name}-{version}.dist-info"
    extras = [f"Provides-Extra: {text.split(chr(39))[1]}" for text in requirements if "extra ==" in text]
    lines = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}", *extras]
    files = {
        f"{name}.py": f"import sys\nversion = {version!r}\ndef main(): print(version, sys.prefix)\n",
        f"{information}/METADATA": "\n".join([*lines, *(f"Requires-Dist: {text}" for text in requirements)]),
        f"{information}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{information}/entry_points.txt": f"[console_scripts]\n{name}-tool = {name}:main\n",
    }
    files[f"{information}/RECORD"] = "".join(f"{path},,\n" for path in [*files, f"{information}/RECORD"])
    folder.mkdir(parents=True, exist_ok=True)
    with zipfile.ZipFile(path := folder / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        for member, text in files.items():
            wheel.writestr(member, text)
    return path


class IndexedNode(ScriptNode):
    """A node that allows the test's index, to which its jobs point pip and uv."""

    def __init__(self, folder: Path, port: int, requests: list[str]) -> None:
        super().__init__(folder, hosts=(f"localhost:{port}",))
        self.requests = requests
        self.index = f"http://localhost:{port}"

    async def job(self, *arguments, variables=(), **options):
        variables = (*THROUGH_PROXY, ("PIP_INDEX_URL", self.index), ("UV_INDEX_URL", self.index), *variables)
        return await super().job(*arguments, variables=variables, **options)

    async def versions(self, names: str, header: str = "", files={}, **options) -> str:  # noqa: B006
        log = await self.output(header + VERSIONS, files, command=("main.py", *names.split()), **options)
        return log.splitlines()[-1]


@contextmanager
def indexed_node(tmp_path: Path) -> Iterator[IndexedNode]:
    for package in INDEX_PACKAGES:
        write_wheel(tmp_path / "index" / package[0], *package)
    with serving(tmp_path / "index") as (port, requests):
        yield IndexedNode(tmp_path, port, requests)


def use_tiny_packages(tmp_path: Path, monkeypatch) -> None:
    """Replace the node's packages, except for pip and `packaging`."""
    folder = tmp_path / "site-packages"
    for package in NODE_PACKAGES:
        with zipfile.ZipFile(write_wheel(tmp_path / "wheels", *package)) as wheel:
            wheel.extractall(folder)
    for package in map(distribution, ("pip", "packaging")):
        for name in (package.name, f"{package.name}-{package.version}.dist-info"):
            (folder / name).symlink_to(Path(package.locate_file(name)).resolve())
    mounted_folders = [str(folder), *mounts.package_folders()]
    monkeypatch.setattr(mounts, "package_folders", lambda: mounted_folders)
    monkeypatch.setattr(script_run, "package_folders", lambda: [str(folder)])
