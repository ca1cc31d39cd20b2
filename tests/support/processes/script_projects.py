"""The files of tiny Python projects, which need no build backend from an index."""

from __future__ import annotations

import subprocess
import sys

from uv import find_uv_bin

BUILD_SYSTEM = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
BACKEND = """
import os, tomllib, zipfile

def build_editable(wheel_directory, config_settings=None, metadata_directory=None, is_editable=True):
    project = tomllib.load(open("pyproject.toml", "rb"))["project"]
    name = project["name"]
    needs = open("needs.list").read().split() if "dynamic" in project else project.get("dependencies", [])
    open("src/built.py", "w").write("version = 'built'")
    information = f"{name}-1.dist-info"
    metadata = f"Metadata-Version: 2.1\\nName: {name}\\nVersion: 1\\n"
    metadata += "".join(f"Requires-Dist: {x}\\n" for x in needs)
    with zipfile.ZipFile(f"{wheel_directory}/{name}-1-py3-none-any.whl", "w") as wheel:
        if is_editable:
            wheel.writestr(f"{name}.pth", os.path.abspath("src"))
        else:
            wheel.write(f"src/{name}.py", f"{name}.py")
        wheel.writestr(f"{information}/METADATA", metadata)
        wheel.writestr(f"{information}/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n")
        wheel.writestr(f"{information}/entry_points.txt", f"[console_scripts]\\n{name}-tool = {name}:main\\n")
        wheel.writestr(f"{information}/RECORD", "")
    return f"{name}-1-py3-none-any.whl"

def build_wheel(wheel_directory, config_settings=None, metadata_directory=None):
    return build_editable(wheel_directory, is_editable=False)
"""


def pyproject(*dependencies: str, more: str = "", name: str = "study") -> str:
    return f'[project]\nname = "{name}"\nversion = "1"\ndependencies = {list(dependencies)}\n{more}\n'


def package(text: str, name: str = "study", folder: str = "", version: str = "own") -> dict[str, str]:
    files = {
        "pyproject.toml": text + BUILD_SYSTEM,
        "backend.py": BACKEND,
        f"src/{name}.py": f"version = {version!r}\ndef main(): print('tool', version)",
    }
    return {folder + path: content for path, content in files.items()}


def locked(node, files: dict[str, str], *options: str) -> dict[str, str]:
    """Add the lock that uv writes on the author's machine."""
    folder = node.folder.with_name("author")
    for path, text in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)
    command = [find_uv_bin(), "lock", "-q", "--no-cache", f"--python={sys.executable}", f"--default-index={node.index}"]
    subprocess.run([*command, *options], cwd=folder, env={}, check=True)
    node.requests.clear()
    return files | {"uv.lock": (folder / "uv.lock").read_text()}
