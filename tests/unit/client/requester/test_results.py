"""Where results go: found out before money moves, saved before anything is signed, and never written twice."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from cyxnode.client.requester.result import read_result
from cyxnode.client.requester.results import check_free_space, ensure_writable, result_saver, save_result
from cyxnode.protocol.envelope.codec import encode
from cyxnode.protocol.errors import LocalError, Refusal
from cyxnode.protocol.evidence.replies import Replies, Reply
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.buyer.request import JobResult
from cyxnode.scheduler.contract.events import Reached
from support.market.chronicles import CLAIMED, told

WEIGHTS = bytes(range(256)) * 100


def ended(job: bytes, result: bytes = WEIGHTS) -> JobResult:
    return JobResult(base58(job * 32), "train", JobPhase.SETTLED, "", result, {"version": 2})


@pytest.mark.parametrize("place", ["a file", "a file/below", "/proc/nowhere"])
def test_a_folder_that_cannot_be_written_is_refused_at_once(tmp_path: Path, place: str) -> None:
    (tmp_path / "a file").write_text("")
    with pytest.raises(LocalError, match=r"output: .*choose another"):
        ensure_writable(tmp_path / place)


def test_a_result_that_would_not_fit_is_refused_at_once(tmp_path: Path) -> None:
    check_free_space(tmp_path, 1)
    with pytest.raises(LocalError, match="the result takes 1000000000000"):
        check_free_space(tmp_path, 10**18)


def test_jobs_side_by_side_each_find_their_own_result(tmp_path: Path) -> None:
    folder, other = tmp_path / "results", bytes(1_000)
    for result in (WEIGHTS, other):
        trio.run(result_saver(folder), result)
    files = [save_result(ended(job, result), folder) for job, result in ((b"a", WEIGHTS), (b"b", other))]
    assert [Path(one["weights"]).read_bytes() for one in files] == [WEIGHTS, other]
    assert len(list(folder.iterdir())) == 4, "two results and two receipts"


def test_a_receipt_that_cannot_be_saved_tells_how_to_have_it_later(tmp_path: Path) -> None:
    (tmp_path / "results").write_text("")
    with pytest.raises(LocalError, match="free some disk space, then download them with: cyxnode job result "):
        save_result(ended(b"a"), tmp_path / "results")


def test_a_workers_words_do_not_move_the_cursor_of_a_program() -> None:
    ended = told((*CLAIMED, Reached("completed", "done\x1b[2J")))
    assert read_result(ended, {}).reason == "done·[2J"
    assert str(Refusal("no\x1b[2J\n", peer=bytes(32))) == "no·[2J·"


@pytest.mark.slow
def test_what_is_paid_for_is_not_lost_for_its_letters(tmp_path: Path) -> None:
    """On a terminal that knows none but English ones."""
    said = Reply(text="Grüße, 漢字", tokens=bytes(4), prompt_tokens=1, stop_reason="end")
    (tmp_path / "answers").write_bytes(encode(Replies(replies=(said,))))
    script = (
        "from pathlib import Path; from cyxnode.client.requester.results import save_result;"
        "from cyxnode.scheduler.buyer.request import JobResult;"
        "from cyxnode.scheduler.buyer.log.phases import JobPhase;"
        "save_result(JobResult('a', 'infer', JobPhase.SETTLED, '', Path('answers').read_bytes(), {}), Path('results'))"
    )
    environment = {**os.environ, "LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    subprocess.run([sys.executable, "-c", script], cwd=tmp_path, env=environment, check=True)
    assert json.loads((tmp_path / "results" / "a.answers.json").read_bytes())["answers"][0]["text"] == said.text
