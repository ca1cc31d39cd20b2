"""Projects that are older than the node's Python or its NumPy, with the real uv and tiny packages."""

from __future__ import annotations

import sys
import tarfile
import zipfile
from http.server import SimpleHTTPRequestHandler

import pytest
from packaging.requirements import Requirement

from cyxnode.extensions.scripts.sandbox.inside.old_projects import numpy_1_reason
from cyxnode.extensions.scripts.sandbox.inside.requirements import read_requirements
from support.processes.script_packages import VERSIONS, indexed_node, use_tiny_packages, write_wheel
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow]
needs_numpy_1 = pytest.mark.skipif(sys.version_info >= (3, 13), reason="NumPy 1 has no wheel for this Python")
both_files = pytest.mark.parametrize("file", ["requirements.txt", "pyproject.toml"])
WHEELS = [  # The node has torch 2.0, which needs symbols>=2, and numpy 2.1.
    *[("numpy", version) for version in ("1.23", "1.24", "1.26.4", "2.1")],
    ("pandas", "1.5", "numpy>=1.24"),
    ("pandas", "2.1", "numpy"),
    ("pandas", "3.0", "numpy>=2"),
    *[("symbols", version) for version in ("1.0", "2.0", "3.0")],
    *[("tokens", version) for version in ("2.0", "3.0")],
    *[("pyarrow", version) for version in ("25.0", "26.0")],
    ("datasets", "5.0", "pandas", "pyarrow"),
    ("models", "1.0", "tokens<2"),
    ("models", "2.0", "tokens<3"),
    ("models", "3.0", "tokens"),
]
UNBUILDABLE = [("numpy", "1.19"), ("pandas", "1.1"), ("tokens", "1.0"), ("kernel", "1.0"), ("kernel", "2.0")]


@pytest.fixture
def node(tmp_path, monkeypatch):
    use_tiny_packages(tmp_path, monkeypatch)
    for package in [("numpy", "2.1"), ("torch", "2.0", "symbols>=2"), ("symbols", "3.0")]:
        with zipfile.ZipFile(write_wheel(tmp_path / "wheels", *package)) as wheel:
            wheel.extractall(tmp_path / "site-packages")
    for package in WHEELS:
        write_wheel(tmp_path / "index" / package[0], *package)
    for name, version in UNBUILDABLE:
        (tmp_path / "index" / name).mkdir(exist_ok=True)
        (file := tmp_path / "pyproject.toml").write_text('[build-system]\nrequires = []\nbuild-backend = "absent"')
        with tarfile.open(tmp_path / "index" / name / f"{name}-{version}.tar.gz", "w:gz") as archive:
            archive.add(file, f"{name}-{version}/pyproject.toml")
    with indexed_node(tmp_path) as node:
        yield node


def declaring(file: str, requirements: str) -> dict[str, str]:
    if file == "requirements.txt":
        return {file: requirements.replace(" ", "\n")}
    return {file: f'[project]\nname = "study"\nversion = "1"\ndependencies = {requirements.split()}'}


@both_files
@pytest.mark.parametrize(
    ("requirements", "names", "versions"),
    [
        ("numpy==1.19 tool==1.0", "numpy tool", "1.23 1.0"),
        ("numpy==1.19 pandas==1.1", "numpy pandas", "1.24 1.5"),
        ("numpy<1.20 tool<3", "numpy tool", "1.23 2.0"),
        ("tokens==1.0", "tokens", "2.0"),
        ("models==1.0", "models tokens", "2.0 2.0"),
        ("torch==0.4+cu90 torchvision==0.2 symbols==1.0", "torch torchvision symbols", "2.0 2.0 2.0"),
    ],
    ids=["one", "together", "range", "build", "indirect", "pytorch"],
)
async def test_pins_move_to_the_oldest_versions_that_can_be_installed(node, file, requirements, names, versions):
    assert await node.versions(names, files=declaring(file, requirements)) == versions
    assert not [path for path in node.requests if path.startswith(("/numpy/", "/pandas/")) and path.endswith(".gz")]


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("pytorch >= 1.0.0  # for the model", "torch>=1.0.0"),
        ("PyTorch", "torch"),
        ("sklearn==0.0", "scikit-learn"),
        ('PIL; os_name == "posix"', 'pillow; os_name == "posix"'),
        ("pytorch-lightning", "pytorch-lightning"),
        ("sklearn @ https://example.org/sklearn.whl", "sklearn @ https://example.org/sklearn.whl"),
    ],
)
def test_an_informal_name_in_a_requirements_file_means_the_real_package(tmp_path, written, meant):
    (file := tmp_path / "requirements.txt").write_text(written)
    assert read_requirements(None, file, ()).lines == [meant]


@pytest.mark.parametrize("source", ["--no-index", "-f wheels", "--extra-index-url https://lab.example/simple"])
def test_a_file_with_a_source_of_its_own_keeps_its_names(tmp_path, source):
    (file := tmp_path / "requirements.txt").write_text(f"{source}\ncv2==1.0")
    assert read_requirements(None, file, ()).lines == [source, "cv2==1.0"]


async def test_a_file_that_names_pytorch_gets_the_nodes_torch_and_the_log_says_so(node):
    files = declaring("requirements.txt", "pytorch>=1 tool==1.0")
    assert await node.versions("torch tool", files=files) == "2.0 1.0"
    assert "requirements.txt (pytorch>=1 read as torch>=1)" in await node.output("", files)


async def test_the_log_names_what_has_moved(node):
    log = await node.output("", declaring("requirements.txt", "numpy==1.19 tool==1.0 torch==0.4"))
    assert "so these move forward: numpy==1.19 -> 1.23, torch==0.4 -> any version.\n" in log


@pytest.mark.parametrize(
    ("requirements", "packages"), [("kernel==1.0", ()), ("torch==9", ()), ("tool", ("numpy==1.19",))]
)
async def test_a_pin_stays_if_no_later_version_has_a_wheel_or_the_buyer_has_added_it(node, requirements, packages):
    job = await node.job("", declaring("requirements.txt", requirements), packages=packages)
    assert (await job.run()).cause == "setup"
    assert "move forward" not in job.log and not [path for path in node.requests if "kernel-2" in path]


async def test_a_failure_of_the_index_moves_no_pin(node, monkeypatch):
    answer = SimpleHTTPRequestHandler.do_GET

    def fail_for_uv(handler) -> None:
        is_failing = "numpy-1.23" in handler.path and handler.headers["User-Agent"].startswith("uv")
        return handler.send_error(503) if is_failing else answer(handler)

    monkeypatch.setattr(SimpleHTTPRequestHandler, "do_GET", fail_for_uv)
    monkeypatch.setattr(SimpleHTTPRequestHandler, "do_HEAD", lambda handler: handler.send_error(405))
    log = await node.output(VERSIONS, {"requirements.txt": "numpy==1.23"}, command=("main.py", "numpy"))
    assert log.endswith("\n1.23\n") and "the next job installs these packages again" in log


@needs_numpy_1
@both_files
@pytest.mark.parametrize(
    ("requirements", "code", "versions"),
    [
        ("pandas", "lambda np: np.Inf\n", "2.1 3.0"),
        ("pandas==2.1", "", "1.26.4 2.1"),
        ("pandas torch==0.4", "", "1.26.4 2.1"),
    ],
    ids=["code", "pin", "pytorch"],
)
async def test_numpy_1_is_preferred_only_for_an_old_compiled_pin(node, file, requirements, code, versions):
    assert await node.versions("numpy pandas", code, declaring(file, requirements)) == versions


@needs_numpy_1
@pytest.mark.parametrize(
    ("code", "files", "packages"),
    [
        ("import datasets\n", {}, ("numpy<2",)),
        ("def load():\n  import datasets\n", {}, ("numpy<2",)),
        ("", {}, ("numpy<2", "datasets")),
        ("import datasets\n", declaring("requirements.txt", "pandas==2.1"), ()),
        ("", declaring("pyproject.toml", "pandas==2.1 datasets"), ()),
        ("", declaring("pyproject.toml", "datasets"), ("numpy<2",)),
    ],
    ids=["import", "function", "named", "pin", "project", "both"],
)
async def test_numpy_1_comes_with_a_pandas_and_a_pyarrow_that_accept_it(node, tmp_path, code, files, packages):
    for name, version in [("pyarrow", "26.0"), ("pandas", "3.0"), ("datasets", "5.0")]:
        with zipfile.ZipFile(tmp_path / "index" / name / f"{name}-{version}-py3-none-any.whl") as wheel:
            wheel.extractall(tmp_path / "site-packages")
    versions = await node.versions("numpy pandas pyarrow datasets", code, files, packages=packages)
    assert versions == "1.26.4 2.1 25.0 5.0"


async def test_pip_installs_another_pytorch_for_a_package_that_needs_it_if_uv_fails(node):
    variables = (("UV_RESOLUTION", "unknown"),)
    assert await node.versions("lagging torch", packages=("lagging",), variables=variables) == "5.0 1.0"


async def test_a_patch_of_an_installed_file_reaches_no_other_environment(node):
    patch = "import tool\nopen(tool.__file__, 'a').write('version = 0')"
    await node.output(patch, {"requirements.txt": "tool==1.0"})
    assert await node.versions("tool", files={"requirements.txt": "tool==1.0\neinops"}) == "1.0"


@pytest.mark.parametrize(
    ("lines", "is_old"),
    [
        ("numpy torch==1.9.0", True),
        ("torch==2.1.2+cu118 numpy>=1.20", True),
        ("torch>=1.8,<2.3", True),
        ("torch==1.*", True),
        ("torch~=2.1.0", True),
        ("scikit_learn==1.2.1", True),
        ("opencv-python<=4.8", True),
        ("torch>=2.6 torch==2.2.2;sys_platform=='darwin'", False),
        ("torch==2.6.0+cu124", False),
        ("torch==2.3.0+cu121", False),
        ("torch==3.0", False),
        ("torch==2.*", False),
        ("torch~=2.1", False),
        ("torch==2.3.0", False),
        ("torch>=1.8", False),
        ("torch==1.9.0 numpy==1.19.5", False),
        ("torch==2.0.1 numpy>=2", False),
    ],
)
def test_an_old_compiled_package_implies_numpy_1_unless_the_requirements_decide(lines, is_old):
    assert bool(numpy_1_reason(list(map(Requirement, lines.split())))) == is_old


async def test_another_pytorch_is_explained_and_stored_once_for_all_environments(node, tmp_path):
    with zipfile.ZipFile(tmp_path / "index" / "torch" / "torch-1.0-py3-none-any.whl") as wheel:
        members = {name: wheel.read(name) for name in wheel.namelist()}
    members["torch.py"] += b"#" * 2**20  # Only large files are shared.
    with zipfile.ZipFile(wheel.filename, "w") as wheel:
        for name, content in members.items():
            wheel.writestr(name, content)
    script = "import os, torch; print(os.stat(torch.__file__).st_ino)"
    logs = [await node.output(script, {"requirements.txt": f"lagging\ntool=={version}"}) for version in (1, 2)]
    assert all("exclude the node's PyTorch 2.0, so 1.0 is installed" in log for log in logs)
    assert logs[0].splitlines()[-1] == logs[1].splitlines()[-1]


@pytest.mark.parametrize(
    ("text", "variables"), [("tool\n-c limits.txt", ()), ("tool", (("PIP_CONSTRAINT", "limits.txt"),))]
)
async def test_pips_own_options_still_apply(node, text, variables):
    files = {"requirements.txt": text, "limits.txt": "tool<2"}
    assert await node.versions("tool", files=files, variables=variables) == "1.0"
