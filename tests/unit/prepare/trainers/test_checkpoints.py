"""Jobs from Trainers of real checkpoints give the weights of `trainer.train()`. Dropout is off, as its draws differ."""

from __future__ import annotations

import gc

import pytest
import torch

from support.models.chat_tokenizers import assistant, user
from support.training.data_jobs import node_result
from support.training.trainer_jobs import collate_audio, parameters_of, prepare_trainer, update_error

pytestmark = [pytest.mark.long, pytest.mark.soak]
WORDS = "The old ferry leaves the harbour at dawn and comes back with fish , mail and a few tired visitors"
TEXTS = [" ".join(WORDS.split()[:count]) for count in range(2, 18)]
ARGUMENTS = {
    "use_cpu": True,
    "disable_tqdm": True,
    "save_strategy": "no",
    "max_steps": 4,
    "per_device_train_batch_size": 2,
    "gradient_accumulation_steps": 2,
    "weight_decay": 0.01,
}


def bert(folder):
    from transformers import AutoModelForSequenceClassification, AutoTokenizer, Trainer, TrainingArguments

    name = "google-bert/bert-base-uncased"
    tokenizer = AutoTokenizer.from_pretrained(name)
    model = AutoModelForSequenceClassification.from_pretrained(
        name, hidden_dropout_prob=0.0, attention_probs_dropout_prob=0.0
    )
    examples = [{**tokenizer(text), "label": len(text) % 2} for text in TEXTS]
    return Trainer(model, TrainingArguments(folder, **ARGUMENTS), train_dataset=examples, processing_class=tokenizer)


def t5(folder):
    from transformers import (
        AutoModelForSeq2SeqLM,
        AutoTokenizer,
        DataCollatorForSeq2Seq,
        Seq2SeqTrainer,
        Seq2SeqTrainingArguments,
    )

    name = "google-t5/t5-small"
    tokenizer = AutoTokenizer.from_pretrained(name)
    model = AutoModelForSeq2SeqLM.from_pretrained(name, dropout_rate=0.0)
    examples = [dict(tokenizer(text, text_target=WORDS.removeprefix(text))) for text in TEXTS]
    return Seq2SeqTrainer(
        model, Seq2SeqTrainingArguments(folder, **ARGUMENTS), DataCollatorForSeq2Seq(tokenizer, model), examples
    )


def whisper(folder):
    from transformers import AutoModelForSpeechSeq2Seq, AutoProcessor, Seq2SeqTrainer, Seq2SeqTrainingArguments

    name = "openai/whisper-tiny"
    processor = AutoProcessor.from_pretrained(name)
    examples = []
    for text in TEXTS:
        audio = processor.feature_extractor(torch.randn(16_000).numpy(), sampling_rate=16_000, return_tensors="pt")
        examples.append({"input_features": audio.input_features[0], "labels": processor.tokenizer(text).input_ids[1:]})
    arguments = Seq2SeqTrainingArguments(folder, **ARGUMENTS | {"per_device_train_batch_size": 1})
    return Seq2SeqTrainer(AutoModelForSpeechSeq2Seq.from_pretrained(name), arguments, collate_audio, examples)


def smollm2(folder, **parts):
    from datasets import Dataset
    from trl import SFTConfig, SFTTrainer

    chats = Dataset.from_list([{"messages": [user("Tell a story."), assistant(text)]} for text in TEXTS])
    arguments = SFTConfig(folder, bf16=False, pad_to_multiple_of=1, **ARGUMENTS)
    return SFTTrainer("HuggingFaceTB/SmolLM2-135M-Instruct", arguments, train_dataset=chats, **parts)


def smollm2_lora(folder):
    from peft import LoraConfig

    return smollm2(folder, peft_config=LoraConfig(task_type="CAUSAL_LM"))


@pytest.mark.parametrize("make_trainer", [bert, t5, whisper, smollm2, smollm2_lora])
def test_four_steps_equal_the_local_run(tmp_path, monkeypatch, make_trainer) -> None:
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_DISABLE_TELEMETRY", True)
    torch.manual_seed(0)
    trainer = make_trainer(str(tmp_path))
    prepared = prepare_trainer(trainer)
    print(f"\n{make_trainer.__name__}: {prepared.notes}")
    weights, _ = node_result(prepared)
    del prepared
    gc.collect()
    initial = parameters_of(trainer.model)
    trainer.train()
    error = update_error(initial, parameters_of(trainer.model), weights)
    print(f"\n{make_trainer.__name__}: the weights differ by {error:.1e} of the update")
    assert error < 0.01
