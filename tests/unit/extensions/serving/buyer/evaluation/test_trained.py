"""The record of a fine-tuning from the command or Python tells which prompts it was trained on."""

from types import SimpleNamespace

import pytest
import trio

from cyxnode.client.record.config_copy import write_config
from cyxnode.client.record.job_records import JobRecords
from cyxnode.client.requester.adapter import export_adapter, write_adapter_config
from cyxnode.client.runs.recording import Recording
from cyxnode.extensions.serving.buyer.evaluation.trained import trained_prompts
from cyxnode.prepare.finetuning.eval_data import read_cases
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.prepare.spec.late_settings import shaping_settings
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


def test_the_record_and_the_folder_keep_columns_system_message_and_classes(tmp_path):
    from cyxnode.client.training.finetuning import Finetuning

    (data := tmp_path / "train.csv").write_text("text,category\na,x\nb,y\nc,x\nd,y\n")
    settings = {"columns": ("text=prompt", "category=answer"), "system": "Sort it,\nplease."}
    spec = FinetuneSpec(model=str(save_tiny_model(tmp_path / "tiny")), data=str(data), **settings)
    assert "system" in shaping_settings(spec)
    recording = Recording(SimpleNamespace(folder=tmp_path / "buyer", compute=trio.to_thread.run_sync), None)
    finetuning = Finetuning(spec)
    trio.run(recording.begin, finetuning.training().plan)
    (folder := tmp_path / "adapter").mkdir()
    write_adapter_config(finetuning.config, folder)
    write_config(recording.record.settings(), recording.record.id, folder)
    trained = trained_prompts(recording.record)
    assert (trained.columns, trained.system, trained.classes) == (*settings.values(), ("x", "y"))
    assert trained_prompts(None, folder) == trained


def test_a_continued_run_names_its_parent_and_knows_what_that_has_learnt(tmp_path):
    from safetensors.torch import save

    from cyxnode.client.training.finetuning import Finetuning
    from cyxnode.prepare.finetuning.lora import lora_job

    def recorded(model, name, rows):
        (tmp_path / f"{name}.jsonl").write_bytes(b"".join(conversations(6).splitlines(keepends=True)[rows]))
        spec = FinetuneSpec(model=str(model), data=str(tmp_path / f"{name}.jsonl"))
        recording = Recording(SimpleNamespace(folder=tmp_path / "buyer", compute=trio.to_thread.run_sync), None)
        plan = Finetuning(spec).training(str(tmp_path / name)).plan
        trio.run(recording.begin, plan)
        parameters = lora_job(model, spec.data, spec, {})[0].model.named_parameters()
        weights = save({key: weight.detach() for key, weight in parameters if weight.requires_grad})
        export_adapter(recording.attach([plan.request])[0].adapter, "job", tmp_path, weights)
        return recording.record

    parent = recorded(save_tiny_model(tmp_path / "tiny"), "parent", slice(2))
    child = recorded(tmp_path / "parent", "child", slice(2, 4))
    assert JobRecords(tmp_path / "buyer").get(child.id).parent == parent.id
    (tmp_path / "test.jsonl").write_bytes(conversations(6))
    draw = read_cases(tmp_path / "test.jsonl", FinetuneSpec(), 10, trained_prompts(child))
    assert {case.expected for case in draw.cases} == {"4", "5"} and "not compared" not in str(draw.notes)
