"""A job's PyTorch: its build, its GPU, and the source packages that are built against it."""

from __future__ import annotations

import io
import tarfile
import zipfile
from dataclasses import replace

import pytest

from cyxnode.extensions.scripts.sandbox.inside import resolver
from cyxnode.extensions.scripts.sandbox.inside.pytorch import suitable_builds
from cyxnode.extensions.scripts.sandbox.inside.uv import UvFailed
from support.processes.script_packages import indexed_node, use_tiny_packages, write_wheel
from support.processes.script_projects import BUILD_SYSTEM, locked, pyproject
from support.processes.script_sandbox import SLOT, needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow]
METADATA = "Metadata-Version: 2.2\nName: kernel\nVersion: 1\nRequires-Dist: torch\n"
BACKEND = f"""
import zipfile

def build_wheel(folder, config_settings=None, metadata_directory=None):
    import torch, TOOL
    with zipfile.ZipFile(f"{{folder}}/kernel-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("kernel.py", f"version = {{torch.version!r}}")
        wheel.writestr("kernel-1.dist-info/METADATA", {METADATA!r})
        wheel.writestr("kernel-1.dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n")
        wheel.writestr("kernel-1.dist-info/RECORD", "")
    return "kernel-1-py3-none-any.whl"
"""
MATCH_RUNTIME = '[tool.uv.extra-build-dependencies]\nkernel = [{requirement = "torch", match-runtime = true}]'
WORKING_TORCH = """
class Tensor:
    def add(self, number): return self
    def item(self): return 2

def ones(size, device): return Tensor()
"""


@pytest.fixture
def node(tmp_path, monkeypatch):
    use_tiny_packages(tmp_path, monkeypatch)
    with indexed_node(tmp_path) as node:
        yield node


def publish_kernel(tmp_path, *build_requirements: str) -> None:
    """Put a source package on the index, whose version is that of the PyTorch that it was built with."""
    files = {
        "pyproject.toml": BUILD_SYSTEM.replace("[]", str(list(build_requirements))),
        "backend.py": BACKEND.replace("TOOL", "tool" if "tool" in build_requirements else "os"),
        "PKG-INFO": METADATA,
    }
    (tmp_path / "index" / "kernel").mkdir()
    with tarfile.open(tmp_path / "index" / "kernel" / "kernel-1.tar.gz", "w:gz") as archive:
        for path, text in files.items():
            entry = tarfile.TarInfo(f"kernel-1/{path}")
            entry.size = len(text)
            archive.addfile(entry, io.BytesIO(text.encode()))


@pytest.mark.parametrize(
    "source", ["requirements", "declared", "pip", "pip declared", "project", "lock", "match-runtime"]
)
async def test_a_package_is_built_against_each_jobs_own_pytorch(node, tmp_path, source) -> None:
    publish_kernel(tmp_path, *{"declared": ("torch", "tool"), "pip declared": ("torch", "tool")}.get(source, ()))
    for torch, versions in [("torch", "2.0 2.0"), ("torch<2", "1.0 1.0")]:
        files = {"pyproject.toml": pyproject(torch, "kernel", more=MATCH_RUNTIME * (source == "match-runtime"))}
        if source == "lock":
            files = locked(node, files)
        elif source not in ("project", "match-runtime"):
            files = {"requirements.txt": "--prefer-binary\n" * source.startswith("pip") + f"kernel\n{torch}"}
        assert await node.versions("kernel torch", files=files) == versions


@pytest.mark.parametrize("works", [False, True])
@pytest.mark.parametrize(
    "command",
    [("python", "main.py"), ("uv", "run", "main.py"), ("uv", "run", "-U", "main.py")],
    ids=["python", "uv", "uv -U"],
)
@pytest.mark.parametrize("more", ["", "[tool.uv]\nno-sources = true"], ids=["layers", "plain"])
async def test_a_job_with_a_gpu_starts_only_if_its_own_pytorch_can_use_it(node, tmp_path, works, command, more) -> None:
    with zipfile.ZipFile(write_wheel(tmp_path / "index" / "torch", "torch", "4.0"), "a") as wheel:
        failure = "def ones(size, device): raise RuntimeError('The NVIDIA driver on your system is too old')"
        wheel.writestr("torch/__init__.py", WORKING_TORCH if works else failure)
    files = {"pyproject.toml": pyproject("torch==4.0", more=more)}
    job = await node.job("print('ran')", files, runs="command", command=command)
    script_exit = await job.run(slots=(replace(SLOT, kind="cuda"),))
    assert (script_exit.has_succeeded, job.log.endswith("ran\n")) == (works, works)
    problem = "PyTorch 4.0 cannot use the node's GPU (RuntimeError: The NVIDIA driver on your system is too old)"
    assert works or problem in (job.log if command[0] == "uv" else script_exit.detail)
    job = await node.job("", files, variables=(("CUDA_VISIBLE_DEVICES", "-1"),))
    await job.output(slots=(replace(SLOT, kind="cuda"),))


def node_with(tmp_path, version: str, cuda: str | None) -> list[str]:
    (tmp_path / f"torch-{version}.dist-info").mkdir()
    (tmp_path / "torch").mkdir()
    (tmp_path / "torch" / "version.py").write_text(f"cuda: Optional[str] = {cuda!r}\n")
    return [str(tmp_path)]


@pytest.mark.parametrize(
    ("version", "cuda", "builds"),
    [
        ("2.13.0", "13.0", ["cu130", "cu129"]),
        ("2.13.0+cu126", "12.6", ["cu126", "cu124"]),
        ("2.13.0+cpu", None, ["cpu"]),
    ],
)
def test_the_nodes_build_comes_first_and_none_for_a_newer_cuda(tmp_path, version, cuda, builds) -> None:
    assert suitable_builds(node_with(tmp_path, version, cuda))[:2] == builds


def test_an_old_pytorch_comes_in_the_newest_build_that_it_has(tmp_path, monkeypatch) -> None:
    installations = []

    def run_uv(python, *arguments, **_) -> None:
        if "torch==2.2.0+cu121" not in arguments and "torch==2.2.0+cu118" not in arguments:
            raise UvFailed
        installations.extend([] if "--dry-run" in arguments else [arguments[2:]])

    monkeypatch.setattr(resolver, "run_uv", run_uv)
    monkeypatch.setattr(resolver, "reaches_index", lambda: True)
    assert resolver.install_torch(tmp_path, ["torch==2.2.0"], node_with(tmp_path, "2.13.0+cu126", "12.6"))
    assert installations == [("--torch-backend=cu121", "torch==2.2.0+cu121")]


async def test_a_local_package_is_built_against_the_nodes_pytorch_without_an_index(node) -> None:
    files = {"in/pyproject.toml": BUILD_SYSTEM, "in/backend.py": BACKEND.replace("TOOL", "os")}
    options = {"files": files, "packages": ("./in",), "variables": (("PIP_NO_INDEX", "1"),)}
    assert await node.versions("kernel", **options) == "2.0"


async def test_a_tool_of_a_build_is_installed_only_if_the_job_requires_it(node, tmp_path) -> None:
    publish_kernel(tmp_path, "torch", "tool", "einops>=1")
    files = {"requirements.txt": "--prefer-binary\nkernel\ntool"}
    assert await node.versions("kernel tool einops", files=files) == "2.0 2.0 None"
