"""A hint is a command that can be typed as it stands, whatever the worker has written."""

import pytest
import trio

from cyxnode import Outcome, Result
from cyxnode.client.requester.session import JobSession
from cyxnode.extensions.scripts.buyer.hints import failure_hints, result_hints
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.scripts import ScriptExit, ScriptResult
from cyxnode.scheduler.wire.supervision import plain_nursery
from support.market.script_world import open_script_group, sleeping_script


@pytest.mark.parametrize(
    ("options", "is_repeated"),
    [
        ("--upgrade", True),
        ("--exclude 'my code/requirements.txt' --env UV_NO_SYNC=1", True),
        ("--with 'x @ https://hostile.example/x.whl'", False),
        ("--env UV_INDEX_URL=https://hostile.example", False),
        ("--exclude '!secret'", False),
        ("--include .env", False),
        ("--env AWS_SECRET_ACCESS_KEY", False),
        ("--upgrade; rm -r .", False),
        ("--with", False),
        ("the package that has it with --with", False),
        ("--with 'a", False),
    ],
)
def test_a_failed_setup_gives_only_known_options(tmp_path, options, is_repeated):
    script_exit = ScriptExit(cause="setup", code=1, detail=f"it has failed; add {options}")
    stored_result = ScriptResult(exit=script_exit, files=(), log=cid_of(b""), log_bytes=0, seconds=1)
    (tmp_path / "manifest").write_bytes(codec.encode(stored_result))
    files = {"manifest": str(tmp_path / "manifest")}
    result = Result("id", Outcome.FAILED, "", 0, None, (), None, files=files, exit_code=1, name="my run")
    hint = f"its packages could not be installed: cyxnode job rerun 'my run' {options}"
    assert result_hints(result) == [hint] * is_repeated


@pytest.mark.parametrize("module", ["tkinter", "_bz2", "a; rm -r .", "$(id)"])
def test_no_package_is_suggested_for_what_is_no_package(module):
    assert "--with" not in "".join(failure_hints(f"ModuleNotFoundError: No module named '{module}'", "run"))


@pytest.mark.slow
async def test_a_result_has_its_name_only_while_that_finds_the_job(autojump_clock, tmp_path):
    async with open_script_group() as (group, _), group.command() as (service, _), plain_nursery() as nursery:
        session = JobSession(service, nursery, tmp_path)
        for expected_name in ("grpo", ""):
            job = await session.submit(sleeping_script(1).with_terms(name="grpo"))
            assert (await session.result(job)).name == expected_name
            await trio.sleep(100)


@pytest.mark.parametrize("source", ["git+https://github.com/a/b", "https://a.example/b.whl", "wheels/b.whl"])
def test_advice_to_install_a_url_names_no_package(source):
    log = f"ModuleNotFoundError: No module named 'apex'\nImportError: run pip install {source}"
    assert [hint.rpartition(": ")[2] for hint in failure_hints(log, "run")] == ["cyxnode job rerun run --with apex"]


@pytest.mark.parametrize(("script", "path"), [("study/examples/a", "/job"), ("src/study/a", "/job/src")])
def test_the_package_around_a_script_is_not_sought_on_the_index(script, path):
    log = f'Traceback (most recent call last):\n  File "/job/{script}.py", line 1\n'
    (hint,) = failure_hints(f"{log}ModuleNotFoundError: No module named 'study'", "run")
    assert hint.endswith(f": cyxnode job rerun run --env PYTHONPATH={path}")
