"""`--update` with real pip and git. tests/machines/test_update.py updates a real release under real systemd."""

import json
import os

import pytest
import trio

from cyxnode import install
from cyxnode.cli.installation import update
from cyxnode.cli.installation.origin import Origin, origin_record
from cyxnode.common import installer
from support.processes.script_sandbox import ScriptNode, needs_bubblewrap
from support.programs.stand_in_installation import git, write_wheel

UNITS = ("cyxnode.service", "cyxnode-network.service", "cyxnode-bootstrap.service")


def restarts_into(version):
    return [f"stop {unit} 1.0" for unit in UNITS] + [f"start {unit} {version}" for unit in reversed(UNITS)]


def record_origin(installation, record):
    (installation.packages / "cyxnode-1.0.dist-info/direct_url.json").write_text(json.dumps(record))
    with (installation.packages / "cyxnode-1.0.dist-info/RECORD").open("a") as files:
        files.write("cyxnode-1.0.dist-info/direct_url.json,,\n")


def recorded_origin(installation):
    return json.loads((installation.packages / "cyxnode-2.0.dist-info/direct_url.json").read_text())


@pytest.fixture
def clone(installation):
    """The clone that release 1.0 came from. Its remote branch has release 2.0."""
    git(installation.folder, "clone", installation.publish("1.0"), "clone")
    installation.publish("2.0")
    record_origin(installation, {"url": (installation.folder / "clone").as_uri(), "dir_info": {}})
    return installation.folder / "clone"


@pytest.mark.slow
def test_a_clone_is_followed_and_only_its_running_services_are_restarted(installation, clone):
    with installation.start_studio() as studio:
        output = installation.run("--update")
    assert installation.versions() == {"cyxnode": "2.0", "alpha": "2.0", "beta": "2.0", "libp2p": "1.0"}
    assert installation.service_log() == restarts_into("2.0")
    assert recorded_origin(installation) == {"url": clone.as_uri(), "dir_info": {}}
    assert f"cyxnode studio (process {studio.pid}) still runs the former code" in output
    assert "--restart" not in output


@needs_bubblewrap
@pytest.mark.slow
async def test_a_running_script_is_stopped_only_by_force(installation):
    job = await ScriptNode(installation.folder).job("import time; print('ready'); time.sleep(3_600)")
    (installation.folder / "running/cyxnode.service").write_text(str(os.getpid()))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(job.run)
        await job.wait_for("ready")
        release = installation.release("2.0")
        output = installation.run("--update", release, code=2)
        assert "is running 1 script" in installation.run("--uninstall", code=2)
        assert installation.service_log() == [] and installation.versions()["cyxnode"] == "1.0"
        installation.run("--update", release, "--force")
        nursery.cancel_scope.cancel()
    assert output.count("is running 1 script,") == 1
    assert f"cyxnode pause --after-job --home {installation.home} --name node" in output
    assert installation.service_log() == restarts_into("2.0")


@pytest.mark.slow
def test_the_former_release_is_started_if_a_dependency_is_unavailable(installation):
    assert "cyxnode was not replaced" in installation.run("--update", installation.release("3.0"), code=2)
    assert set(installation.versions().values()) == {"1.0"}
    assert installation.service_log() == restarts_into("1.0")


@pytest.mark.long
@pytest.mark.soak
def test_an_editable_clone_changes_only_while_the_services_are_stopped(installation, clone):
    installation.run("install", "--no-deps", "--editable", clone, module="pip")
    installation.variables["VERSION_FILE"] = clone / "cyxnode/__init__.py"
    installation.run("--update")
    assert installation.service_log() == restarts_into("2.0")
    assert recorded_origin(installation)["dir_info"] == {"editable": True}


@pytest.mark.long
@pytest.mark.soak
def test_a_git_url_keeps_its_branch_and_the_users_environment_its_versions(installation):
    origin = installation.publish("2.0")
    record = {"url": origin.as_uri(), "vcs_info": {"vcs": "git", "commit_id": "0", "requested_revision": "main"}}
    record_origin(installation, record)
    (installation.environment / install.ENVIRONMENT_MARKER).unlink()
    installation.run("--update")
    assert installation.versions() == {"cyxnode": "2.0", "alpha": "1.0", "beta": "1.0", "libp2p": "1.0"}
    record["vcs_info"]["commit_id"] = git(origin, "rev-parse", "HEAD")
    assert recorded_origin(installation) == record


@pytest.mark.long
@pytest.mark.soak
def test_a_service_that_does_not_come_back_fails_the_command(installation):
    (installation.folder / "broken").touch()
    assert "journalctl --user -u cyxnode.service" in installation.run("--update", installation.release("1.0"), code=2)


@pytest.mark.long
@pytest.mark.soak
def test_pytorch_keeps_its_build_and_is_downloaded_before_anything_stops(installation):
    files = {"torch/version.py": "cuda = '12.6'"}
    installation.unpack(write_wheel(installation.folder, "torch", "2.12.0+cu126", files))
    write_wheel(installation.folder / "index", "torch", "2.13.0", {"torch/version.py": "cuda = '13.0'"})
    arguments = ("--update", installation.release("2.0"), "--torch-index", installation.folder.as_uri())
    assert "the cu126 build of PyTorch 2.13.0 is not available" in installation.run(*arguments, code=2)
    assert installation.service_log() == []
    write_wheel(installation.folder / "index", "torch", "2.13.0+cu126", files)
    installation.run(*arguments)
    assert installation.versions()["torch"] == "2.13.0+cu126"


@pytest.mark.slow
def test_a_clone_that_cannot_be_fast_forwarded_is_refused(installation, clone):
    (clone / "cyxnode/constraints.txt").write_text("edited")
    assert "has changes that the update would overwrite" in installation.run("--update", code=2)
    git(clone, "commit", "--all", "--message", "Edit")
    assert "has commits that its remote branch lacks" in installation.run("--update", code=2)
    git(clone, "checkout", "--detach")
    assert "follows no remote branch" in installation.run("--update", code=2)
    assert installation.service_log() == []


@pytest.mark.slow
def test_a_wheel_needs_a_new_file_that_is_no_downgrade(installation):
    record_origin(installation, {"url": installation.release("1.0").as_uri(), "archive_info": {}})
    assert "give the new wheel" in installation.run("--update", code=2)
    assert "0.9 is older than the installed 1.0" in installation.run("--update", installation.release("0.9"), code=2)
    assert installation.service_log() == []


def test_a_uv_tool_gets_the_commands_for_its_extras_and_services(installation):
    (installation.environment / "uv-receipt.toml").touch()
    output = installation.run("--update", code=2)
    assert "stop cyxnode-bootstrap.service && uv tool install --reinstall" in output
    assert "'.[data]'; systemctl --system start cyxnode-bootstrap.service" in output


@pytest.mark.parametrize(
    ("torch", "llama", "arguments", "expected"),
    [
        ("cpu", "cpu", [], ("cpu", "cpu")),
        ("cu126", "vulkan", [], ("auto", "vulkan")),
        (None, None, [], ("none", "none")),
        ("cpu", None, ["--torch=cuda", "--extras=llama"], ("cuda", "auto")),
    ],
)
def test_the_installed_builds_stay_unless_others_are_chosen(monkeypatch, torch, llama, arguments, expected):
    monkeypatch.setattr(installer, "installed_torch_build", lambda: torch)
    monkeypatch.setattr(installer, "installed_llama_build", lambda: llama)
    monkeypatch.setattr(update, "installed_extras", list)
    options = install.parse_arguments(
        update.installer_arguments(install.parse_arguments(arguments), ["llama"], exact=True)
    )
    assert (options.torch, options.llama) == expected


@pytest.mark.parametrize(
    ("source", "url"),
    [("git+https://me:token@host/a.git@v1", "https://host/a.git"), ("git+ssh://git@host/a", "ssh://git@host/a")],
)
def test_the_recorded_url_has_no_password_but_keeps_the_ssh_user(source, url):
    assert origin_record(Origin(source), "")["url"] == url
