"""`receipt verify` gives one verdict for the whole job, hashes the result, and lists what it did not check."""

import json
import tarfile
from dataclasses import asdict
from pathlib import Path
from types import SimpleNamespace

import pytest

from cyxnode.client.requester.results import save_result
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.evidence.replies import Replies, Reply
from cyxnode.protocol.evidence.verdict import assess
from cyxnode.protocol.evidence.verification import FailedClaim
from cyxnode.protocol.inference import ToolCall
from cyxnode.protocol.order import continued
from cyxnode.protocol.units import base58
from cyxnode.scheduler.contract.instalments import read_claim
from fuzz.sample_receipt import JURORS, ORDER, WORKER, awarded, receipt
from support.network.sample_messages import CID
from support.processes.commands import assert_one_line, in_process

WEIGHTS = b"the delivered weights"
WHOLE = awarded().delivered(cid_of(WEIGHTS))
SECOND_HALF = awarded(continued(ORDER, 500, CID), number=8).delivered()
FAILURE = FailedClaim(base58(b"j" * 32), base58(WORKER.node_id), 2)


@pytest.fixture
def verify(tmp_path):
    def run(document, *options):
        path = tmp_path / "job.receipt.json"
        path.write_text(json.dumps(document))
        return in_process(tmp_path, "receipt", "verify", str(path), *map(str, options))

    return run


@pytest.mark.parametrize(
    ("earlier", "detail"),
    [
        ([awarded(instalments=2, min_jury=0).paid(jurors=[], state=CID)], "1 to 500 were sold without a jury"),
        ([awarded(instalments=4).paid().accepted(state=CID)], "251 to 500 were accepted by the buyer"),
        ([awarded(instalments=4).accepted().accepted(state=CID)], "1 to 500 were accepted by the buyer"),
        ([], "1 to 500 were not on record"),
    ],
)
def test_unverified_steps_before_the_last_contract_decide_the_verdict(verify, earlier, detail):
    document = receipt(*earlier, SECOND_HALF)
    assert (document["version"], document["verification"]) == (8, "not verified")
    assert verify(document).stdout.splitlines()[-1] == f"verdict: not verified: steps {detail}"
    assert "work was done" not in assess(document, on_chain=True).guarantee


def test_offline_an_approval_depends_on_the_chain(verify):
    output = verify(receipt(WHOLE)).stdout
    assert output.splitlines()[-1].startswith("verdict, if the chain confirms it: approved by jurors")
    assert "not checked  that the signers were selected as jurors" in output
    assert "not checked  the result" in output
    assert "work was done" not in output


def test_a_result_that_the_worker_did_not_sign_needs_the_chain(verify):
    swapped = receipt(awarded().paid(read_claim(WHOLE.claims[0].file), result=CID))
    assert_one_line(verify(swapped), "receipt.result", 2)
    stripped = receipt(awarded().paid())
    assert "verdict: not verified: the worker did not sign" in verify(stripped).stdout
    for document in (swapped, stripped):  # otherwise a worker could spoil the receipt of paid work
        assert assess(document, on_chain=True).verification.verdict == "approved by jurors"


@pytest.mark.parametrize("changes", [{"key": WORKER}, {"extra_units": 1}, {"jurors": JURORS}])
def test_only_the_buyers_signature_of_the_same_units_replaces_approvals(changes):
    with pytest.raises(RemoteError, match=r"claims\[1\]: (its acceptance is not|it has 3 approvals)"):
        awarded(instalments=4).paid().accepted(**changes).stage()


def test_each_failed_claim_is_named(verify):
    output = verify(receipt(WHOLE, failures=(FAILURE,))).stdout
    assert f"failed claim  number 2 of contract {FAILURE.job_id}, by worker {FAILURE.worker}" in output
    assert output.endswith("; 1 claim failed\n")


@pytest.mark.parametrize("entries", ["", [1], [asdict(FAILURE)] * 2, [asdict(FAILURE) | {"worker": "\x1b[2J"}]])
def test_malformed_failed_claims_are_refused(verify, entries):
    assert_one_line(verify(receipt(WHOLE, failures=(FAILURE,), failed_claims=entries)), "receipt.failed_claims", 2)


def test_the_result_is_hashed(verify, tmp_path):
    document = receipt(WHOLE)
    weights = tmp_path / "job.safetensors"
    weights.write_bytes(WEIGHTS)
    assert json.loads(verify(document, "--json").stdout)["result_checked"]
    moved = weights.rename(tmp_path / "model")
    weights.write_bytes(WEIGHTS.upper())
    assert "does not have the hash" in verify(document).stderr
    assert "ok  result: model has the hash" in verify(document, "--result", moved).stdout
    for path in (weights, tmp_path, tmp_path / "absent", tmp_path / "job.receipt.json"):
        assert_one_line(verify(document, "--result", path), "result", 2)


def test_the_best_checkpoint_is_not_taken_for_the_last(verify, tmp_path):
    (tmp_path / "job.safetensors").write_bytes(b"the best weights")
    folder = tmp_path / "job.checkpoints"
    folder.mkdir()
    (folder / "index.json").write_text(json.dumps({"steps": [500, 1_000], "best_step": 500}))
    (folder / "checkpoint-1000.safetensors").write_bytes(WEIGHTS)
    output = verify(receipt(WHOLE)).stdout
    assert "ok  result: checkpoint-1000.safetensors" in output
    assert "not checked  job.safetensors: it is the best checkpoint" in output


@pytest.mark.parametrize("parts", [{}, {"reasoning": "Hm.", "calls": (ToolCall("look", "{}"),)}])
def test_saved_answers_are_hashed(verify, tmp_path, parts):
    reply = Reply(text="sí", tokens=bytes(range(8)), prompt_tokens=3, stop_reason="length", **parts)
    data = codec.encode(Replies(replies=(reply,)))
    files = save_result(SimpleNamespace(name="job", kind="infer", result=data, receipt=None), tmp_path)
    document = receipt(awarded().delivered(cid_of(data)))
    assert "ok  result: job.answers.json" in verify(document).stdout
    path = Path(files["answers"])
    path.write_bytes(path.read_bytes().replace("sí".encode(), b"no"))
    assert "does not have the hash" in verify(document).stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    "release", ["145b2eb", "156f1690", "85a2388e", "a2ee86f7", "23177151", "c2572b63", "6433ccb1", "32adc7835"]
)
def test_the_receipts_of_every_release_get_a_verdict_and_match_their_weights(release, tmp_path):
    with tarfile.open(Path(__file__).parents[3] / "releases" / release / "stored.tar.gz") as archive:
        for member in archive:
            if member.isfile() and "/results/" in member.name:
                path = tmp_path / member.name.partition("/results/")[2]
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(archive.extractfile(member).read())
    hashed_results = 0
    for path in tmp_path.glob("*.receipt.json"):
        document = json.loads(path.read_bytes())
        outcome = in_process(tmp_path, "receipt", "verify", str(path), "--json")
        assert outcome.returncode == 0, outcome.stderr
        report = json.loads(outcome.stdout)
        expected = "approved by jurors" if document["verified_by"] else "not verified"
        assert report["verification"]["verdict"] == (expected if document["paid"]["worker"] else "nothing paid")
        hashed_results += report["result_checked"]
        summary = in_process(tmp_path, "receipt", "show", str(path)).stdout
        assert f"verification  {report['verification']['verdict']}" in summary and "{" not in summary
        if document["version"] > 1:
            paid = document.get("total", document["paid"])
            cost = paid["worker"] + paid["jurors"] + paid["treasury"]
            assert report["work_micro_cyx"] + report["verification_micro_cyx"] == cost
            assert bool(report["work_micro_cyx"]) == bool(paid["worker"])
    delivered_files = [path for path in tmp_path.glob("*.safetensors") if ".combined" not in path.name]
    delivered_files += tmp_path.glob("*.manifest")  # A script's result is the list of its files.
    if release in ("23177151", "c2572b63", "6433ccb1"):  # These save completions with the hashed token ids.
        delivered_files += tmp_path.glob("*.answers.json")
    assert hashed_results == len(delivered_files) > 0
