"""Tiny Trainers of transformers and TRL, and a comparison of their jobs with `trainer.train()`."""

from __future__ import annotations

import copy
import random

import pytest
import torch

from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.jobs.job_file import OTHER_NAMES
from cyxnode.prepare.jobs.settings import job_and_rest
from support.models.chat_tokenizers import assistant, tokenizer_of, user
from support.training.data_jobs import node_result

VOCABULARY = 270
ARGUMENTS = {
    "use_cpu": True,
    "disable_tqdm": True,
    "save_strategy": "no",
    "num_train_epochs": 2,
    "per_device_train_batch_size": 2,
    "learning_rate": 0.01,
    # A large epsilon makes Adam's update depend on the scale of the loss, and not on rounding errors.
    "adam_epsilon": 0.01,
    "max_grad_norm": 0.0,
}


def prepare_trainer(trainer, **settings):
    return prepare(job_and_rest({"model": trainer, **settings}, OTHER_NAMES)[0])


def update_error(initial, expected, weights) -> float:
    """Return the distance of a job's weights from the expected ones, relative to the size of the expected update."""
    errors = [torch.dist(weights.get(name, initial[name]), value) for name, value in expected.items()]
    updates = [torch.dist(initial[name], value) for name, value in expected.items()]
    return float(torch.stack(errors).norm() / torch.stack(updates).norm())


def parameters_of(model) -> dict[str, torch.Tensor]:
    return {name: value.detach().clone() for name, value in model.named_parameters() if value.requires_grad}


def assert_trains_like_local(make_trainer, make_reference=None, tolerance=1e-3, **settings):
    """Compare the weights and the validation loss of a job with those of a local run, and return the job."""
    prepared = prepare_trainer(make_trainer(), **settings)
    weights, metrics = node_result(prepared)
    reference = (make_reference or make_trainer)()
    initial = parameters_of(reference.model)
    reference.train()
    assert prepared.order.steps == reference.state.global_step
    assert update_error(initial, parameters_of(reference.model), weights) < tolerance
    if reference.args.eval_strategy != "no":
        assert metrics["loss"] == pytest.approx(reference.evaluate()["eval_loss"], rel=tolerance / 10)
    return prepared


def tokenizer():
    result = copy.deepcopy(tokenizer_of("smollm2"))
    result.pad_token = "<s>"
    return result


def token_lists(count: int, seed: int = 0, longest: int = 30) -> list[list[int]]:
    generator = random.Random(seed)
    return [generator.choices(range(3, 200), k=generator.randint(3, longest)) for _ in range(count)]


def bert_model():
    from transformers import BertConfig, BertForSequenceClassification

    torch.manual_seed(0)
    sizes = {"hidden_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 16}
    config = BertConfig(vocab_size=VOCABULARY, hidden_dropout_prob=0.0, attention_probs_dropout_prob=0.0, **sizes)
    return BertForSequenceClassification(config)


def bert_trainer(folder, kind=None, parts=None, examples=6, longest=3, **arguments):
    """Return a Trainer for classification, whose dataset still has its text column."""
    from datasets import Dataset
    from transformers import Trainer, TrainingArguments

    rows = [{"text": "unused", "input_ids": ids, "label": ids[0] % 2} for ids in token_lists(examples, 0, longest)]
    dataset = Dataset.from_list(rows)
    parts = {"model": bert_model(), "train_dataset": dataset, "eval_dataset": dataset, **(parts or {})}
    options = TrainingArguments(str(folder), **ARGUMENTS | arguments)
    return (kind or Trainer)(args=options, processing_class=tokenizer(), **parts)


def t5_model():
    from transformers import T5Config, T5ForConditionalGeneration

    torch.manual_seed(0)
    sizes = {"d_model": 16, "d_kv": 8, "d_ff": 16, "num_layers": 1, "num_heads": 2}
    config = T5Config(vocab_size=VOCABULARY, dropout_rate=0.0, decoder_start_token_id=0, **sizes)
    return T5ForConditionalGeneration(config)


def t5_examples(count: int):
    pairs = zip(token_lists(count), token_lists(count, seed=1), strict=True)
    return [{"input_ids": source, "labels": target} for source, target in pairs]


def t5_trainer(folder, **arguments):
    from transformers import DataCollatorForSeq2Seq, Seq2SeqTrainer, Seq2SeqTrainingArguments

    model = t5_model()
    options = Seq2SeqTrainingArguments(str(folder), **ARGUMENTS | arguments)
    return Seq2SeqTrainer(model, options, DataCollatorForSeq2Seq(tokenizer(), model), t5_examples(14), t5_examples(16))


def collate_audio(examples):
    labels = [torch.tensor(example["labels"]) for example in examples]
    return {
        "input_features": torch.stack([example["input_features"] for example in examples]),
        "labels": torch.nn.utils.rnn.pad_sequence(labels, batch_first=True, padding_value=-100),
    }


def whisper_trainer(folder, **arguments):
    from transformers import Seq2SeqTrainer, Seq2SeqTrainingArguments, WhisperConfig, WhisperForConditionalGeneration

    torch.manual_seed(0)
    sizes = {"d_model": 16, "num_mel_bins": 16, "max_source_positions": 20, "max_target_positions": 32}
    for part in ("encoder", "decoder"):
        sizes |= {f"{part}_layers": 1, f"{part}_attention_heads": 2, f"{part}_ffn_dim": 16}
    tokens = {"pad_token_id": 0, "bos_token_id": 1, "eos_token_id": 2, "decoder_start_token_id": 1}
    model = WhisperForConditionalGeneration(WhisperConfig(vocab_size=VOCABULARY, **sizes, **tokens))
    examples = [{"input_features": torch.randn(16, 40), "labels": labels} for labels in token_lists(20)]
    options = Seq2SeqTrainingArguments(str(folder), **ARGUMENTS | arguments)
    return Seq2SeqTrainer(model, options, collate_audio, examples)


def language_model(family="llama", **changes):
    """Return a causal language model, by default with the architecture of SmolLM2."""
    from transformers import AutoConfig, AutoModelForCausalLM

    torch.manual_seed(0)
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "head_dim": 8}
    sizes |= {"num_attention_heads": 2, "num_key_value_heads": 1, "tie_word_embeddings": True}
    return AutoModelForCausalLM.from_config(AutoConfig.for_model(family, vocab_size=VOCABULARY, **sizes | changes))


def sft_trainer(folder, kind=None, parts=None, **arguments):
    from datasets import Dataset
    from trl import SFTConfig, SFTTrainer

    chats = [{"messages": [user(f"Count to {count}."), assistant("1 " * count)]} for count in range(1, 7)]
    parts = {"model": language_model(), "train_dataset": Dataset.from_list(chats), **(parts or {})}
    options = SFTConfig(str(folder), **ARGUMENTS | {"bf16": False, "pad_to_multiple_of": 64} | arguments)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("huggingface_hub.constants.HF_HUB_DISABLE_TELEMETRY", True)
        return (kind or SFTTrainer)(args=options, processing_class=tokenizer(), **parts)


def dpo_trainer(folder, parts=None, **arguments):
    from datasets import Dataset
    from trl import DPOConfig, DPOTrainer

    pairs = [{"prompt": f"{count}:", "chosen": "1 " * count, "rejected": "no" * (count % 3)} for count in range(1, 7)]
    dataset = Dataset.from_list(pairs)
    parts = {"model": language_model(), "train_dataset": dataset, "eval_dataset": dataset, **(parts or {})}
    options = DPOConfig(str(folder), **ARGUMENTS | {"bf16": False, "pad_to_multiple_of": 16} | arguments)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("huggingface_hub.constants.HF_HUB_DISABLE_TELEMETRY", True)
        return DPOTrainer(args=options, processing_class=tokenizer(), **parts)
