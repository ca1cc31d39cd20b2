"""DPO and plain text against TRL's trainers, and continuing from an adapter against PEFT."""

import json
import shutil
from copy import deepcopy

import pytest
import torch

pytest.importorskip("peft")
import peft
from transformers import AutoModelForCausalLM, AutoTokenizer

from cyxnode.client.requester.adapter import AdapterPlan, export_adapter
from cyxnode.executor.device.gradients import count_active, gradients_of
from cyxnode.executor.program import peak
from cyxnode.executor.program.recompute import _Segment
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.executor.training.trial import try_training
from cyxnode.prepare.datasets.token_examples import without_padding
from cyxnode.prepare.finetuning.lora import lora_job
from cyxnode.prepare.finetuning.objectives import ObjectiveChoice
from cyxnode.prepare.jobs.fitting import tensors_of
from cyxnode.prepare.jobs.job import load_named, prepare
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.dead_steps import dead_step
from cyxnode.protocol.errors import LocalError
from support.hubs.hub_server import COMMIT, serving, use_hub
from support.models.chat_tokenizers import assistant, tokenizer_of, tokenizer_with, user
from support.models.tiny_families import tiny_config
from support.models.tiny_model import save_tiny_model
from support.processes.commands import in_process
from support.training.device_comparison import judge_steps
from support.training.training_orders import CPU, finished, result_of

pytestmark = [pytest.mark.slow]
pytestmark += [pytest.mark.filterwarnings("ignore:.torch.jit.script_method")]  # bitsandbytes, when PEFT imports it
TEXTS = [("Say 1.", " one", " an other"), ("Is it blue?", " Yes.", "\nNo, red."), ("2 + 2 = ", "a four", "5")]
STANDARD = [{"prompt": prompt, "chosen": good, "rejected": bad} for prompt, good, bad in TEXTS]
PAIRS = [{"prompt": [user(one)], "chosen": [assistant(good)], "rejected": [assistant(bad)]} for one, good, bad in TEXTS]


def implicit(records):
    return [{side: one["prompt"] + one[side] for side in ("chosen", "rejected")} for one in records]


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = save_tiny_model(tmp_path_factory.mktemp("hub") / "me/tiny")
    configure(folder / "config.json", num_hidden_layers=1)
    AutoModelForCausalLM.from_pretrained(folder).save_pretrained(folder)
    return folder


def configure(path, **changes):
    path.write_text(json.dumps(json.loads(path.read_text()) | changes))


def save_adapter(base, folder, **settings):
    """Save an adapter as an external tool would."""
    torch.manual_seed(1)
    settings = {"r": 2, "lora_alpha": 3, "target_modules": ["q_proj", "down_proj"], **settings}
    config = peft.LoraConfig(task_type="CAUSAL_LM", init_lora_weights=False, **settings)
    model = peft.get_peft_model(AutoModelForCausalLM.from_pretrained(base), config)
    model.save_pretrained(folder, save_embedding_layers=False)
    return folder


@pytest.fixture(scope="module")
def adapter(folder):
    return save_adapter(folder, folder.with_name("adapter"), use_rslora=True, lora_dropout=0.1)


def job_of(model, data, training=(), **settings):
    job, _, config = lora_job(model, data, FinetuneSpec(**settings), dict(training))
    return job, config


def trl_trainer(kind, model, records, tokenizer, tmp_path, **settings):
    trl = pytest.importorskip("trl")
    datasets = pytest.importorskip("datasets")
    config = getattr(trl, f"{kind}Config")(
        str(tmp_path), use_cpu=True, bf16=False, report_to=[], activation_checkpointing=False, **settings
    )
    data = datasets.Dataset.from_list(records)
    return getattr(trl, f"{kind}Trainer")(model, args=config, train_dataset=data, processing_class=tokenizer)


def trl_loss(trainer):
    return trainer.compute_loss(trainer.model.train(), trainer.data_collator(list(trainer.train_dataset)))


def sequences(records, tokenizer, length=None):
    """Return the tokens and labels of each sequence."""
    columns = load_named(records, tokenizer=tokenizer, length=length, record_format=ObjectiveChoice(FinetuneSpec()))
    ids, labels = (columns[name].reshape(-1, columns[name].shape[-1]).tolist() for name in ("input_ids", "labels"))
    return [
        (one[:end], own[:end])
        for one, own, end in zip(ids, labels, without_padding(columns).stream.lengths, strict=True)
    ]


def trained(model):
    return {name: one for name, one in model.named_parameters() if one.requires_grad}


def gradient_of(model, loss):
    return dict(zip(trained(model), torch.autograd.grad(loss, list(trained(model).values())), strict=True))


def move(*models):
    """Give the trained weights of all models the same random values, away from their reference."""
    for model in models:
        generator = torch.Generator().manual_seed(0)
        for parameter in trained(model).values():
            parameter.data = 0.3 * torch.randn(parameter.shape, generator=generator)


def checked_order(job):
    prepared = prepare(job)
    return check_order(prepared.order, prepared.blobs)


# TRL lets an answer's leading whitespace merge with a chat's prompt. We keep the prompt as inference gives it.
TRIMMED_PAIRS = [
    {"prompt": [user(prompt)], "chosen": [assistant(good.lstrip())], "rejected": [assistant(bad.lstrip())]}
    for prompt, good, bad in TEXTS
]


@pytest.mark.filterwarnings("ignore:.*(joined as plain text|there is no prompt|merges with its answer)")
@pytest.mark.parametrize("records", [STANDARD, implicit(STANDARD), TRIMMED_PAIRS, implicit(TRIMMED_PAIRS)])
def test_the_tokens_of_pairs_are_those_of_trl(folder, tmp_path, records):
    tokenizer = deepcopy(tokenizer_with(None)) if records is STANDARD else tokenizer_of("qwen2_5")
    tokenizer.pad_token = tokenizer.eos_token
    model = peft.get_peft_model(AutoModelForCausalLM.from_pretrained(folder), peft.LoraConfig())
    expected = [
        (one["prompt_ids"] + one[side], [-100] * len(one["prompt_ids"]) + one[side])
        for one in trl_trainer("DPO", model, records, tokenizer, tmp_path).train_dataset
        for side in ("chosen_ids", "rejected_ids")
    ]
    assert sequences(records, tokenizer) == expected


@pytest.mark.filterwarnings("ignore:.*(not used. '(score_chosen|input.parallel_tool_calls)'$|'Prompt' is read as)")
@pytest.mark.parametrize(
    "record",
    [
        {"input": {"messages": [user("Q")], "tools": [], "parallel_tool_calls": True}}
        | {"preferred_output": [assistant("A")], "non_preferred_output": [assistant("B")]},
        {"prompt": "Q", "messages": [user("Q"), assistant("A")], "score_chosen": 8}
        | {"chosen": [user("Q"), assistant("A")], "rejected": [user("Q"), assistant("B")]},
        {"conversations": [{"from": "human", "value": "Q"}]}
        | {"chosen": {"from": "gpt", "value": "A"}, "rejected": {"from": "gpt", "value": "B"}},
        {"system": "", "question": "Q", "chosen": "A", "rejected": "B"},
        {"system": "", "prompt": "Q", "chosen": "A", "rejected": "B"},
        {"Prompt": json.dumps([user("Q")]), "Chosen": "A", "Rejected": "B"},
    ],
)
def test_other_forms_of_a_pair_have_the_same_tokens(record):
    tokenizer = tokenizer_of("qwen2_5")
    plain = {"prompt": [user("Q")], "chosen": [assistant("A")], "rejected": [assistant("B")]}
    assert sequences([record], tokenizer) == sequences([plain], tokenizer)


@pytest.mark.parametrize(
    ("first", "second", "problem"),
    [
        (PAIRS[0], {"prompt": "Q", "completion": "A"}, r"is for supervised .* and row 1 is for direct"),
        ({"text": "T"}, PAIRS[0], r"is for direct .* and row 1 is for supervised"),
        ({"text": "T"}, {"prompt": "Q", "completion": "A"}, "is a conversation, and row 1 is a text"),
        ({"text": "T"}, {"text": "T", "label": 1}, "is ambiguous"),
        (PAIRS[0], PAIRS[1] | {"completion": "A"}, "is ambiguous"),
        (PAIRS[0], PAIRS[1] | {"rejected": None}, "has no rejected"),
        (PAIRS[0], PAIRS[1] | {"rejected": "B"}, "one answer as messages"),
        (PAIRS[0], PAIRS[1] | {"prompt": None}, "has no prompt"),
        (PAIRS[0], implicit(PAIRS)[1] | {"prompt": [user("Other")]}, "is ambiguous"),
        (PAIRS[0], implicit(PAIRS)[1] | {"rejected": implicit(PAIRS)[2]["rejected"]}, "differ before the answer"),
    ],
)
def test_mixed_and_ambiguous_records_are_refused_with_their_place(first, second, problem):
    with pytest.raises(LocalError, match=f"row 2.*{problem}"):
        sequences([first, second], tokenizer_of("qwen2_5"))


def test_an_empty_prompt_is_named():
    with pytest.warns(UserWarning, match=r"\(row 2\): there is no prompt"):
        sequences([STANDARD[0], STANDARD[1] | {"prompt": ""}], tokenizer_with(None))


def test_a_pair_whose_answers_differ_only_beyond_the_maximum_length_is_left_out():
    late = {"prompt": "Q", "chosen": "x" * 20 + "a", "rejected": "x" * 20 + "b"}
    with pytest.warns(UserWarning, match=r"\(row 2\): left out, because no whole answer fits"):
        assert len(sequences([STANDARD[0], late], tokenizer_with(None), 20)) == 2


@pytest.mark.parametrize("continues", [pytest.param(False, marks=[pytest.mark.long, pytest.mark.soak]), True])
def test_loss_gradient_and_rewards_are_those_of_trl(folder, adapter, tmp_path, continues):
    job, _ = job_of(
        folder, PAIRS, {"batch_size": 3, "clip": None}, beta=0.3, adapter=str(adapter) if continues else None
    )
    base = AutoModelForCausalLM.from_pretrained(folder)
    if continues:
        model = peft.PeftModel.from_pretrained(base, adapter, is_trainable=True)
    else:
        model = peft.get_peft_model(base, peft.LoraConfig(r=8, lora_alpha=16, target_modules="all-linear"))
    trainer = trl_trainer("DPO", model, PAIRS, AutoTokenizer.from_pretrained(folder), tmp_path, beta=0.3)
    move(job.model, model)
    compute = Computation(checked_order(job), CPU)
    expected = trl_loss(trainer)
    attempt = compute.attempt(compute.first, 0)
    found = {name: attempt.tensors[f"g.{name}"] for name in trained(model)}
    torch.testing.assert_close(found, gradient_of(model, expected), rtol=1e-3, atol=1e-5)
    metrics = dict(zip(compute.metrics, map(float, attempt.metrics), strict=True))
    reported_metrics = trainer._metrics["train"]
    rewards = {
        "reward_accuracy": reported_metrics["rewards/accuracies"][0],
        "reward_margin": reported_metrics["rewards/margins"][0],
    }
    assert metrics == pytest.approx({"loss": expected.item(), **rewards}, abs=1e-5)


@pytest.mark.filterwarnings("ignore:.*(are not packed|fan_in_fan_out|tie_word_embeddings|holds all logits)")
@pytest.mark.parametrize(
    ("kind", "changes", "targets"),
    [
        ("gpt2", {"attn_pdrop": 0.5, "resid_pdrop": 0.5}, None),
        ("gemma2", {}, ("q_proj", "lm_head")),
        ("gptj", {}, None),  # is not packed
        ("bamba", {}, ("down_proj",)),  # has no chunked loss
    ],
)
def test_the_loss_of_other_models_is_the_formula_without_dropout(folder, tmp_path, kind, changes, targets):
    tokenizer = AutoTokenizer.from_pretrained(folder)
    AutoModelForCausalLM.from_config(tiny_config(kind, vocab_size=len(tokenizer), **changes)).save_pretrained(tmp_path)
    tokenizer.save_pretrained(tmp_path)
    job, _ = job_of(tmp_path, PAIRS, {"batch_size": 3}, target_modules=targets)
    move(model := job.model)
    batch = {name: torch.tensor(one) for name, one in job.data.train.batch(0).items()}
    found = job.loss(model, batch)["loss"]

    def log_probability(ids, labels):
        logits = model.eval()(torch.tensor([ids])).logits[0, :-1]
        return -torch.nn.functional.cross_entropy(logits, torch.tensor(labels[1:]), reduction="sum")

    sides = sequences(PAIRS, AutoTokenizer.from_pretrained(tmp_path))
    with torch.no_grad(), model.disable_adapter():
        reference = torch.stack([log_probability(*one) for one in sides])
    rewards = 0.1 * (torch.stack([log_probability(*one) for one in sides]) - reference)
    expected = -torch.nn.functional.logsigmoid(rewards[::2] - rewards[1::2]).mean()
    torch.testing.assert_close(found, expected, rtol=1e-4, atol=0)
    torch.testing.assert_close(gradient_of(model, found), gradient_of(model, expected), rtol=1e-3, atol=1e-4)


def test_a_batch_of_pairs_that_are_learnt_is_no_dead_step(folder):
    job, _ = job_of(folder, PAIRS[:1], beta=100)
    batch = tensors_of(job.data.train.batch(0), slice(None))
    first = gradient_of(job.model, job.loss(job.model, batch)["loss"])
    for name, parameter in trained(job.model).items():
        parameter.data -= 0.02 * first[name].sign()
    results = job.loss(job.model, batch)
    active = [count_active(list(one.values())) for one in (gradient_of(job.model, results["loss"]), first)]
    assert results["reward_margin"] > 60 and dead_step(1, *active) is None


@pytest.mark.long
def test_dpo_continues_in_bf16_and_nf4_from_shapes_and_is_verified(folder, adapter, tmp_path, monkeypatch):
    configure(shutil.copytree(adapter, tmp_path / "start") / "adapter_config.json", base_model_name_or_path="me/tiny")
    with serving(folder.parent.parent) as server:
        use_hub(server, monkeypatch)
        training = {"precision": "bf16", "lr": 0.01, "batch_size": 3, "validation": PAIRS}
        job, config = job_of(tmp_path / "start", PAIRS, training, quantize="nf4", dropout=0.1)
        prepared = prepare(job)
    (file,) = prepared.order.hub_files
    checked = check_order(prepared.order, {**prepared.blobs, file.cid: (folder / "model.safetensors").read_bytes()})
    compute = Computation(checked, CPU)
    assert len(checked.program.document.nf4) == 7 and result_of(try_training(compute, CPU, 0.0)).objection == ""
    assert judge_steps(checked, CPU, CPU, 2)[1] == ""

    whole = compute.gradient(compute.first, 0)
    recomputed = []
    recompute = _Segment.recompute
    monkeypatch.setattr(_Segment, "recompute", lambda segment: recomputed.append(recompute(segment)))
    monkeypatch.setattr(peak, "recompute_plans", lambda memory, plans=peak.recompute_plans: list(plans(memory))[-1:])
    again = Computation(checked, CPU).gradient(compute.first, 0)
    assert recomputed and all(map(torch.equal, gradients_of(whole), gradients_of(again)))

    outcome = finished(checked)[2]
    metrics = dict(zip(compute.metrics, outcome.metrics_micro, strict=True))
    assert metrics["loss"] < 690_000 and metrics["reward_margin"] > 0
    result = export_adapter(AdapterPlan(config).encode(), "job", tmp_path, outcome.weights)
    assert peft.PeftConfig.from_pretrained(result).revision == COMMIT
    with serving(folder.parent.parent) as server:
        use_hub(server, monkeypatch)
        assert job_of(result, PAIRS)[1]["base_quantization"]["quantize"] == "nf4"
        with pytest.raises(LocalError, match="revision: is"):
            configure(result / "adapter_config.json", revision="cd" * 20)
            job_of(result, PAIRS, revision=COMMIT)


def test_a_continued_adapter_begins_where_it_was_and_has_the_reported_loss_in_peft(folder, adapter, tmp_path):
    texts = [{"text": "".join(one)} for one in TEXTS]
    start = shutil.copytree(adapter, tmp_path / "start")
    (start / "chat_template.jinja").write_text("{# own #}")
    job, config = job_of(start, texts, {"lr": 0.01, "validation": texts, "batch_size": 3}, rank=2, dropout=0.0)
    outcome = finished(checked_order(job))[2]
    result = export_adapter(AdapterPlan(config).encode(), "job", tmp_path, outcome.weights)
    assert (result / "chat_template.jinja").read_text() == "{# own #}"

    def loss_in_trl(adapter):
        model = peft.PeftModel.from_pretrained(AutoModelForCausalLM.from_pretrained(folder), adapter, is_trainable=True)
        trainer = trl_trainer("SFT", model, texts, AutoTokenizer.from_pretrained(folder), tmp_path)
        return trainer.compute_loss(model.eval(), trainer.data_collator(list(trainer.train_dataset))).item()

    first = job.loss(job.model, tensors_of(job.data.train.batch(0), slice(None)))["loss"].item()
    assert [first, outcome.metrics_micro[0] / 1e6] == pytest.approx([*map(loss_in_trl, (adapter, result))], abs=1e-5)
    assert outcome.metrics_micro[0] / 1e6 < first - 0.01


@pytest.mark.parametrize(
    ("changes", "settings", "problem"),
    [
        ({}, {"rank": 8}, "rank: is 8, and the adapter has 2"),
        ({}, {"alpha": 4}, "alpha: is 4"),
        ({}, {"target_modules": ("all-linear",)}, "target_modules: is all-linear"),
        ({}, {"beta": 0.1}, "beta: is for preference pairs"),
        ({}, {"objective": "dpo"}, "row 1 is for supervised .* the method"),
        ({"base_model_name_or_path": "me/other"}, {}, "was trained on me/other"),
        ({"use_dora": True}, {}, "use_dora=True, which is not supported"),
        ({"modules_to_save": ["lm_head"]}, {}, "modules_to_save"),
        ({"init_lora_weights": "pissa"}, {}, "init_lora_weights='pissa'"),
        ({"peft_type": "IA3"}, {}, "peft_type='IA3'"),
        ({"r": 4}, {}, "does not fit the model: .* has the shape"),
        ({"r": "2"}, {}, "has r='2'"),
        ({"target_modules": ["q_proj"]}, {}, "no place for .*down_proj"),
        ({"target_modules": ".*_proj"}, {}, "it has no .*k_proj"),
    ],
)
def test_what_conflicts_with_an_adapter_is_refused_by_name(folder, adapter, tmp_path, changes, settings, problem):
    configure(shutil.copytree(adapter, tmp_path / "start") / "adapter_config.json", **changes)
    with pytest.raises(LocalError, match=problem):
        job_of(folder, [{"text": "Some text."}], adapter=str(tmp_path / "start"), **settings)


def test_a_text_has_its_special_tokens_once_and_every_token_of_a_long_one_is_learnt():
    from tokenizers.processors import TemplateProcessing

    tokenizer = tokenizer_with.__wrapped__(None)
    begin = tokenizer.bos_token_id
    end = tokenizer.eos_token_id
    framing = TemplateProcessing("<s> $A </s>", special_tokens=[("<s>", begin), ("</s>", end)])
    tokenizer.backend_tokenizer.post_processor = framing
    tokens = tokenizer("0123456789")["input_ids"]
    assert (tokens[0], tokens[-1]) == (begin, end)
    assert sequences([{"text": "0123456789"}, {"text": "<s>0123456789</s>"}], tokenizer) == [(tokens, tokens)] * 2
    with pytest.warns(UserWarning, match=r"1 of 2 texts \(row (1\): split into|2\): left out)"):
        windows = sequences([{"text": "0123456789"}, {"text": " "}], tokenizer, 5)
    assert [label for _, labels in windows for label in labels[1:]] == tokens[1:] and len(windows) == 3


def test_a_dry_run_shows_the_objective_and_both_answers(folder, adapter, tmp_path):
    (data := tmp_path / "pairs.jsonl").write_text(json.dumps(PAIRS[0]))
    result = in_process(
        tmp_path, "finetune", str(folder), str(data), "--adapter", str(adapter), "--beta", "1", "--dry-run"
    )
    prompt = "<|user|>Say 1.<|end|><|assistant|>"
    assert result.stdout.startswith("objective: direct preference optimization (DPO)\n")
    assert f"chosen:\n{prompt}[[ one<|end|>]]\n\nrejected:\n{prompt}[[ an other<|end|>]]\n" in result.stdout


def test_the_learning_rate_follows_the_objective_unless_it_is_given(folder):
    cases = (PAIRS, {}), (PAIRS, {"lr": 2e-4}), ([{"text": "Some text."}], {})
    assert [job_of(folder, *one)[0].recipe.learning_rate for one in cases] == [1e-5, 2e-4, 2e-4]


def test_a_long_pair_is_named_and_has_a_batch_of_its_own(folder):
    long_pair = {**PAIRS[0], "rejected": [assistant("x" * 900)]}
    with pytest.warns(UserWarning, match=r"1 of 13 preference pairs .*row 13 has 9\d\d tokens.*--max-length"):
        job, _ = job_of(folder, [*PAIRS * 4, long_pair])
    widest, usual = job.data.train.first_of_each_shape()
    assert set(widest["sequence_ids"].flat) - {0} == {1, 2}
    assert usual["input_ids"].size < 256
