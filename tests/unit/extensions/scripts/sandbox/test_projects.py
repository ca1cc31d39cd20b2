"""A script's project: `pyproject.toml`, `uv.lock` and the command `uv`, with the real uv and tiny packages."""

from __future__ import annotations

import sys
import tarfile
import zipfile

import pytest

from cyxnode.extensions.scripts.sandbox.inside import declared
from cyxnode.extensions.scripts.sandbox.inside.project import Selection, read_project
from support.processes.script_packages import VERSIONS, indexed_node, use_tiny_packages, write_wheel
from support.processes.script_projects import BUILD_SYSTEM, locked, package, pyproject
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow]


@pytest.fixture
def node(tmp_path, monkeypatch):
    use_tiny_packages(tmp_path, monkeypatch)
    with indexed_node(tmp_path) as node:
        yield node


def downloads(node) -> list[str]:
    return sorted({path.split("/")[-1].partition("-py3")[0] for path in node.requests if path.endswith(".whl")})


async def shell(node, line: str, files: dict[str, str], **options) -> str:
    return await node.output(VERSIONS, files, runs="command", command=("bash", "-ec", line), **options)


async def test_dependencies_and_default_groups_are_installed_beside_the_nodes_packages(node) -> None:
    groups = '[dependency-groups]\ndev = [{include-group = "a"}]\na = ["tool<2"]\nb = ["picky"]'
    files = {"pyproject.toml": pyproject("torch", "torchvision", "tables", "absent; os_name == 'nt'", more=groups)}
    files["src/own.py"] = "version = 'own'"
    log = await node.output(
        VERSIONS, files, command=("main.py", *["torch", "torchvision", "tool", "picky", "plots", "own"])
    )
    assert log.endswith("cyxnode: The packages follow pyproject.toml.\n2.0 2.0 1.0 None 1.0 own\n")
    assert not any(node.folder.glob("caches/*/environments/*/lib/*/site-packages/torch.py"))


async def test_a_library_that_lags_gets_its_own_torch_and_not_an_ancient_release(node) -> None:
    assert await node.versions("lagging torch", files={"pyproject.toml": pyproject("torch", "lagging")}) == "5.0 1.0"


@pytest.mark.parametrize(
    ("dependencies", "versions"),
    [
        (("torch", "torchvision", "tool"), "2.0 2.0 1.0"),
        (("torch>=3", "tool"), "3.0 None 1.0"),
        (("torchvision>=3", "tool"), "3.0 3.0 1.0"),
        (("lagging>=5", "tool"), "1.0 None 1.0"),
    ],
)
async def test_a_lock_is_followed_and_the_nodes_torch_stays_if_all_accept_it(node, dependencies, versions) -> None:
    files = locked(node, {"pyproject.toml": pyproject(*dependencies)}, "--upgrade-package=tool==1.0")
    log = await node.output(VERSIONS, files, command=("main.py", "torch", "torchvision", "tool"))
    torch = " with the node's PyTorch 2.0" if versions.startswith("2.0") else ""
    assert log.endswith(f"cyxnode: The packages follow uv.lock{torch}.\n{versions}\n")


async def test_a_lock_adds_no_libraries_of_its_pytorch_to_the_one_that_requirements_have_chosen(node, tmp_path) -> None:
    write_wheel(tmp_path / "index" / "torch", "torch", "3.0", "extra")
    files = locked(node, {"pyproject.toml": pyproject("torch", "torchvision", "tool")}) | {"requirements.txt": "torch"}
    assert await node.versions("torch torchvision extra tool", files=files) == "2.0 2.0 None 2.0"


async def test_what_a_stale_lock_lacks_is_added_and_an_added_package_wins(node) -> None:
    files = locked(node, {"pyproject.toml": pyproject("tool", "numbers2<2")})
    files["pyproject.toml"] = pyproject("tool", "numbers2<2", "extra")
    command = ("main.py", "tool", "numbers2", "extra", "tables")
    log = await node.output(VERSIONS, files, command=command, packages=("tool==1.0",))
    assert "follow --with, and otherwise uv.lock" in log and log.endswith("\n1.0 1.0 1.0 None\n")


@pytest.mark.parametrize(
    ("dependency", "text", "versions"),
    [
        ("tool", "tool==1.0\nextra==1.0", "2.0 1.0 2.0"),
        ("tool", "Tool<2\ntorch==1.0", "2.0 None 2.0"),
        ("tool", f"tool==1.0 \\\n    --hash=sha256:{'0' * 64}", "2.0 None 2.0"),
        ("tool<2", "tool==1.0", "1.0 None 2.0"),
    ],
    ids=["pin", "range", "exported", "stale lock"],
)
async def test_a_lock_wins_over_a_stale_requirements_txt(node, dependency, text, versions) -> None:
    files = locked(node, {"pyproject.toml": pyproject("tool", "torch")})
    files |= {"pyproject.toml": pyproject(dependency, "torch"), "requirements.txt": text}
    assert await node.versions("tool extra torch", files=files) == versions


@pytest.mark.parametrize("edit", [("/tool/tool-", "/gone/tool-"), (">=3.", ">=4.")], ids=["index", "python"])
async def test_a_lock_whose_files_do_not_fit_still_gives_its_versions(node, edit) -> None:
    files = {"pyproject.toml": pyproject("tool", more='requires-python = ">=3.11"')}
    files = {path: text.replace(*edit) for path, text in locked(node, files, "--upgrade-package=tool==1.0").items()}
    log = await node.output(VERSIONS, files, command=("main.py", "tool"))
    assert log.endswith("follow the versions in uv.lock.\n1.0\n")


@pytest.mark.parametrize(
    ("files", "packages"),
    [({}, ()), ({}, (".[more]",)), ({"requirements.txt": "-r in/a.txt", "in/a.txt": "tables\n-e .[more]"}, ())],
    ids=["project", "with", "requirements"],
)
async def test_an_edit_installs_nothing_again(node, files, packages) -> None:
    text = pyproject("extra", more='[project.optional-dependencies]\nmore = ["tool"]')
    line = "study-tool; python main.py built extra tool"
    versions = f"built 1.0 {'2.0' if files or packages else None}"
    assert (await shell(node, line, files | package(text), packages=packages)).endswith(f"tool own\n{versions}\n")
    node.requests.clear()
    log = await shell(node, line, files | package(text, version="edited"), packages=packages)
    assert log.splitlines()[1:] == ["tool edited", versions]
    assert node.requests == []


@pytest.mark.parametrize(
    ("dependency", "has_lock", "line", "version"),
    [("tool<2", False, "tool>=0.5", "1.0"), ("tool", True, "tool>=0.5", "1.0"), ("tool<2", False, "tool>=2", "2.0")],
    ids=["range", "lock", "conflict"],
)
async def test_a_range_of_requirements_txt_stays_within_the_project(node, dependency, has_lock, line, version) -> None:
    files = {"pyproject.toml": pyproject(dependency)}
    files = locked(node, files, "--upgrade-package=tool==1.0") if has_lock else files
    assert await node.versions("tool", files=files | {"requirements.txt": line}) == version


async def test_a_project_that_must_do_with_the_nodes_python_still_gets_its_commands(node) -> None:
    files = package(pyproject("tool", more='requires-python = ">=4"'))
    assert (await shell(node, "study-tool", files)).endswith("\ntool own\n")


async def test_dynamic_dependencies_are_read_again_when_their_file_changes(node) -> None:
    text = '[project]\nname = "study"\nversion = "1"\ndynamic = ["dependencies"]\n[tool.a]\nfile = "needs.list"\n'
    for version in ("1.0", "2.0"):
        files = package(text) | {"needs.list": f"tool=={version}"}
        assert await node.versions("study tool", files=files) == f"own {version}"


@pytest.mark.parametrize("has_lock", [False, True])
async def test_a_script_in_a_workspace_gets_its_own_member_and_that_ones_sources(node, tmp_path, has_lock) -> None:
    wheel = write_wheel(tmp_path / "author" / "wheels", "vendored", "7.0")
    sources = f'[tool.uv.sources]\ncore = {{workspace = true}}\nvendored = {{path = "wheels/{wheel.name}"}}\n'
    files = {
        "pyproject.toml": pyproject("picky", more=f'{sources}[tool.uv.workspace]\nmembers = ["parts/*"]'),
        "parts/app/pyproject.toml": pyproject("core", "vendored", name="app"),
        "parts/app/run.py": VERSIONS,
        **package(pyproject("tool<2", name="core"), "core", "parts/core/"),
    }
    files = (locked(node, files) if has_lock else files) | {f"wheels/{wheel.name}": wheel.read_bytes()}
    log = await node.output("", files, command=("parts/app/run.py", "core", "tool", "vendored", "picky"))
    assert log.endswith(f"follow {'uv.lock' if has_lock else 'parts/app/pyproject.toml'}.\nown 1.0 7.0 None\n")


async def test_a_source_names_the_index_of_one_package(node, tmp_path) -> None:
    write_wheel(tmp_path / "index" / "second" / "tool", "tool", "0.5")
    index = f'[[tool.uv.index]]\nname = "second"\nurl = "{node.index}/second"\nexplicit = true\n'
    sources = '[tool.uv.sources]\ntool = [{index = "second", marker = "os_name == \'posix\'"}]'
    files = {"pyproject.toml": pyproject("tool", "extra", more=index + sources)}
    assert await node.versions("tool extra", files=files) == "0.5 1.0"


async def test_a_poetry_project_gets_the_versions_of_its_lock(node) -> None:
    files = {
        "pyproject.toml": '[tool.poetry.dependencies]\npython = "^3.9"\ntool = "*"\nnumbers2 = "^1.0"\n',
        "poetry.lock": '[[package]]\nname = "tool"\nversion = "1.0"\n',
    }
    log = await shell(node, "poetry install; poetry run python main.py tool numbers2", files)
    assert log.endswith("\n1.0 1.0\n")


@pytest.mark.parametrize(
    ("text", "line"),
    [
        (pyproject("tool", more='requires-python = "<3"'), "asks for Python <3"),
        (pyproject("tool", more='[dependency-groups]\ndev = ["absent"]'), "without the default dependency groups"),
        (pyproject() + BUILD_SYSTEM, "cannot be built, and is only put on Python's path"),
    ],
    ids=["python", "group", "build"],
)
async def test_a_script_starts_with_its_dependencies_although_the_rest_of_its_project_fails(node, text, line) -> None:
    log = await node.output(VERSIONS, {"pyproject.toml": text}, command=("main.py", "torch"))
    assert line in log and log.endswith("\n2.0\n")


@pytest.mark.parametrize(
    ("script", "text", "reason"),
    [
        ("", pyproject("absent"), "absent was not found"),
        ("", pyproject("not a requirement"), "project's dependencies cannot be installed"),
        ("", '[project]\nname = 1\ndependencies = "tool"', "project's dependencies cannot be installed"),
        ("", "[project", "pyproject.toml cannot be read"),
        ("", '[tool.poetry.dependencies]\nabsent = "*"', "absent was not found"),
        ("print('ran')\nraise SystemExit\nimport lpips", "", "packages that the script imports cannot be installed"),
    ],
    ids=["absent", "requirement", "types", "syntax", "poetry", "import"],
)
async def test_a_job_does_not_start_without_its_dependencies_unless_it_is_told_to(node, script, text, reason) -> None:
    script = script or "print('ran')"
    job = await node.job(script, {"pyproject.toml": text})
    script_exit = await job.run()
    assert (script_exit.cause, "ran" in job.log.splitlines()) == ("setup", False)
    assert reason in script_exit.detail and script_exit.detail.endswith("; add --env UV_NO_SYNC=1")
    assert await node.output(script, {"pyproject.toml": text}, variables=(("UV_NO_SYNC", "1"),)) == "ran\n"


@pytest.mark.parametrize("line", ["-e .", "./lib", "-f wheels\nvendored", "wheels/vendored-7.0-py3-none-any.whl"])
async def test_a_path_in_a_subfolders_requirements_begins_in_that_folder(node, tmp_path, line) -> None:
    wheel = write_wheel(tmp_path, "vendored", "7.0")
    files = {"in/run.py": VERSIONS, "in/requirements.txt": line, f"in/wheels/{wheel.name}": wheel.read_bytes()}
    if "vendored" not in line:
        files |= package(pyproject(name="vendored"), "vendored", "in/lib/" if "lib" in line else "in/", "7.0")
    assert (await node.output("", files, command=("in/run.py", "vendored"))).endswith("\n7.0\n")


@pytest.mark.parametrize(
    ("files", "variables"),
    [
        ({"pyproject.toml": "[tool.ruff]\nline-length = 100"}, ()),
        ({"setup.py": "open('ran', 'w')"}, ()),
        ({"pyproject.toml": pyproject("tool")}, (("UV_NO_SYNC", "1"),)),
    ],
    ids=["tools", "other setup.py", "declined"],
)
async def test_without_a_project_nothing_is_installed_or_said(node, files, variables) -> None:
    job = await node.job("", files, variables=variables)
    assert (await job.output(), await job.collect(), node.requests) == ("", {}, [])


async def test_inline_metadata_stands_for_the_project(node) -> None:
    header = '# /// script\n# dependencies = ["extra"]\n# ///\n'
    assert await node.versions("extra tool", header, {"pyproject.toml": pyproject("tool")}) == "1.0 None"


@pytest.mark.parametrize(
    ("line", "versions"),
    [
        ("uv run --frozen main.py", "2.0 None"),
        ("uv run --extra more python main.py", "2.0 2.0"),
        ("uv run --with 'tool<2' -m main", "2.0 1.0"),
        ("uv sync --all-extras; uv run main.py", "2.0 2.0"),
        ("uv venv -q; uv sync --extra=more; source .venv/bin/activate; study-tool; python main.py", "2.0 2.0"),
        ("uv pip install torch 'tool<2'; python main.py", "2.0 1.0"),
        ("uv pip install --system torch 'tool<2'; python main.py", "2.0 1.0"),
        ("UV_SYSTEM_PYTHON=1 uv pip install torch 'tool<2'; python main.py", "2.0 1.0"),
        ("echo A=1 > vars; cd src; uv run --env-file ../vars python ../main.py", "2.0 None"),
        ("(printf '# /// script\\n# dependencies = [\"tool\"]\\n# ///'; cat main.py) > a.py; uv run a.py", "2.0 2.0"),
    ],
)
async def test_the_command_uv_sees_the_nodes_torch(node, line, versions) -> None:
    files = locked(node, package(pyproject("extra", more='[project.optional-dependencies]\nmore = ["tool"]')))
    assert (await shell(node, f"{line} torch tool", files)).endswith(f"\n{versions}\n")
    assert "torch-3.0" not in downloads(node)


async def test_setuptools_builds_an_extension_once_and_the_project_hides_the_nodes_package(tmp_path) -> None:
    """The index lacks setuptools, so the build uses the node's. The node also has a package `rich`."""
    source = '#include <Python.h>\nstatic PyModuleDef d = {PyModuleDef_HEAD_INIT, "fast", "%s"};\n'
    source += "PyObject *PyInit_fast(void) { return PyModule_Create(&d); }"
    setup = "from setuptools import *\nsetup(name='rich', packages=['rich'], scripts=['show'], "
    setup += "ext_modules=[Extension('rich.fast', ['fast.c'])])"
    files = {
        "setup.py": setup,
        "rich/__init__.py": "",
        "show": "#!python\nimport trio, rich.fast as f; print(f.__doc__)",
    }
    with indexed_node(tmp_path) as node:
        for text, is_built in (("one", True), ("one", False), ("two", True)):
            job = await node.job("", files | {"fast.c": source % text}, runs="command", command=("show",))
            log = await job.output()
            assert log.endswith(f"{text}\n") and ("Building" in log) == is_built
            assert [path.partition(".")[0] for path in await job.collect()] == ["rich/fast"]


PYTORCH_INDEX = "https://download.pytorch.org/whl/cu124"  # The node does not allow it.
TORCH_SOURCE = f'[tool.uv.sources]\ntorch = {{index = "pt"}}\n[[tool.uv.index]]\nname = "pt"\nurl = "{PYTORCH_INDEX}"\n'


@pytest.mark.parametrize(
    "files",
    [
        {"pyproject.toml": pyproject("torch==3.0", "tool<2", more=f"{TORCH_SOURCE}explicit = true")},
        {"pyproject.toml": pyproject("torch==3.0+cu124", "tool<2", more=TORCH_SOURCE)},
        package(pyproject("torch>2", "tool<2", more=f'[tool.uv]\nextra-index-url = ["{PYTORCH_INDEX}"]')),
        {"requirements.txt": f"--extra-index-url {PYTORCH_INDEX}\ntorch==3.0+cu124\ntool<2"},
        {"requirements.txt": f"-i {PYTORCH_INDEX}\ntorch>2", "pyproject.toml": pyproject("tool<2")},
    ],
    ids=["explicit", "build", "setting", "requirements", "both"],
)
async def test_pypi_stands_in_for_pytorchs_index_if_that_cannot_be_reached(node, files) -> None:
    log = await node.output(VERSIONS, files, command=("main.py", "torch", "tool"))
    assert "PyTorch's index cannot be reached" in log and log.endswith("\n3.0 1.0\n")


@pytest.mark.parametrize(("torch", "version"), [("torch", "2.0"), ("torch>2", "3.0")])
async def test_a_lock_with_pytorchs_index_is_followed_without_it(node, torch, version) -> None:
    files = locked(node, {"pyproject.toml": pyproject(torch, "tool")}, "--upgrade-package=tool==1.0")
    files["pyproject.toml"] += f"{TORCH_SOURCE}explicit = true"
    files["uv.lock"] = files["uv.lock"].replace(f"{node.index}/torch/", f"{PYTORCH_INDEX}/")
    assert await node.versions("torch tool", files=files) == f"{version} 1.0"


async def test_only_the_locked_version_that_cannot_be_built_is_given_up(node, tmp_path) -> None:
    with tarfile.open(tmp_path / "index" / "extra" / "extra-0.5.tar.gz", "w:gz") as archive:
        (tmp_path / "pyproject.toml").write_text(f'[project]\nname = "extra"\nversion = "0.5"\n{BUILD_SYSTEM}')
        archive.add(tmp_path / "pyproject.toml", "extra-0.5/pyproject.toml")
    pins = '[[package]]\nname = "tool"\nversion = "1.0"\n[[package]]\nname = "extra"\nversion = "0.5"\n'
    files = {"pyproject.toml": pyproject("tool", "extra"), "poetry.lock": pins}
    assert await node.versions("tool extra", files=files) == "1.0 1.0"


async def test_a_script_gets_its_imports_if_the_pins_of_its_requirements_cannot_be_built(node, tmp_path) -> None:
    write_wheel(tmp_path / "index" / "relic", "relic", "1.0", "absent")
    with tarfile.open(tmp_path / "index" / "relic" / "relic-0.5.tar.gz", "w:gz") as archive:
        (tmp_path / "pyproject.toml").write_text(f'[project]\nname = "relic"\nversion = "0.5"\n{BUILD_SYSTEM}')
        archive.add(tmp_path / "pyproject.toml", "relic-0.5/pyproject.toml")
    files = {"requirements.txt": "relic==0.5\ntool==1.0\nextra==1.0"}
    for is_first in (True, False):
        log = await node.output(
            "import tool, einops\n" + VERSIONS, files, command=("main.py", "tool", "einops", "extra")
        )
        assert "requirements.txt is not followed" in log and log.endswith("\n2.0 1.0 None\n")
        assert ("pip tries them" in log) == is_first
    job = await node.job(packages=("relic==0.5",))
    assert (await job.run()).cause == "setup"


@pytest.mark.parametrize("table", ["files", "[metadata.files]\ntool"])
async def test_a_locked_version_with_wheels_only_for_other_pythons_is_not_compiled(node, table) -> None:
    wheels = '[{file = "tool-1.0-cp37-cp37m-manylinux1_x86_64.whl"}, {file = "tool-1.0.tar.gz"}]'
    lock = f'[[package]]\nname = "tool"\nversion = "1.0"\n{table} = {wheels}\n'
    files = {"pyproject.toml": pyproject("tool"), "poetry.lock": lock}
    for _ in ("installed", "cached"):
        log = await node.output(VERSIONS, files, command=("main.py", "tool"))
        assert log.endswith("follow the versions in poetry.lock, except for tool 2.0 (locked: 1.0).\n2.0\n")


async def test_an_undeclared_import_does_not_replace_a_version_of_the_project(node, tmp_path) -> None:
    write_wheel(tmp_path / "index" / "einops", "einops", "2.0", "tool>=2")
    files = {"pyproject.toml": pyproject("tool<2")}
    assert await node.versions("tool einops", "import einops\n", files) == "1.0 1.0"


async def test_an_undeclared_import_hides_none_of_the_jobs_own_packages(node, tmp_path) -> None:
    write_wheel(tmp_path / "index" / "einops", "einops", "2.0", "tool>=2; extra == 'core'", "plots<1; extra == 'core'")
    files = {"requirements.txt": "tool==1.0"}
    assert await node.versions("tool einops plots", "import einops\n", files) == "1.0 2.0 None"


async def test_a_package_that_imports_pkg_resources_gets_a_setuptools_that_has_it(node, tmp_path) -> None:
    for name, version, module, text in [
        ("old", "1.0", "legacy", "import pkg_resources"),
        ("setuptools", "80.0", "pkg_resources", ""),
    ]:
        with zipfile.ZipFile(write_wheel(tmp_path / "index" / name, name, version), "a") as wheel:
            wheel.writestr(f"{module}.py", text)
    write_wheel(tmp_path / "index" / "setuptools", "setuptools", "82.0")
    log = await node.output(
        "import legacy\n" + VERSIONS, {"requirements.txt": "old"}, command=("main.py", "setuptools")
    )
    assert log.endswith("\n80.0\n") and "script's imports" not in log and "import of pkg_resources" in log


async def test_uv_venv_takes_the_nodes_python_if_it_cannot_get_the_projects(node) -> None:
    variables = (("UV_PYTHON_DOWNLOADS", "never"),)
    line = "uv venv -q; .venv/bin/python -c 'import sys; print(sys.version_info[:2])'"
    log = await shell(node, line, {".python-version": "3.8.1"}, variables=variables)
    assert log.endswith(f"\n{sys.version_info[:2]}\n")


async def test_what_a_script_imports_and_nothing_declares_is_installed(node) -> None:
    files = {
        "part/run.py": "import torch, tool, model\nprint(tool.version, model.einops.version, torch.version)",
        "part/model.py": "import einops",
        "part/requirements.txt": "tool<2",
    }
    log = await shell(node, "python part/run.py", files)
    assert log.endswith("cyxnode: The packages follow the script's imports of einops.\n1.0 1.0 2.0\n")


@pytest.mark.parametrize(
    "files",
    [{"pyproject.toml": pyproject("torch>=0.1,<0.5", "tool<2")}, {"requirements.txt": "torch==0.4.*\ntool==1.0"}],
    ids=["project", "requirements"],
)
async def test_only_a_bound_that_is_too_old_for_the_nodes_python_is_lifted(node, files) -> None:
    log = await node.output(VERSIONS, files, command=("main.py", "torch", "tool"))
    assert log.count(" -> ") == 1 and log.endswith("\n2.0 1.0\n"), log


async def test_a_version_that_does_not_exist_yet_fails_the_job(node) -> None:
    job = await node.job("", {"requirements.txt": "tool==9"})
    script_exit = await job.run()
    assert script_exit.cause == "setup" and "No matching distribution found for tool==9" in script_exit.detail
    assert script_exit.detail.endswith("; add --exclude /requirements.txt")


@pytest.mark.parametrize("program", [(), ("python",), ("python3", "-u")])
async def test_a_script_gets_the_requirements_beside_it_however_it_is_started(node, program) -> None:
    files = {"in/run.py": VERSIONS, "in/requirements.txt": "tool<2"}
    options = {"runs": "command" if program else "script", "command": (*program, "in/run.py", "tool")}
    assert (await node.output(files=files, **options)).endswith("\n1.0\n")


async def test_a_command_in_a_subfolder_gets_its_requirements_its_project_and_its_imports(node) -> None:
    files = {
        "in/train.py": "import einops, numbers2, os, tool\nprint(os.environ['PWD'], numbers2.version, tool.version)",
        "in/requirements.txt": "tool<2",
        "in/pyproject.toml": pyproject("numbers2<2"),
    }
    log = await node.output(files=files, runs="command", command=("env", "--chdir=in", "python", "train.py"))
    assert log.endswith("\n/job/in 1.0 1.0\n")


@pytest.mark.parametrize("variable", [("UV_NO_DEV", "1"), ("UV_NO_DEFAULT_GROUPS", "true"), ("UV_NO_GROUP", "dev")])
@pytest.mark.parametrize("program", ["python", "uv run"])
async def test_uvs_variables_leave_out_a_default_group(node, variable, program) -> None:
    files = {"pyproject.toml": pyproject("tool", more='[dependency-groups]\ndev = ["einops"]')}
    log = await shell(node, f"{program} main.py tool einops", files, variables=(variable,))
    assert log.endswith("\n2.0 None\n")


@pytest.mark.parametrize("has_lock", [False, True])
async def test_a_missing_path_in_a_default_group_costs_only_that_entry(node, has_lock) -> None:
    more = '[dependency-groups]\ndev = ["einops", "notes"]\n[tool.uv.sources]\nnotes = {path = "notes"}'
    files = {"pyproject.toml": pyproject("tool", more=more)}
    if has_lock:
        files["uv.lock"] = locked(node, files | {"notes/pyproject.toml": pyproject(name="notes")})["uv.lock"]
    log = await shell(node, "python main.py tool einops", files)
    assert "missing path: notes" in log and "could not" not in log and log.endswith("\n2.0 1.0\n")


@pytest.mark.parametrize(("code", "names"), [("", ["tool"]), ("import doc_tools", ["tool", "doc-tools"])])
def test_a_git_repository_in_a_default_group_counts_only_if_it_is_imported(tmp_path, monkeypatch, code, names) -> None:
    monkeypatch.setattr(declared, "JOB_FOLDER", str(tmp_path))
    (tmp_path / "main.py").write_text(code)
    more = '[dependency-groups]\ndev = ["doc-tools @ git+https://example.org/doc-tools"]'
    (tmp_path / "pyproject.toml").write_text(pyproject("tool", more=more))
    dependencies = declared.Declared(read_project(tmp_path), [])
    dependencies.select(dependencies.root, Selection())
    assert [requirement.name for requirement in dependencies.requirements] == names


async def test_an_unreadable_default_group_does_not_cost_the_dependencies(node) -> None:
    files = {"pyproject.toml": pyproject("tool", more='[dependency-groups]\ndev = ["-e ../notes"]')}
    assert await node.versions("tool", files=files) == "2.0"


async def test_the_log_tells_a_locks_files_from_its_versions(node) -> None:
    files = locked(node, {"pyproject.toml": pyproject("tool")})
    files["uv.lock"] = files["uv.lock"].replace("/tool/tool-", "/gone/tool-")
    log = await node.output("", files)
    assert "could not follow uv.lock" not in log and "so it tries their versions" in log
    assert log.endswith("The packages follow the versions in uv.lock.\n")


async def test_the_log_names_only_hidden_packages_that_a_script_may_miss(node) -> None:
    log = await node.output("def draw():\n    import plots", packages=("numbers2<2",))
    assert log.endswith("unless you require them: plots\n")


async def test_a_timeout_during_the_installation_is_not_the_scripts(node) -> None:
    files = package(pyproject()) | {"backend.py": "import signal; signal.pause()"}
    script_exit = await (await node.job("", files)).run(time_limit_s=0.2)
    assert script_exit.cause == "timeout" and "installing its packages" in script_exit.detail
