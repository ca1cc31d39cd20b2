"""How `finetune` batches conversations and chooses a precision, from their lengths and a model's configuration."""

from collections import Counter

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

pytest.importorskip("peft")

from transformers import LlamaConfig, Qwen3NextConfig

from cyxnode.executor.data.columns import Columns
from cyxnode.executor.limits import BATCH_COST_SPREAD_MAX
from cyxnode.frontend.finetuning.batches import batched
from cyxnode.frontend.jobs.job import Job
from cyxnode.frontend.jobs.recipe import Recipe
from cyxnode.protocol.errors import LocalError

pytestmark = pytest.mark.filterwarnings("ignore:conversations are not packed, since packing has not been verified")
SMOLLM2 = LlamaConfig(
    vocab_size=49_152, hidden_size=576, intermediate_size=1_536, num_hidden_layers=30, num_attention_heads=9
)
LLAMA_8B = LlamaConfig(vocab_size=128_256, intermediate_size=14_336)
RECURRENT = Qwen3NextConfig(vocab_size=99, hidden_size=256, intermediate_size=512, num_hidden_layers=4)


def conversations(lengths):
    """Every token of a conversation is its number, from 1."""
    real = np.arange(max(lengths)) < np.array(lengths)[:, None]
    ids = real * np.arange(1, len(lengths) + 1, dtype=np.int32)[:, None]
    return Columns({"input_ids": ids, "labels": np.where(real, ids, -100)})


def job_of(data, config=SMOLLM2, device="", batch_size=None, validation=0, **recipe):
    data = data if isinstance(data, Columns) else conversations(data)
    given = {} if batch_size is None else {"batch_size": batch_size}
    job = Job(model=None, data=data, validation=validation, recipe=Recipe(**recipe), **given)
    return batched(job, config, device)


def batches_of(job, epoch=0):
    return [job.data.plan.batch(job.data.train, entry)["input_ids"] for entry in job.data.plan.entries[epoch]]


def tokens_of(batches):
    return Counter(int(token) for batch in batches for token in batch.flat if token)


def long_tailed(count, median, longest):
    return np.random.default_rng(0).lognormal(np.log(median), 0.9, count).clip(12, longest).astype(int).tolist()


@settings(max_examples=40, deadline=None, derandomize=True, database=None)
@given(st.lists(st.integers(2, 300), min_size=1, max_size=40), st.sampled_from([SMOLLM2, RECURRENT]))
def test_an_epoch_and_the_validation_have_every_token_once(lengths, config):
    job = job_of(lengths, config, validation=conversations(lengths), epochs=2)
    wanted = dict(enumerate(lengths, 1))
    assert tokens_of(batches_of(job)) == tokens_of(batches_of(job, 1)) == tokens_of([job.data.held_out["input_ids"]])
    assert tokens_of(batches_of(job)) == wanted
    # else a juror's half batch would be the whole one
    assert config is RECURRENT or all(batch[0, -1] for batch in batches_of(job))


@pytest.mark.parametrize(
    "lengths",
    [long_tailed(1_000, 89, 1_024), long_tailed(1_000, 397, 8_192), [1_100] * 50, [64] * 999 + [4_096]],
    ids=["instructions", "chats", "equal", "one long"],
)
@pytest.mark.parametrize("options", [{}, {"device": "cuda"}, {"batch_size": 4}], ids=str)
def test_little_is_padding(lengths, options):
    batches = batches_of(job_of(lengths, precision="float32", **options))
    sizes = np.array([batch.size for batch in batches])
    assert sizes.max() <= BATCH_COST_SPREAD_MAX * sizes.mean()
    # one chat of 64 times the others in batches of 4: the others are widened to the spread that nodes accept
    limit = 3 if "batch_size" in options and lengths[-1] == 4_096 else 1.05
    assert sizes.sum() <= limit * tokens_of(batches).total()


@pytest.mark.parametrize("config", [SMOLLM2, RECURRENT], ids=["packed", "grouped"])
@pytest.mark.parametrize("gpus", [1, 2])
def test_batch_size_counts_conversations_and_other_ones_are_dropped_each_epoch(config, gpus):
    job = job_of(long_tailed(43, 30, 200), config, batch_size=4, epochs=3, gpus=gpus)
    epochs = [batches_of(job, epoch) for epoch in range(3)]
    assert [[len(tokens_of([batch])) for batch in batches] for batches in epochs] == [[4 // gpus] * 10 * gpus] * 3
    assert len(tokens_of(batch for batches in epochs for batch in batches)) == 43
    assert any("drops 3 random conversations" in note for note in job.data.notes)


def test_small_data_keeps_its_steps_and_large_data_fills_a_gpu():
    on_gpu = {"device": "cuda", "precision": "bf16"}
    assert len(batches_of(job_of([50] * 40))) == len(batches_of(job_of([50] * 40, **on_gpu))) == 10
    assert batches_of(job_of([128] * 4_000))[0].size == 512
    assert batches_of(job_of([128] * 4_000, **on_gpu))[0].size == 2_048


def test_too_few_batches_for_a_step_are_refused():
    with pytest.raises(LocalError, match="3 conversations make 3 batches, and a step needs 4"):
        job_of([50] * 3, accumulation=4)


def test_rows_without_labels_are_left_out_with_a_note():
    data = conversations([9] * 6)
    data["labels"][:2] = -100
    job = job_of(data)
    assert set(tokens_of(batches_of(job))) == {3, 4, 5, 6}
    assert "2 rows for training have no labels, and are left out" in job.data.notes


def test_a_mask_that_hides_more_than_padding_is_kept():
    data = conversations([9, 5])
    mask = (data["input_ids"] > 0).astype(np.int64)
    assert job_of(Columns({**data, "attention_mask": mask})).data.train.rows == 1
    mask[0, 0] = 0
    with pytest.warns(UserWarning, match="not packed, since the data has other columns"):
        assert job_of(Columns({**data, "attention_mask": mask})).data["attention_mask"] is mask


@pytest.mark.parametrize(("config", "device"), [(LLAMA_8B, ""), (LLAMA_8B, "cuda")])
def test_a_job_for_gpus_is_bf16_and_says_so(config, device):
    with pytest.warns(UserWarning, match="computes in bf16"):
        assert job_of([100] * 8, config, device).recipe.precision == "bf16"
    assert job_of([100] * 8, config, device, precision="float32").recipe.precision == "float32"


@pytest.mark.parametrize(("config", "device"), [(LLAMA_8B, "cpu"), (SMOLLM2, ""), (SMOLLM2, "cuda")])
def test_a_job_for_cpus_or_a_small_pool_stays_float32(config, device):
    assert job_of([500] * 8, config, device).recipe.precision is None
