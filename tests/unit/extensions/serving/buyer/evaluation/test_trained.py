"""The record of a fine-tuning from the command or Python tells which prompts it was trained on."""

from types import SimpleNamespace

import pytest
import trio

from cyxnode.client.runs.recording import Recording
from cyxnode.extensions.serving.buyer.evaluation.trained import trained_prompts
from cyxnode.prepare.finetuning.eval_data import read_cases
from cyxnode.prepare.spec import FinetuneSpec
from support.models.tiny_model import conversations, save_tiny_model

pytest.importorskip("peft")
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.torch.jit.script_method")]


def test_another_file_is_compared_with_the_record(tmp_path):
    from cyxnode.client.training.finetuning import Finetuning

    for name, count in ("train", 4), ("test", 6):
        (tmp_path / f"{name}.jsonl").write_bytes(conversations(count))
    spec = FinetuneSpec(model=str(save_tiny_model(tmp_path / "tiny")), data=str(tmp_path / "train.jsonl"))
    recording = Recording(SimpleNamespace(folder=tmp_path / "buyer", compute=trio.to_thread.run_sync), None)
    trio.run(recording.begin, Finetuning(spec).training().plan)
    draw = read_cases(tmp_path / "test.jsonl", FinetuneSpec(), 10, trained_prompts(recording.record))
    assert {case.expected for case in draw.cases} == {"4", "5"}
