"""An adapter carries its tokenizer, template and stop tokens, and is read as PEFT and Transformers read it."""

import json
import shutil
import zipfile
from io import BytesIO

import peft
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from safetensors.torch import save
from transformers import AutoModelForCausalLM, AutoTokenizer, GenerationConfig, pipeline

from cyxnode.client.requester.adapter import AdapterPlan, export_adapter, export_checkpoint, plan_of_folder
from cyxnode.client.requester.packed import read_packed
from cyxnode.client.requester.packed_adapter import write_packed_adapter
from cyxnode.executor.steps.order import check_order
from cyxnode.extensions.serving.export.adapter import Adapter
from cyxnode.prepare.finetuning.adapter_files import SOURCE_KEY, adapter_files
from cyxnode.prepare.finetuning.lora import lora_job
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError
from support.models.chat_tokenizers import assistant, tokenizer_of, user
from support.models.tiny_model import TEMPLATE, conversations, save_tiny_model
from support.processes.commands import assert_one_line, in_process
from support.training.training_orders import finished

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.torch.jit.script_method")]
CHAT = [user("Tide?"), assistant("High.")]
RECORDS = [{"messages": CHAT}] * 4
OWN_TEMPLATE = "Åbo\n" + TEMPLATE.replace("<|end|>", "{{ eos_token }}")


@pytest.fixture(scope="module")
def base(tmp_path_factory):
    folder = save_tiny_model(tmp_path_factory.mktemp("base"))
    model = AutoModelForCausalLM.from_pretrained(folder)
    model.resize_token_embeddings(288, mean_resizing=False)  # Real models have spare rows too.
    model.save_pretrained(folder)
    return folder


def save_with_peft(base, folder, *, safe=True, **lora):
    config = peft.LoraConfig(task_type="CAUSAL_LM", init_lora_weights=False, **lora)
    model = peft.get_peft_model(AutoModelForCausalLM.from_pretrained(base), config)
    model.save_pretrained(folder, safe_serialization=safe)
    return folder


def job_of(model, records=RECORDS, **options):
    job, _, config = lora_job(model, records, FinetuneSpec(**options), {})
    return job, config


def weights_of(job):
    return save({name: weight.detach() for name, weight in job.model.named_parameters() if weight.requires_grad})


def write_result(job, config, folder):
    return export_adapter(AdapterPlan(config).encode(), "job", folder, weights_of(job))


def traits(tokenizer):
    return tokenizer.get_vocab(), tokenizer.eos_token, tokenizer.chat_template, tokenizer.apply_chat_template(CHAT)


def edit_json(path, **changes):
    path.write_text(json.dumps(json.loads(path.read_text()) | changes))


@settings(max_examples=12, derandomize=True)
@given(
    eos=st.sampled_from(["<|end|>", "<|system|>", "<|new|>"]),
    template=st.sampled_from([TEMPLATE, OWN_TEMPLATE, {"default": OWN_TEMPLATE, "tool_use": TEMPLATE}]),
    jinja_files=st.booleans(),
    lora=st.fixed_dictionaries({
        "safe": st.booleans(),
        "r": st.integers(1, 3),
        "use_rslora": st.booleans(),
        "target_modules": st.sampled_from(["all-linear", ["q_proj"], r".*\.1\..*_proj"]),
        "rank_pattern": st.sampled_from([{}, {"q_proj": 4}]),
    }),
)  # fmt: skip
def test_an_adapter_is_read_and_written_as_by_from_pretrained(base, tmp_path_factory, eos, template, jinja_files, lora):
    start = save_with_peft(base, tmp_path_factory.mktemp("start"), **lora)
    tokenizer = AutoTokenizer.from_pretrained(base, eos_token=eos)
    tokenizer.chat_template = template
    tokenizer.save_pretrained(start, save_jinja_files=jinja_files)
    expected = traits(AutoTokenizer.from_pretrained(start))
    job, config = job_of(start)
    assert traits(job.tokenizer) == traits(Adapter(start).tokenizer()) == expected

    result = write_result(job, config, tmp_path_factory.mktemp("results"))
    export_checkpoint(plan_of_folder(result).encode(), "job", result, 1, weights_of(job))
    tokens = torch.tensor([expected[-1]["input_ids"]])
    logits = peft.AutoPeftModelForCausalLM.from_pretrained(start)(tokens).logits
    for folder in (result, result / "checkpoint-1"):
        assert traits(AutoTokenizer.from_pretrained(folder)) == expected
        assert tokens[0, -1].item() in GenerationConfig.from_pretrained(folder).eos_token_id
        assert torch.equal(peft.AutoPeftModelForCausalLM.from_pretrained(folder)(tokens).logits, logits)


def test_an_adapter_without_a_vocabulary_changes_the_tokenizer_of_its_base(base, tmp_path):
    start = save_with_peft(base, tmp_path)
    (start / "chat_template.jinja").write_text(OWN_TEMPLATE, encoding="utf-8")  # Earlier releases wrote only this.
    expected = AutoTokenizer.from_pretrained(base)
    expected.chat_template = OWN_TEMPLATE
    assert traits(job_of(start)[0].tokenizer) == traits(Adapter(start).tokenizer()) == traits(expected)
    (start / "tokenizer_config.json").write_text('{"eos_token": {"content": "<|system|>"}}')
    assert job_of(start)[0].tokenizer.eos_token == "<|system|>"
    edit_json(start / "tokenizer_config.json", eos_token="<|new|>")
    with pytest.raises(LocalError, match="is not in the base model's tokenizer"):
        job_of(start)


@pytest.mark.parametrize(
    ("name", "key"),
    [("tokenizer_config", "model_max_length"), ("generation_config", "eos_token_id"), ("prompting", "thinks")],
)
def test_a_value_of_the_wrong_type_is_named_with_its_file(base, tmp_path, name, key):
    (save_with_peft(base, tmp_path) / f"{name}.json").write_text(json.dumps({key: "7"}))
    with pytest.raises(LocalError, match=f"{name}.json is invalid.*{key}"):
        job_of(tmp_path)


def test_a_pipeline_prompts_as_training_did_with_the_arguments_that_are_named(base, tmp_path):
    start = save_with_peft(base, tmp_path / "start")
    tokenizer = tokenizer_of("qwen3_5_think")
    tokenizer.save_pretrained(start)
    with pytest.warns(UserWarning, match="enable_thinking=False"):
        job, config = job_of(start)
    assert "tokenizer=ADAPTER and generation_config=" in job.data.notes[-1]
    result = str(write_result(job, config, tmp_path))
    generation = GenerationConfig.from_pretrained(result, max_new_tokens=5)
    stop = tokenizer.convert_tokens_to_ids("<|im_end|>")
    generation.sequence_bias = [[[stop], 100.0]]
    generate = pipeline("text-generation", result, tokenizer=result, generation_config=generation, device="cpu")
    [output] = generate(CHAT[:1], return_tensors=True)
    [(prompt, _), (answer, _)] = job.data.preview.sequences[""]
    assert (output["generated_token_ids"], answer) == ([*tokenizer.encode(prompt), stop], "High.<|im_end|>\n")

    prompting = Adapter(write_result(*job_of(result), tmp_path / "continued")).prompting
    assert (prompting.template_arguments, prompting.thinks) == ({"enable_thinking": False}, False)
    assert prompting.stop_tokens == ("<|im_end|>",)


def test_a_result_finds_its_tokenizer_in_a_moved_home_and_reports_a_lost_one(base, tmp_path, monkeypatch):
    monkeypatch.setenv("CYXNODE_HOME", str(tmp_path / "old"))
    job, config = job_of(base)
    assert len(AdapterPlan(config).encode()) < 4000 and config[SOURCE_KEY].startswith(str(tmp_path / "old"))
    monkeypatch.setenv("CYXNODE_HOME", str((tmp_path / "old").rename(tmp_path / "new")))
    assert "tokenizer.json" in adapter_files(write_result(job, config, tmp_path / "first"))
    shutil.rmtree(tmp_path / "new")
    with pytest.warns(UserWarning, match="the adapter has no tokenizer"):
        assert Adapter(write_result(job, config, tmp_path / "second")).tensors


def test_a_trained_tensor_that_an_adapter_cannot_hold_is_named(tmp_path):
    with pytest.warns(UserWarning, match=r"training also changed router\.bias"):
        export_adapter(AdapterPlan({}).encode(), "job", tmp_path, save({"router.bias": torch.ones(1)}))


def test_tokenized_answers_without_a_stop_token_are_counted(base):
    stop = AutoTokenizer.from_pretrained(base).eos_token_id
    rows = [{"input_ids": [5, 6, 7, last], "labels": [-100, -100, 7, last]} for last in (stop, 8, 9, 10)]
    assert "in 3 of 4 examples the labels end without a stop token" in job_of(base, rows)[0].data.notes[-1]


def test_training_continues_from_an_adapter_of_a_four_bit_copy(base, tmp_path):
    quantized = shutil.copytree(base, tmp_path / "quantized")
    edit_json(quantized / "config.json", quantization_config={"load_in_4bit": True, "bnb_4bit_quant_type": "nf4"})
    start = save_with_peft(base, tmp_path / "start")
    edit_json(start / "adapter_config.json", base_model_name_or_path=str(quantized), revision="cd" * 20)
    assert job_of(start)[1]["base_model_name_or_path"] == str(quantized)
    with pytest.warns(UserWarning, match="quantized to nf4"):
        _, config = job_of(base, adapter=str(start))
    assert (config["base_model_name_or_path"], config["base_quantization"]["quantize"]) == (str(base), "nf4")
    edit_json(quantized / "config.json", quantization_config={"load_in_8bit": True})
    with pytest.raises(LocalError, match="give the unquantized model as the model, and this folder as adapter"):
        job_of(start)


def test_a_packed_job_gives_its_adapter_in_another_home(base, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "chats.jsonl").write_bytes(conversations(4))
    (tmp_path / "own.jinja").write_text(OWN_TEMPLATE, encoding="utf-8")
    options = ("--chat-template", "own.jinja", "--max-steps", "1", "--pack", "job")
    assert in_process(tmp_path / "home", "finetune", str(base), "chats.jsonl", *options).returncode == 0
    shutil.rmtree(tmp_path / "home")
    request = read_packed(tmp_path / "job")
    command = (tmp_path / "other", "job", "adapter", "job", "weights", "--output", "adapter")
    for wrong_weights in (b"text", save({"q.lora_A.default.weight": torch.ones(1)})):
        (tmp_path / "weights").write_bytes(wrong_weights)
        assert_one_line(in_process(*command), "weights", 2)
    (tmp_path / "weights").write_bytes(finished(check_order(request.order, request.blobs))[2].weights)
    assert in_process(*command).returncode == 0
    assert AutoTokenizer.from_pretrained(tmp_path / "adapter").chat_template == OWN_TEMPLATE
    model = peft.AutoPeftModelForCausalLM.from_pretrained(tmp_path / "adapter")
    assert all(weight.any() for name, weight in model.named_parameters() if "lora_B" in name)

    content = BytesIO()
    with zipfile.ZipFile(content, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("adapter_config.json", "{}")
        archive.writestr("../tokenizer.json", "{}")
    with pytest.raises(LocalError, match="other files than an adapter"):
        write_packed_adapter(request, memoryview(content.getvalue()), tmp_path / "weights", tmp_path / "second")
