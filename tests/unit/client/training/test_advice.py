"""A fine-tuning follows the network's GPUs, and one that fits no node names settings with which it does."""

import pytest

from cyxnode.client.training.advice import Candidate, add_advice
from cyxnode.prepare.request import training_request
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.capacity import shortfall
from cyxnode.scheduler.buyer.terms import terms_of
from support.hubs.hub_server import serving, use_hub
from support.market.node_world import sample_request
from support.market.offers import gpu_offer
from support.models.tiny_model import save_tiny_model, write_shapes
from support.processes.commands import in_process

pytest.importorskip("peft")
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]


@pytest.fixture
def wide_model(tmp_path, monkeypatch):
    """Serve a model of one layer with 8.6 GB of weights, of which only the shapes exist."""
    from transformers import LlamaConfig

    sizes = {"hidden_size": 16_384, "intermediate_size": 65_536, "num_attention_heads": 128}
    config = LlamaConfig(vocab_size=512, num_hidden_layers=1, max_position_embeddings=32_768, **sizes)
    write_shapes(save_tiny_model(tmp_path / "me/wide"), config)
    with serving(tmp_path) as hub:
        use_hub(hub, monkeypatch)
        hub.digests = {"model.safetensors": "ab" * 32}
        yield "me/wide"


def chats(tokens):
    """Return conversations of about this length. A long one has several answers, after each of which it can be cut."""
    turns = [{"role": "user", "content": "Go"}, {"role": "assistant", "content": "x" * min(tokens, 500)}]
    return [{"messages": turns * max(1, tokens // 500)}] * 4


def refusal_of(model, tokens, node, **training):
    from cyxnode.client.training.finetuning import Finetuning

    finetuning = Finetuning(FinetuneSpec(model=model, **training), objects={"data": chats(tokens)}, as_flags=True)
    request = training_request(finetuning.prepared, terms_of(finetuning.terms))
    with pytest.raises(LocalError) as refusal, finetuning.advising():
        raise ExceptionGroup("as from a nursery", [shortfall(request.requirements, [node])])
    return refusal.value


@pytest.mark.parametrize(
    ("tokens", "node", "training", "advice"),
    [
        (100, {"memory_mb": 14_000}, {}, "it fits with --quantize nf4"),
        (16_000, {"memory_mb": 14_000}, {}, "it fits with --quantize nf4 --max-length"),
        (100, {"bf16_mflop_per_s": 0}, {"memory_mb": 90_000}, "with --precision float32 and without --memory-mb"),
        (100, {"memory_mb": 2_000}, {}, "a provider that can take this one; even with --quantize nf4, the job needs"),
    ],
)
def test_the_fix_names_the_settings_that_fit(wide_model, tokens, node, training, advice):
    assert advice in refusal_of(wide_model, tokens, gpu_offer(**node), **training).fix


def test_short_examples_are_advised_with_a_batch_size_since_packing_would_undo_them():
    def capture(changes):
        tokens = changes.get("max_length", 2_048) if changes.get("batch_size") else 2_048
        return Candidate(sample_request().with_size(memory_mb=4 * tokens), frozen_mb=0, row_tokens=tokens, rank=8)

    refusal = shortfall(capture({}).request.requirements, [gpu_offer(memory_mb=3_000)])
    assert (
        add_advice(refusal, capture({}), {}, capture, as_flags=False).fix == "it fits with max_length=512, batch_size=1"
    )


@pytest.mark.parametrize("precision", ["float32", "bf16"])
def test_a_job_for_gpus_takes_the_precision_of_the_network(wide_model, precision):
    from cyxnode.prepare.finetuning.lora import lora_job

    job = lora_job(wide_model, chats(100), FinetuneSpec(), {}, gpu_precision=lambda: precision)[0]
    assert (job.recipe.precision or "float32") == precision


def test_a_dry_run_does_not_try_a_step_that_needs_a_gpu(tmp_path):
    (tmp_path / "job.py").write_text(
        "import torch\n"
        "model = torch.nn.Sequential(*[torch.nn.Linear(1024, 1024)] * 50)\n"
        "data = (torch.ones(8192, 1024), torch.ones(8192, 1024))\n"
        "loss, validation, batch_size, accumulation = 'mse', 0, 32, 256\n"
    )
    process = in_process(tmp_path, "submit", "train", str(tmp_path / "job.py"), "--dry-run")
    assert "no step was tried here: it would take too long" in process.stdout, process.stderr
