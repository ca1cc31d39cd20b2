"""A continued fine-tuning is never validated or scored on what one of its ancestors has learnt."""

import shutil

import pytest
from safetensors.torch import save

from cyxnode.client.requester.adapter import AdapterPlan, export_adapter
from cyxnode.executor.data.token_stream import ids_and_labels
from cyxnode.extensions.serving.buyer.evaluation.trained import trained_prompts
from cyxnode.prepare.finetuning.eval_data import read_cases
from cyxnode.prepare.finetuning.lora import lora_job
from cyxnode.prepare.finetuning.settings import TRAINED_FILE
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError
from support.models.tiny_model import save_tiny_model

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.torch.jit.script_method")]
ROWS = [{"prompt": f"say {number}", "completion": "yes"} for number in range(200)]


@pytest.fixture(scope="module")
def base(tmp_path_factory):
    return save_tiny_model(tmp_path_factory.mktemp("base"), layers=1)


def finetune(model, rows, output, validation=None, **settings):
    """Write the adapter, and return the numbers in its training and validation rows, and its notes."""
    job, _, config = lora_job(model, rows, FinetuneSpec(**settings), {"validation": validation})
    weights = save({name: weight.detach() for name, weight in job.model.named_parameters() if weight.requires_grad})
    export_adapter(AdapterPlan(config, str(output)).encode(), "job", output.parent, weights)

    def numbers(batches):
        sequences = [] if batches is None else map(batches.stream.sequence, range(len(batches.stream)))
        return {int("".join(filter(str.isdigit, job.tokenizer.decode(ids_and_labels(row)[0])))) for row in sequences}

    assert {int(case.messages[0][1][4:]) for case in job.data.cases} <= numbers(job.data.held_out)
    return numbers(job.data.train), numbers(job.data.held_out), str(job.data.notes)


@pytest.mark.parametrize("hold_out", [True, False])
def test_no_generation_is_scored_on_a_row_of_an_ancestor(base, tmp_path, monkeypatch, hold_out):
    monkeypatch.setenv("CYXNODE_HOME", str(tmp_path / "first machine"))
    first, held_out, _ = finetune(base, ROWS[:100], tmp_path / "first", 0.1, hold_out=hold_out)
    _, larger_share, _ = finetune(tmp_path / "first", ROWS[:100], tmp_path / "other", 0.3, hold_out=hold_out)
    assert larger_share == held_out and len(held_out) == 10
    second, _, _ = finetune(base, ROWS[100:150], tmp_path / "second", 0, adapter=str(tmp_path / "first"))

    for gone in ("first machine", "first"):
        shutil.rmtree(tmp_path / gone)
    monkeypatch.setenv("CYXNODE_HOME", str(tmp_path / "second machine"))
    third, held_out, notes = finetune(tmp_path / "second", ROWS, tmp_path / "third", 0.2, hold_out=hold_out)
    assert held_out and held_out.isdisjoint(first | second | third) and "not known" not in notes

    last, _, _ = finetune(tmp_path / "second", ROWS[190:], tmp_path / "last", 0)
    draw = read_cases(ROWS, FinetuneSpec(), 200, trained_prompts(None, tmp_path / "last"))
    assert {int(case.messages[0][1][4:]) for case in draw.cases} == set(range(200)) - first - second - last


@pytest.mark.parametrize("hold_out", [True, False])
def test_a_validation_set_loses_what_was_learnt_and_is_refused_if_nothing_remains(base, tmp_path, hold_out):
    finetune(base, ROWS[:120], tmp_path / "parent", 0)
    _, held_out, notes = finetune(tmp_path / "parent", ROWS[150:], tmp_path / "a", ROWS[116:124], hold_out=hold_out)
    assert held_out == set(range(120, 124)) and "4 answers that the starting adapter has learnt" in notes
    for validation in (ROWS[100:110], 0.2):
        with pytest.raises(LocalError, match="only prompts that the starting adapter has learnt"):
            finetune(tmp_path / "parent", ROWS[:100], tmp_path / "b", validation, hold_out=hold_out)
    _, held_out, notes = finetune(tmp_path / "parent", ROWS[:120], tmp_path / "c", hold_out=hold_out)
    assert not held_out and ("has learnt every prompt" in notes) == hold_out


def test_an_adapter_of_another_tool_leaves_a_note_in_all_later_generations(base, tmp_path):
    finetune(base, ROWS[:20], tmp_path / "foreign", 0)
    (tmp_path / "foreign" / TRAINED_FILE).unlink()
    assert "not known whether" in finetune(tmp_path / "foreign", ROWS[:20], tmp_path / "child", 0.2)[2]
    assert "not known whether" in finetune(tmp_path / "child", ROWS[:40], tmp_path / "grandchild", 0.2)[2]
    assert trained_prompts(None, tmp_path / "grandchild").has_unknown_start
