"""A model of transformers with an adapter of PEFT goes out as it is, and the adapter comes back into PEFT."""

from __future__ import annotations

import importlib.util
from pathlib import Path

import numpy as np
import pytest
import torch

from cyxnode.client.requester.result import Result
from cyxnode.client.training.run import Run
from cyxnode.executor.training.work import TrainingWork
from cyxnode.prepare.jobs.job import Job, prepare
from cyxnode.prepare.jobs.order import Recipe
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import Order
from cyxnode.scheduler.buyer.log.phases import Outcome
from support.training.training_orders import CPU, result_of

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(importlib.util.find_spec("peft") is None, reason="needs the extra finetune"),
]


def test_an_adapter_is_trained_alone_and_goes_back_into_peft(tmp_path: Path) -> None:
    from peft import LoraConfig, PeftModel, get_peft_model
    from transformers import LlamaConfig, LlamaForCausalLM

    torch.manual_seed(5)
    sizes = {"hidden_size": 32, "intermediate_size": 64, "num_hidden_layers": 2, "num_attention_heads": 2}
    bare = LlamaForCausalLM(LlamaConfig(vocab_size=64, tie_word_embeddings=True, **sizes)).eval()
    bare.save_pretrained(tmp_path / "bare")
    model = get_peft_model(bare, LoraConfig(r=4, target_modules=["q_proj", "down_proj"], task_type="CAUSAL_LM"))
    tokens = np.random.default_rng(1).integers(0, 64, (8, 10))
    data = {"input_ids": tokens, "attention_mask": np.ones_like(tokens), "labels": tokens}
    recipe = Recipe(epochs=20, learning_rate=0.02)
    prepared = prepare(Job(model=model, data=data, validation=0, batch_size=8, recipe=recipe))
    assert prepared.order.fixed is not None
    state = prepared.blobs[prepared.order.first_state]
    assert len(state) == 4 * sum(one.numel() for one in model.parameters() if one.requires_grad)

    done = result_of(TrainingWork(Order(encode_order(prepared.order), prepared.blobs), CPU).work())
    run = Run(model, Result("job", Outcome.COMPLETED, "", 0, done.result, (), None), [])
    ids = torch.from_numpy(tokens)
    with torch.no_grad():
        before = model(input_ids=ids, labels=ids)
        run.load_into(model)
        model.save_pretrained(tmp_path / "adapter")
        fresh = PeftModel.from_pretrained(LlamaForCausalLM.from_pretrained(tmp_path / "bare"), tmp_path / "adapter")
        after = fresh.eval()(input_ids=ids, labels=ids)
        assert torch.equal(after.logits, model(input_ids=ids).logits)
    assert after.loss < before.loss - 0.1
    assert (tmp_path / "adapter" / "adapter_model.safetensors").stat().st_size < 2 * len(state)
