"""Reruns on another node of jobs with their own indexes, logins, variables and settings, with the real uv."""

from __future__ import annotations

import zipfile
from http.server import SimpleHTTPRequestHandler

import pytest

from support.processes.script_packages import VERSIONS, indexed_node, use_tiny_packages, write_wheel
from support.processes.script_projects import package, pyproject
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow]
CHANGED = "The requirements have changed"
SCRIPT = ("main.py", "tool")
PLAIN = "[tool.uv]\nno-sources = true"


@pytest.fixture
def node(tmp_path, monkeypatch):
    """A node whose index wants the login `me:s3cret` for what is below /private."""
    send_head = SimpleHTTPRequestHandler.send_head

    def send_head_after_login(handler):
        if handler.path.startswith("/private") and handler.headers["Authorization"] != "Basic bWU6czNjcmV0":
            return handler.send_error(401)
        return send_head(handler)

    monkeypatch.setattr(SimpleHTTPRequestHandler, "send_head", send_head_after_login)
    use_tiny_packages(tmp_path, monkeypatch)
    with indexed_node(tmp_path) as node:
        yield node


async def run(node, files={}, record=None, *, command=SCRIPT, script=VERSIONS, secrets={}, **options):  # noqa: B006
    """Return a job's log and its record. A rerun has another cache, as on another node."""
    options |= {"environment": record, "home": b"\1" * 32} if record else {}
    runs = "script" if command[0].endswith(".py") else "command"
    job = await node.job(script, files, runs=runs, command=command, **options)
    node.sandbox.keep_secrets(job.id, secrets)
    return await job.output(), node.sandbox.environment(job.id)


@pytest.mark.parametrize("where", ["project", "index", "variable"])
async def test_an_override_does_not_move_a_recorded_version(node, tmp_path, where) -> None:
    more = "" if where == "variable" else '[tool.uv]\noverride-dependencies = ["tool>=1"]\n'
    if where == "index":
        more += f'sources.tool.index = "own"\nindex = [{{name = "own", url = "{node.index}", explicit = true}}]'
    files = {"pyproject.toml": pyproject("tool", more=more), "overrides.txt": "tool>=1"}
    variables = (("UV_OVERRIDE", "/job/overrides.txt"),) * (where == "variable")
    _, record = await run(node, files, variables=variables)
    write_wheel(tmp_path / "index" / "tool", "tool", "3.0")
    assert (await run(node, files, record, variables=variables))[0].endswith("\n2.0\n")


async def test_a_rerun_fails_if_an_installer_has_left_out_a_recorded_version(node) -> None:
    _, record = await run(node, packages=("tool",))
    record = record.replace("tool==2.0", "tool==2.0; python_version < '3'")
    script_exit = await (await node.job(packages=("tool",), environment=record)).run()
    assert script_exit.cause == "setup" and script_exit.detail.endswith("; add --upgrade")


@pytest.mark.parametrize("text", ["tool @ ${WHEEL}", "tool @ WHEEL", "--extra-index-url INDEX\ntool", "project"])
async def test_a_login_is_not_recorded_and_a_rerun_has_it(node, tmp_path, text) -> None:
    name = write_wheel(tmp_path / "index" / "private" / "tool", "tool", "7.0").name
    index = node.index.replace("//", "//me:s3cret@") + "/private"
    wheel = f"{index}/tool/{name}" + "?key=s3cret" * ("$" in text)
    files = {"requirements.txt": text.replace(" WHEEL", f" {wheel}").replace("INDEX", index)}
    files = {"pyproject.toml": pyproject(f"tool @ {wheel}")} if text == "project" else files
    _, record = await run(node, files, secrets={"WHEEL": wheel})
    assert "s3cret" not in record
    log, new_record = await run(node, files, record, secrets={"WHEEL": wheel})
    assert log.endswith("\n7.0\n") and new_record == record


async def test_a_new_import_comes_from_the_requirements_beside_the_script(node, tmp_path) -> None:
    files = {"requirements.txt": "tool", "ex/requirements.txt": "lagging<1", "ex/run.py": VERSIONS}
    options = {"command": ("python", "ex/run.py", "tool", "lagging")}
    _, record = await run(node, files, **options)
    write_wheel(tmp_path / "index" / "tool", "tool", "3.0")
    files["ex/run.py"] = f"import lagging\n{VERSIONS}exit()\nimport absent\n"
    log, record = await run(node, files, record, **options)
    assert log.endswith("\n2.0 0.1\n")
    log, new_record = await run(node, files, record, **options)
    assert "ex/requirements.txt" not in log and new_record == record


async def test_a_new_import_is_added_to_a_plain_environment(node) -> None:
    files = {"pyproject.toml": pyproject("tool", more=PLAIN)}
    _, record = await run(node, files)
    assert "einops==1.0" in (await run(node, files, record, script="import einops"))[1]


@pytest.mark.parametrize("command", [SCRIPT, ("uv", "run", *SCRIPT)], ids=["script", "uv"])
@pytest.mark.parametrize("more", ["", '# explicit = true\n# [tool.uv.sources]\n# tool.index = "own"\n'], ids=["", "x"])
async def test_a_rerun_uses_the_index_of_inline_metadata(node, tmp_path, command, more) -> None:
    write_wheel(tmp_path / "index" / "own" / "tool", "tool", "0.5")
    index = f'# [[tool.uv.index]]\n# name = "own"\n# url = "{node.index}/own"\n{more}'
    options = {"script": f'# /// script\n# dependencies = ["tool"]\n{index}# ///\n{VERSIONS}', "command": command}
    _, record = await run(node, **options)
    assert (await run(node, {}, record, **options))[0].endswith("\n0.5\n")


@pytest.mark.parametrize("where", ["file", "project", "plain"])
async def test_a_rerun_gets_pytorch_from_the_jobs_own_index(node, tmp_path, where) -> None:
    write_wheel(tmp_path / "index" / "own" / "torch", "torch", "1.5")
    more = f'[[tool.uv.index]]\nname = "own"\nurl = "{node.index}/own"\nexplicit = true\n'
    more += '[tool.uv.sources]\ntorch.index = "own"'
    files = {
        "file": {"requirements.txt": f"--extra-index-url {node.index}/own\ntorch==1.5"},
        "project": {"pyproject.toml": pyproject("torch==1.5", more=more)},
        "plain": {"pyproject.toml": pyproject("torch==1.5", more=f'[tool.uv]\nresolution = "lowest"\n{more}')},
    }[where]
    _, record = await run(node, files, command=("main.py", "torch"))
    assert (await run(node, files, record, command=("main.py", "torch")))[0].endswith("\n1.5\n")


async def test_a_rerun_gets_a_wheel_that_was_built_again(node, tmp_path) -> None:
    record = None
    for build in ("first", "second", "third"):
        with zipfile.ZipFile(wheel := write_wheel(tmp_path / "author", "own", "1.0"), "a") as archive:
            archive.writestr("own/__init__.py", f"version = {build!r}")
        files = {"requirements.txt": "-f wheels\nown", f"wheels/{wheel.name}": wheel.read_bytes()}
        log, record = await run(node, files, record, command=("main.py", "own"))
        assert log.endswith(f"\n{build}\n")


async def test_a_rerun_that_fails_to_install_keeps_the_record(node, tmp_path) -> None:
    files = {"pyproject.toml": pyproject("tool")}
    options = {"runs": "command", "command": ("uv", "run", *SCRIPT)}
    _, record = await run(node, files, command=options["command"])
    (tmp_path / "index" / "tool" / "tool-2.0-py3-none-any.whl").unlink()
    job = await node.job(VERSIONS, files, environment=record, home=b"\1" * 32, **options)
    assert not (await job.run()).has_succeeded
    assert node.sandbox.environment(job.id) == record
    _, record = await run(node, {"pyproject.toml": pyproject("tool<2")}, record, command=options["command"])
    assert "tool==1.0" in record and "tool==2.0" not in record


@pytest.mark.parametrize("option", ["", "--no-project"])
async def test_uv_run_without_a_project_is_recorded(node, tmp_path, option) -> None:
    command = ("sh", "-c", f"uv pip install einops && uv run {option} --with tool main.py tool einops tables")
    log, record = await run(node, command=command)
    write_wheel(tmp_path / "index" / "tool", "tool", "3.0")
    assert log.endswith("\n2.0 1.0 1.0\n")
    assert (await run(node, {}, record, command=command))[0].endswith("\n2.0 1.0 1.0\n")


@pytest.mark.parametrize(
    ("options", "files", "version"),
    [
        ("--resolution lowest", {"pyproject.toml": pyproject("tool")}, "1.0"),
        ("-U --no-cache --no-python-downloads", {"pyproject.toml": pyproject("tool")}, "2.0"),
        ("--index={index}/own", {"pyproject.toml": pyproject("tool")}, "0.5"),
        ("--with-requirements more.txt", {"pyproject.toml": pyproject(), "more.txt": "tool"}, "2.0"),
        ("--with-requirements more.txt", {"more.txt": "tool"}, "2.0"),
        ("--isolated --resolution=lowest --with tool", {}, "1.0"),
    ],
)
async def test_uv_run_is_recorded_with_any_of_its_options(node, tmp_path, options, files, version) -> None:
    write_wheel(tmp_path / "index" / "own" / "tool", "tool", "0.5")
    command = ("uv", "run", *options.format(index=node.index).split(), *SCRIPT)
    log, record = await run(node, files, command=command)
    assert log.endswith(f"\n{version}\n") and f"tool=={version}" in record
    for folder in ("tool", "own/tool"):
        for newer in ("0.1", "3.0"):
            write_wheel(tmp_path / "index" / folder, "tool", newer)
    assert (await run(node, files, record, command=command))[0].endswith(f"\n{version}\n")


async def test_with_requirements_outside_a_project_still_sees_the_jobs_packages(node) -> None:
    command = ("sh", "-c", "uv pip install einops && uv run --with-requirements more.txt main.py tool einops tables")
    assert (await run(node, {"more.txt": "tool"}, command=command))[0].endswith("\n2.0 1.0 1.0\n")


@pytest.mark.parametrize(
    ("line", "versions"),
    [
        ("uv run --no-project --no-binary --with ./lib main.py lib", "own"),
        ("uv sync && uv run --no-sync --with-requirements more.txt main.py tool einops", "2.0 1.0"),
        ("uv sync && uv run --no-sync --with tool main.py tool einops", "2.0 1.0"),
        ("uv sync --extra x && uv run --only-group g true && uv run main.py tool", "2.0"),
        ("cd sub && uv run --find-links wheels --with 'tool<1' ../main.py tool", "0.5"),
    ],
    ids=["no-binary", "no-sync file", "no-sync with", "only-group", "relative path"],
)
async def test_an_option_means_what_it_does_in_uv(node, tmp_path, line, versions) -> None:
    more = '[project.optional-dependencies]\nx = ["tool"]\n[dependency-groups]\ng = []'
    wheel = write_wheel(tmp_path / "wheels", "tool", "0.5")
    files = {"pyproject.toml": pyproject("einops", more=more), "more.txt": "tool"}
    files |= {f"sub/wheels/{wheel.name}": wheel.read_bytes(), **package(pyproject(name="lib"), "lib", "lib/")}
    log, _ = await run(node, files, command=("sh", "-c", line))
    assert log.endswith(f"\n{versions}\n")


async def test_an_upgrade_by_uv_sync_holds_for_the_next_command(node) -> None:
    line = "uv lock -P tool==1.0 && uv sync --upgrade && uv run main.py tool"
    assert (await run(node, {"pyproject.toml": pyproject("tool")}, command=("sh", "-c", line)))[0].endswith("\n2.0\n")


async def test_the_login_of_an_index_option_is_no_part_of_the_record(node) -> None:
    command = ("sh", "-c", f"uv run --index {node.index.replace('//', '//me:$TOKEN@')} --with tool main.py tool")
    log, record = await run(node, command=command, secrets={"TOKEN": "s3cret"})
    assert "s3cret" not in log + record
    assert (await run(node, command=command, secrets={"TOKEN": "renewed"}))[1] == record


async def test_a_variable_in_the_requirements_is_part_of_them(node) -> None:
    files = {"requirements.txt": "tool==${V}"}
    _, record = await run(node, files, variables=(("V", "1.0"),))
    log, record = await run(node, files, record, variables=(("V", "2.0"),))
    assert CHANGED in log and log.endswith("\n2.0\n")
    assert CHANGED not in (await run(node, files, record, variables=(("V", "2.0"), ("EPOCHS", "3"))))[0]


async def test_only_the_requirements_in_setup_cfg_count(node) -> None:
    files = {"pyproject.toml": pyproject("tool")}
    _, record = await run(node, files | {"setup.cfg": "[flake8]\nmax-line-length = 80"})
    assert CHANGED not in (await run(node, files | {"setup.cfg": "[flake8]\nexclude = a.txt"}, record))[0]
    assert CHANGED in (await run(node, files | {"setup.cfg": "[options]\ninstall_requires = extra"}, record))[0]


async def test_a_projects_code_stays_on_the_path_without_the_nodes_packages(node) -> None:
    files = {"pyproject.toml": pyproject("tool"), "src/own.py": "version = 0"}
    _, record = await run(node, files, command=("main.py", "own"))
    record += "# installed without the node's packages\n"  # as on a node with another Python
    for _ in range(2):
        log, record = await run(node, files, record, command=("main.py", "own"))
        assert log.endswith("\n0\n")


async def test_the_index_of_a_file_that_was_not_followed_is_not_asked(node) -> None:
    files = {"requirements.txt": "tool", "ex/requirements.txt": "--no-index\neinops", "ex/run.py": VERSIONS}
    options = {"command": ("python", "ex/run.py", "tool")}
    _, record = await run(node, files, **options)
    assert (await run(node, files, record, **options))[0].endswith("\n2.0\n")
