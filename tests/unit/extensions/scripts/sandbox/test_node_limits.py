"""The limits of docs/reference/limits.md on what a node keeps of a script and lists for its buyer."""

import pytest

from cyxnode.extensions.scripts.sandbox import job_files, limits
from cyxnode.extensions.scripts.sandbox.inside import ENVIRONMENT_RECORD
from cyxnode.extensions.scripts.sandbox.job_log import JobLog
from cyxnode.protocol.limits import scripts as script_limits
from support.harness.script_folders import write_files
from support.processes.script_sandbox import THROUGH_PROXY, ScriptNode, needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow]


async def test_a_result_names_a_file_that_is_too_large(tmp_path, monkeypatch):
    monkeypatch.setattr(job_files, "STORED_MAX_BYTES", 1_000)
    job = await ScriptNode(tmp_path).job("for size in (1_000, 1_001): open(str(size), 'wb').write(bytes(size))")
    await job.output()
    assert list(await job.collect(is_final=True)) == ["1000"] and "'1001' (larger than" in job.collected.lacking


async def test_a_result_names_the_folder_beyond_which_it_has_too_many_files(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "LISTED_FILES_MAX", 50)
    script = "import os; os.mkdir('many'); [open(f'many/{n}', 'w') for n in range(51)]; open('model', 'w')"
    job = await ScriptNode(tmp_path).job(script)
    await job.output()
    assert list(await job.collect(is_final=True)) == ["model"]
    assert "'many'" in job.collected.lacking and "(beyond 50 files)" in job.collected.lacking


async def test_a_log_names_only_so_many_refused_hosts(tmp_path):
    script = f"""
        import urllib.request
        for port in range(1, {limits.PROXY_NOTES_MAX + 6}):
            try:
                urllib.request.urlopen(f"http://refused.invalid:{{port}}")
            except OSError:
                pass
    """
    log = await ScriptNode(tmp_path).output(script, variables=THROUGH_PROXY)
    assert log.count("A connection was refused") == limits.PROXY_NOTES_MAX


@pytest.mark.parametrize("excess", [0, 1])
def test_a_record_of_packages_is_kept_whole_or_not_at_all(tmp_path, excess):
    text = "x" * (script_limits.ENVIRONMENT_MAX_BYTES + excess)
    write_files(tmp_path, {f"home/{ENVIRONMENT_RECORD}": text})
    assert job_files.JobFiles(tmp_path).environment() == ("" if excess else text)


def test_a_log_goes_on_without_times_beyond_their_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(script_limits, "LOG_TIMES_MAX_BYTES", 80)
    job_log = JobLog(tmp_path / "log")
    for second in range(20):
        job_log.append(b"line\n", written_at_s=second + 1)
    assert (job_log.size, len(job_log.read_times(0, 1_000))) == (100, 80)
