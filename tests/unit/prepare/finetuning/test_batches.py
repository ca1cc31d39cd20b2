"""How `finetune` batches conversations and chooses a precision, from their lengths and a model's configuration."""

from collections import Counter

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

pytest.importorskip("peft")

from transformers import LlamaConfig, Qwen3NextConfig

from cyxnode.executor.data.columns import Columns
from cyxnode.executor.data.token_blob import write_token_blob
from cyxnode.prepare.datasets.notes import DataWarning
from cyxnode.prepare.datasets.token_examples import without_padding
from cyxnode.prepare.finetuning.batches import plan_batches
from cyxnode.prepare.jobs.job import Job
from cyxnode.prepare.jobs.recipe import Recipe
from cyxnode.protocol.errors import LocalError

pytestmark = pytest.mark.filterwarnings(
    "ignore:conversations are not packed, since packing has not been verified", "ignore:.*far longer than the others"
)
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
    options = {} if batch_size is None else {"batch_size": batch_size}
    job = Job(model=None, data=data, validation=validation, recipe=Recipe(**recipe), **options)
    return plan_batches(job, config, device)


def batches_of(job, epoch=0, part="train"):
    batches = getattr(job.data, part)
    count = batches.batches_per_epoch
    return [batches.batch(epoch * count + number)["input_ids"] for number in range(count)]


def steps_of(job, epoch=0):
    """Return the set of conversations of each step."""
    batches = batches_of(job, epoch)
    size = job.recipe.accumulation * job.recipe.gpus
    return [frozenset(tokens_of(batches[first : first + size])) for first in range(0, len(batches), size)]


def tokens_of(batches):
    return Counter(int(token) for batch in batches for token in batch.flat if token)


def long_tailed(count, median, longest):
    return np.random.default_rng(0).lognormal(np.log(median), 0.9, count).clip(12, longest).astype(int).tolist()


@settings(max_examples=40, deadline=None, derandomize=True, database=None)
@given(st.lists(st.integers(2, 300), min_size=1, max_size=40), st.sampled_from([SMOLLM2, RECURRENT]))
def test_an_epoch_and_the_validation_have_every_token_once(lengths, config):
    job = job_of(lengths, config, validation=conversations(lengths), epochs=2)
    expected = dict(enumerate(lengths, 1))
    assert tokens_of(batches_of(job)) == tokens_of(batches_of(job, 1)) == tokens_of(batches_of(job, part="held_out"))
    assert tokens_of(batches_of(job)) == expected
    # else a juror's half batch would be the whole one
    assert config is RECURRENT or all(batch[0, -1] for batch in batches_of(job))


@pytest.mark.slow
@pytest.mark.parametrize(
    "lengths",
    [long_tailed(1_000, 89, 1_024), long_tailed(1_000, 397, 8_192), [1_100] * 50, [64] * 999 + [4_096]],
    ids=["instructions", "chats", "equal", "one long"],
)
@pytest.mark.parametrize("options", [{}, {"device": "cuda"}, {"batch_size": 4}], ids=str)
def test_little_is_padding(lengths, options):
    batches = batches_of(job_of(lengths, precision="float32", **options))
    sizes = np.array([batch.size for batch in batches])
    assert sizes.sum() <= 1.05 * tokens_of(batches).total()


@pytest.mark.parametrize("config", [SMOLLM2, RECURRENT], ids=["packed", "grouped"])
@pytest.mark.parametrize("gpus", [1, 2])
def test_batch_size_counts_conversations_and_other_ones_are_dropped_each_epoch(config, gpus):
    job = job_of(long_tailed(43, 30, 200), config, batch_size=4, epochs=3, gpus=gpus)
    epochs = [steps_of(job, epoch) for epoch in range(3)]
    assert [list(map(len, steps)) for steps in epochs] == [[4] * 10] * 3
    assert len({number for steps in epochs for step in steps for number in step}) == 43
    assert any("skips 3 of 43 conversations at random" in note for note in job.data.notes)


MODES = pytest.mark.parametrize(
    "options",
    [{}, {"batch_size": 4}, {"gpus": 2}, {"config": RECURRENT}, {"config": RECURRENT, "batch_size": 4}],
    ids=["packed", "batch size", "two GPUs", "unpacked", "unpacked with batch size"],
)


@pytest.mark.slow
@MODES
@pytest.mark.parametrize("class_lengths", [(40, 40, 40, 40), (30, 41, 52, 63)], ids=str)
def test_each_step_of_a_sorted_file_is_a_random_sample_by_seed_and_epoch(options, class_lengths):
    lengths = [length + number % 5 for length in class_lengths for number in range(200)]
    job = job_of(lengths, epochs=2, **options)
    steps = steps_of(job)
    assert np.mean([len({(number - 1) // 200 for number in step}) == 1 for step in steps]) < 0.1
    assert steps == steps_of(job_of(lengths, epochs=2, **options))
    for others in steps_of(job, 1), steps_of(job_of(lengths, seed=1, **options)):
        assert len(set(steps) & set(others)) <= 1


@MODES
def test_one_long_conversation_changes_no_other_batch_and_is_named(options):
    lengths = long_tailed(400, 30, 100)
    usual = job_of(lengths, epochs=2, **options)
    with pytest.warns(DataWarning, match=r"1 of 401 .*row 401 has 5,000 tokens.* \d+% of an epoch.*--max-length 104"):
        job = job_of([*lengths, 5_000], epochs=2, **options)
    assert job.recipe == usual.recipe
    for epoch in range(2):
        others = [batch.tolist() for batch in batches_of(job, epoch) if batch.max() != 401]
        expected = [batch.tolist() for batch in batches_of(usual, epoch)]
        count = len(expected) - (job.recipe.accumulation * job.recipe.gpus > 1)  # The last step may lose a batch.
        assert others[:count] == expected[:count]
        assert tokens_of(batches_of(job, epoch))[401] == 5_000 and 401 not in steps_of(job, epoch)[0]
    assert usual.loss.packing is None or usual.loss.packing.by_width.items() < job.loss.packing.by_width.items()


def test_a_long_validation_conversation_is_named():
    with pytest.warns(DataWarning, match="validation conversations .*row 3 has 900 tokens.*--max-length 32"):
        job_of([30] * 8, validation=conversations([20, 20, 900]))


@MODES
def test_a_tiny_job_has_one_shape(options):
    assert len(job_of(long_tailed(12, 40, 70), epochs=3, **options).data.train.shapes) == 1


def test_an_epoch_adds_only_an_index_to_the_upload():
    lengths = long_tailed(500, 100, 900)
    one, ten = (len(write_token_blob(job_of(lengths, epochs=epochs).data.train)) for epochs in (1, 10))
    assert one < 4 * sum(lengths) + 20 * 500 and ten - one < 9 * 8 * 500


def test_labels_that_are_not_the_tokens_are_kept():
    data = Columns({"input_ids": np.array([[5, 0, 7, 8]]), "labels": np.array([[1, -100, 0, 9]])})
    batch = job_of(data).data.train.batch(0)
    assert batch["input_ids"][0, -4:].tolist() == [5, 0, 7, 8]
    assert batch["labels"][0, -4:].tolist() == [-100, -100, 0, 9]


@pytest.mark.parametrize("token", [-1, 2**32 + 5])
def test_a_number_that_is_no_token_is_refused(token):
    with pytest.raises(LocalError, match=f"'input_ids' holds {token}"):
        job_of(Columns({"input_ids": np.array([[token, 3]]), "labels": np.array([[-100, 3]])}))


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
    assert job_of(Columns({**data, "attention_mask": mask})).data.train.shapes == ((1, 16),)
    mask[0, 0] = 0
    with pytest.warns(UserWarning, match="not packed, since the data has other columns"):
        assert job_of(Columns({**data, "attention_mask": mask})).data["attention_mask"] is mask


@pytest.mark.parametrize(("config", "device"), [(LLAMA_8B, ""), (LLAMA_8B, "cuda")])
def test_a_job_for_gpus_is_bf16_and_says_so(config, device):
    job = job_of([100] * 8, config, device)
    assert job.recipe.precision == "bf16" and "computes in bf16" in job.data.notes[-1]
    assert job_of([100] * 8, config, device, precision="float32").recipe.precision == "float32"


@pytest.mark.parametrize(("config", "device"), [(LLAMA_8B, "cpu"), (SMOLLM2, ""), (SMOLLM2, "cuda")])
def test_a_job_for_cpus_or_a_small_pool_stays_float32(config, device):
    assert job_of([500] * 8, config, device).recipe.precision is None


def test_a_loss_of_the_user_gets_padded_columns():
    columns = conversations([9, 5])
    job = Job(model=None, data=without_padding(columns), validation=0, loss=lambda model, batch: model(**batch).loss)
    np.testing.assert_equal(dict(plan_batches(job, SMOLLM2, "").data), dict(columns))
