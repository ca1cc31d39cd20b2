"""A run's results lie in a folder that is named after it, and its name stands for its files."""

from contextlib import closing
from pathlib import Path

import numpy as np
import pytest
from msgspec.structs import replace

from cyxnode.client.requester.adapter import AdapterPlan
from cyxnode.client.requester.deleting import deletable_paths
from cyxnode.client.requester.job_index import open_job_index
from cyxnode.client.requester.locations import create_run_folder, folder_name
from cyxnode.client.requester.run_files import model_or_run, path_or_run
from cyxnode.executor.data.tensors import read_tensors, write_tensors
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import base58
from support.gateway.runs_world import runs_world, simulated_request
from support.market.chronicles import NAMED, PLACED, RUNNING, SETTLED, STATES, write


@pytest.fixture
def identity(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("CYXNODE_HOME", str(tmp_path / "home"))
    return tmp_path / "home" / "requester"


def lora(value):
    return write_tensors({"q.lora_A.default.weight": np.full((2, 2), value, np.float32)})


def value_of(adapter):
    (tensor,) = read_tensors((adapter / "adapter_model.safetensors").read_bytes()).values()
    return tensor[0, 0]


def add_run(identity, name, number=1, *, results="results", events=SETTLED, base="me/base", is_fetched=True):
    """Store a job whose weights are all `number`, and return its id. Without a `base`, it is no fine-tuning."""
    plan = AdapterPlan({"base_model_name_or_path": base}).encode() if base else ""
    job = bytes([100 + number]) * 32
    with closing(open_buyer_journal(identity / "journal")) as journal:
        write(
            journal, (replace(PLACED, name=name, adapter=plan, results=results), replace(NAMED, job=job), *events[2:])
        )
    if is_fetched:
        (folder := identity / results).mkdir(parents=True, exist_ok=True)
        (folder / f"{base58(job)}.safetensors").write_bytes(lora(number))
        (folder / f"{base58(job)}.receipt.json").write_text("{}")
    return base58(job)


@pytest.mark.parametrize(
    ("run_name", "expected"),
    [
        ("bank_v1.2-lr=1e-4", "bank_v1.2-lr=1e-4"),
        ("банк 银行 हिन्दी", "банк-银行-हिन्दी"),
        ("../../etc/passwd", "etc-passwd"),
        ('-a\\b:c*"$(d)"\n\u202e. ', "a-b-c-d"),
        ("nul.txt", "_nul.txt"),
        (".git", "git"),
        ("e\u0301", "é"),
        ("银" * 200, "银" * 40),
        ("..", ""),
        ("🙂", ""),
    ],
)
def test_a_folders_name_is_portable_and_keeps_the_letters(run_name, expected):
    assert folder_name(run_name) == expected


def test_no_run_gets_the_folder_of_another(identity):
    (identity / "results").mkdir(parents=True)
    names = [create_run_folder(identity, name, "train").name for name in ("a b", "a b", "a/b", "", "")]
    assert names[:3] == ["a-b", "a-b.2", "a-b.3"]
    assert len(set(names)) == 5 and all(name.startswith("train-2") and len(name) < 24 for name in names[3:])


async def test_results_land_in_the_folder_of_their_run(tmp_path, monkeypatch, autojump_clock):
    request = simulated_request(20).with_terms(name="bank")
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway():
        session = world.session
        with pytest.raises(LocalError):
            await session.submit(request.with_terms(max_cost=1))
        results = [
            await session.result(await session.submit(request, output)) for output in (None, None, tmp_path / "mine")
        ]
    folders = [{Path(path).parent for path in result.files.values()} for result in results]
    assert folders == [{tmp_path / "results/bank"}, {tmp_path / "results/bank.2"}, {tmp_path / "mine"}]


@pytest.mark.parametrize("results", ["results", "results/bank"], ids=["earlier release", "own folder"])
def test_a_name_or_an_id_stands_for_the_files_of_its_run(identity, results):
    job = add_run(identity, "bank", results=results)
    add_run(identity, "other", 2, results=results)
    for text in ("bank", job, job[:6]):
        assert path_or_run(text, "receipt", identity, field="f") == identity / results / f"{job}.receipt.json"
        assert path_or_run(text, "weights", None, field="f") == identity / results / f"{job}.safetensors"
        assert value_of(path_or_run(text, "adapter", identity, field="f")) == 1
    with open_job_index(identity.parent, identity.name) as job_index:
        deleted = deletable_paths(job_index, job_index.find_record("bank"))
    assert {path.name for path in deleted} == {f"{job}.safetensors", f"{job}.adapter"}


def test_a_name_stands_for_a_saved_checkpoint(identity):
    job = add_run(identity, "bank")
    (folder := identity / "results" / f"{job}.checkpoints").mkdir()
    (folder / "index.json").write_text('{"steps": [5]}')
    (folder / "checkpoint-5.safetensors").write_bytes(lora(5))
    assert path_or_run("bank:checkpoint-5", "weights", identity, field="f") == folder / "checkpoint-5.safetensors"
    assert value_of(path_or_run("bank:checkpoint-5", "adapter", identity, field="f")) == 5
    with pytest.raises(LocalError, match=r"f: .* no checkpoint of step 6.*the steps 5"):
        path_or_run("bank:checkpoint-6", "adapter", identity, field="f")


def test_an_existing_path_wins_and_any_other_text_is_left_alone(identity):
    job = add_run(identity, "bank")
    for source in ("./bank", Path("bank"), "banks", job[:2], ""):
        assert path_or_run(source, "adapter", identity, field="f") == Path(source)
    Path("bank").mkdir()
    assert value_of(path_or_run("bank", "adapter", identity, field="f")) == 1, (
        "`--output bank` has made an empty folder"
    )
    Path("bank/file").touch()
    assert path_or_run("bank", "adapter", identity, field="f") == Path("bank")
    assert path_or_run("bank", "receipt", identity, field="f").name == f"{job}.receipt.json", "no folder is a receipt"


def test_a_model_on_the_hub_is_not_taken_for_a_run(identity):
    add_run(identity, "gpt2", 1, base="openai-community/gpt2")
    add_run(identity, "gpt2", 2, base="gpt2")
    add_run(identity, "me/model", 3)
    add_run(identity, "t5-small", 4, base="")
    add_run(identity, "bank", 5)
    for name in ("gpt2", "me/model", "t5-small", "unknown"):
        assert model_or_run(name, identity, field="model") == name
    assert value_of(Path(model_or_run("bank", identity, field="model"))) == 5


@pytest.mark.parametrize("events", [RUNNING, SETTLED])
def test_a_run_that_is_not_fetched_gets_the_whole_command(identity, events):
    job = add_run(identity, "bank", events=events, is_fetched=False)
    other = identity.parent.parent / "other home" / "ben"
    add_run(other, "bank", events=events, is_fetched=False)
    for folder, options in ((identity, ""), (other, f" --home '{other.parent}' --name ben")):
        with pytest.raises(LocalError, match="not on this machine yet") as caught:
            path_or_run("bank", "adapter", folder, field="adapter")
        assert (caught.value.field, caught.value.fix) == ("adapter", f"cyxnode job result {job[:10]}{options}")


def test_a_run_without_the_file_says_why(identity):
    add_run(identity, "unsold", 1, events=STATES["unsold"], is_fetched=False)
    add_run(identity, "digits", 2, base="")
    with pytest.raises(LocalError, match="has no weights: it has ended as unsold"):
        path_or_run("unsold", "weights", identity, field="f")
    with pytest.raises(LocalError, match="is not a fine-tuning"):
        path_or_run("digits", "adapter", identity, field="f")
