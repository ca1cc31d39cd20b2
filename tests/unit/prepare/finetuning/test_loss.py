"""The loss of packed rows against the model's own on the same conversations, one in each row."""

import copy
import math

import numpy as np
import pytest
import torch

pytest.importorskip("peft")
import transformers

from cyxnode.executor.data.columns import Columns
from cyxnode.executor.families import FAMILIES
from cyxnode.executor.program.check import read_program
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.executor.steps.validation import evaluate
from cyxnode.prepare.capture.fused_layers import fuse_layers
from cyxnode.prepare.finetuning.batches import plan_batches
from cyxnode.prepare.finetuning.loss import with_chunked_loss
from cyxnode.prepare.jobs.fitting import tensors_of
from cyxnode.prepare.jobs.job import Job, prepare
from cyxnode.prepare.jobs.recipe import Recipe
from cyxnode.protocol.errors import LocalError
from support.models.tiny_families import tiny_adapted, tiny_config
from support.training.device_comparison import judge_steps

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*(tie_word_embeddings|fan_in_fan_out)")]
LENGTHS = [13, 4, 21, 9]
PACKED = {kind for row in FAMILIES if row.packs for kind in (row.model_type, row.multimodal_type) if kind}
PACKED -= {"muse_glimmer_text", "qwen3_vl_text"}  # These exist only with their vision towers.


def conversations(lengths=LENGTHS):
    ids = np.random.default_rng(0).integers(3, 96, (len(lengths), max(lengths)))
    places = np.arange(max(lengths))
    ends = np.array(lengths)[:, None]
    labels = np.where((places >= ends // 3) & (places < ends), ids, -100)
    labels[::2, 0] = ids[::2, 0]  # which the conversation before it must not learn
    return Columns({"input_ids": ids, "labels": labels})


def job_of(model, lengths=LENGTHS, **settings):
    job = Job(model=model, data=conversations(lengths), **{"validation": 0, "batch_size": len(lengths)} | settings)
    return with_chunked_loss(plan_batches(job, model.config, ""))


def gradient_of(model, loss):
    trained = {name: one for name, one in model.named_parameters() if one.requires_grad}
    return dict(zip(trained, torch.autograd.grad(loss, list(trained.values()), materialize_grads=True), strict=True))


def own_loss(model, lengths=LENGTHS):
    mask = (torch.arange(max(lengths)) < torch.tensor(lengths)[:, None]).long()
    return model(**tensors_of(conversations(lengths), slice(None)), attention_mask=mask).loss


def assert_equals_own(model, job):
    fuse_layers(fused := copy.deepcopy(model))
    found = job.loss(fused, tensors_of(job.data.train.batch(0), slice(None)))["loss"]
    expected = own_loss(model)
    torch.testing.assert_close(found, expected, rtol=1e-5, atol=0)
    torch.testing.assert_close(gradient_of(fused, found), gradient_of(model, expected), rtol=1e-3, atol=2e-5)


@pytest.mark.parametrize("kind", sorted(PACKED))
def test_loss_and_gradient_are_the_models_own(kind):
    model = tiny_adapted(tiny_config(kind))
    job = job_of(model)
    assert len(job.data.train.batch(0)["labels"]) == 1 and job.loss.head
    assert_equals_own(model, job)


def largest_tensor(job):
    """The most elements of any value in its captured graph."""
    graph = read_program(prepare(job).captured.document).training.graph
    return max(math.prod(node.result.shape) for node in graph.nodes if node.result)


@pytest.mark.filterwarnings("ignore:conversations are not packed")
@pytest.mark.parametrize("kind", ["granitemoe", "nanochat", "opt", "gptj"])  # router loss and scale, cap, narrow, bias
def test_a_model_that_is_not_listed_gets_the_chunked_loss_too(kind):
    model = tiny_adapted(tiny_config(kind))
    job = job_of(model)
    assert kind not in PACKED and job.loss.head
    assert_equals_own(model, job)


@pytest.mark.filterwarnings("ignore:conversations are not packed")
@pytest.mark.parametrize(("kind", "columns"), [("nanochat", {}), ("llama", {"attention_mask": np.eye(4, 21) == 0})])
def test_no_value_of_a_step_is_as_large_as_its_logits(kind, columns):
    model = tiny_adapted(tiny_config(kind, vocab_size=4_000, num_hidden_layers=1))
    data = Columns({**conversations(), **{name: one.astype(np.int64) for name, one in columns.items()}})
    job = with_chunked_loss(plan_batches(Job(model=model, data=data, validation=0, batch_size=4), model.config, ""))
    assert largest_tensor(job) < sum(LENGTHS) * 4_000 / 10
    batch = tensors_of(data, slice(None))
    torch.testing.assert_close(job.loss(model, batch)["loss"], model(**batch).loss)


@pytest.mark.filterwarnings("ignore:conversations are not packed")
def test_a_decoder_that_does_not_shift_its_labels_learns_the_next_token():
    sizes = {"d_model": 16, "decoder_layers": 1, "decoder_attention_heads": 2, "decoder_ffn_dim": 16, "dropout": 0.0}
    model = tiny_adapted(transformers.BartConfig(vocab_size=96, **sizes))
    batch = tensors_of(conversations(), slice(None))
    expected = model(input_ids=batch["input_ids"][:, :-1], labels=batch["labels"][:, 1:].contiguous()).loss
    torch.testing.assert_close(job_of(model).loss(model, batch)["loss"], expected)


@pytest.mark.filterwarnings("ignore:conversations are not packed")
@pytest.mark.parametrize("kind", ["bamba", "llama"])
def test_a_loss_of_another_form_stays_the_models_own_and_says_so(kind):
    model = tiny_adapted(tiny_config(kind))  # the first has a z-loss
    if kind == "llama":
        model.get_output_embeddings().register_forward_hook(lambda _, __, logits: logits.clamp(min=-1))
    with pytest.warns(UserWarning, match="holds all logits"):
        job = job_of(model)
    batch = tensors_of(job.data.train.batch(0), slice(None))
    expected = own_loss(model) if kind == "llama" else model(**batch).loss
    torch.testing.assert_close(job.loss(model, batch)["loss"], expected)


@pytest.mark.parametrize("kind", ["llama", "phi", "gemma3_text"])
def test_an_adapter_on_the_head_and_the_embedding_is_trained(kind):
    model = tiny_adapted(tiny_config(kind), ["q_proj", "lm_head", "embed_tokens"])
    assert_equals_own(model, job_of(model))


@pytest.mark.parametrize(("kind", "name"), [("gpt2", "attn_pdrop"), ("gemma2", "attention_dropout")])
def test_attention_with_dropout_keeps_conversations_apart_too(kind, name):
    model = tiny_adapted(tiny_config(kind, **{name: 1e-9}))
    assert_equals_own(model, job_of(model))
    model = tiny_adapted(tiny_config(kind, **{name: 0.5}))
    job = job_of(model)
    batch = tensors_of(job.data.train.batch(0), slice(None))
    assert job.loss(model, batch)["loss"] != job.loss(model, batch)["loss"]


@pytest.mark.parametrize(
    ("kind", "changes", "reason"),
    [
        ("lfm2", {}, "has not been verified for lfm2 models"),
        ("gemma3_text", {"use_bidirectional_attention": True}, "not causal"),
        (
            "phi3",
            {
                "original_max_position_embeddings": 16,
                "rope_parameters": {"rope_type": "longrope", "short_factor": [1.0] * 4, "long_factor": [2.0] * 4},
            },
            "depends on the longest conversation",
        ),
    ],
)
def test_a_model_that_might_leak_is_not_packed_and_says_so(kind, changes, reason):
    with pytest.warns(UserWarning, match=f"not packed.*{reason}"):
        job = job_of(tiny_adapted(tiny_config(kind, **changes)))
    assert len(job.data.train.batch(0)["labels"]) == len(LENGTHS)


def test_attention_with_dropout_is_packed_and_holds_no_matrix():
    job = job_of(tiny_adapted(tiny_config("gpt2", attn_pdrop=0.1, num_hidden_layers=1)), [32] * 8)
    assert len(job.data.train.batch(0)["labels"]) == 1 and largest_tensor(job) < (32 * 8) ** 2


def computation_of(job):
    prepared = prepare(job)
    return Computation(check_order(prepared.order, prepared.blobs), torch.device("cpu"))


@pytest.mark.long
@pytest.mark.soak
@pytest.mark.parametrize("precision", ["float32", "bf16"])
def test_a_juror_accepts_a_step_whose_attention_has_dropout(precision):
    config = tiny_config("gpt2", attn_pdrop=0.3, num_hidden_layers=1, initializer_range=0.05)
    prepared = prepare(job_of(tiny_adapted(config), recipe=Recipe(precision=precision)))
    assert judge_steps(check_order(prepared.order, prepared.blobs), *[torch.device("cpu")] * 2, 1)[1] == ""


@pytest.mark.parametrize(
    ("kind", "precision", "tolerance"),
    [("gemma2", "float32", 1e-4), ("gpt2", "float32", 1e-4), ("phi", "bf16", 0.1), ("llama", "bf16", 0.1)],
)
@pytest.mark.long
def test_a_node_computes_the_models_own_gradient(kind, precision, tolerance):
    model = tiny_adapted(tiny_config(kind, initializer_range=0.05), ["q_proj", "c_attn", "lm_head"])
    compute = computation_of(job_of(model, recipe=Recipe(precision=precision)))
    expected = gradient_of(model, own_loss(model))
    for variant, limit in ((compute, tolerance), (compute.variant("float32"), 1e-4)):
        found = variant.gradient(compute.first, 0)
        apart = torch.cat([(found[f"g.{name}"] - one).flatten() for name, one in expected.items()])
        assert apart.norm() < limit * torch.cat([one.flatten() for one in expected.values()]).norm()


@pytest.mark.filterwarnings("ignore:conversations are not packed")
@pytest.mark.parametrize("kind", ["llama", "lfm2"])
def test_the_validation_loss_is_the_mean_over_all_its_tokens(kind):
    model = tiny_adapted(tiny_config(kind))
    lengths = [40, 5, 33, 8, 21, 13, 30]
    job = job_of(model, validation=conversations(lengths))
    assert job.data.held_out.batches_per_epoch > 1
    compute = computation_of(job)
    with pytest.raises(StopIteration) as stop:
        evaluation = evaluate(compute, compute.first)
        while True:
            next(evaluation)
    assert stop.value.value[0] / 1e6 == pytest.approx(own_loss(model, lengths).item(), rel=1e-5)


def test_a_label_beyond_the_vocabulary_is_refused_before_any_node_sees_it():
    job = job_of(tiny_adapted(tiny_config("llama")), [13] * 8, batch_size=4)
    job.data.train.stream.sequence(job.data.train.members[4])[-1] = 96
    with pytest.raises(LocalError, match="holds 96, and there are 96 classes"):
        computation_of(job)


def test_a_trained_vector_is_captured_beside_fused_operators():
    """The matrices of an adapter of rank 1 are vectors too."""
    model = tiny_adapted(tiny_config("llama", num_hidden_layers=1))
    model.get_base_model().model.norm.weight.requires_grad_()
    with pytest.warns(UserWarning, match="which PEFT does not save"):
        prepared = prepare(job_of(model))
    program = check_order(prepared.order, prepared.blobs).program
    assert any(name.endswith(".norm.weight") for name in program.document.names("trained"))
