"""The losses of sentence-transformers train on a node to the weights of that library's own Trainer."""

from functools import partial

import pandas as pd
import pytest
import torch

from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.trainers.settings import trainer_settings
from cyxnode.protocol.errors import LocalError
from support.training.data_jobs import job_from_settings, node_result
from support.training.trainer_jobs import (
    ARGUMENTS,
    assert_trains_like_local,
    bert_model,
    parameters_of,
    tokenizer,
    update_error,
)

pytestmark = pytest.mark.long
# The columns are not in alphabetical order, and the loss is not symmetric.
PAIRS = [{"question": f"Tide {day}?", "answer": "high " * day} for day in range(1, 7)]


@pytest.fixture
def make_trainer(tmp_path):
    import sentence_transformers as library
    from datasets import Dataset
    from sentence_transformers.sentence_transformer.losses import MultipleNegativesRankingLoss

    bert_model().bert.save_pretrained(tmp_path)
    tokenizer().save_pretrained(tmp_path)

    def build(rows=PAIRS, make_loss=MultipleNegativesRankingLoss, **arguments):
        model = library.SentenceTransformer(str(tmp_path), local_files_only=True)
        options = library.SentenceTransformerTrainingArguments(str(tmp_path / "output"), **ARGUMENTS | arguments)
        is_mixed = isinstance(rows, dict)
        dataset = {name: Dataset.from_list(rows[name]) for name in rows} if is_mixed else Dataset.from_list(rows)
        torch.manual_seed(0)
        return library.SentenceTransformerTrainer(model, options, dataset, loss=make_loss(model))

    return build


def test_a_trainer_with_hard_negatives_and_prompts(make_trainer):
    rows = [{**pair, "negative": "low " * day} for day, pair in enumerate(PAIRS, 1)]
    arguments = {"batch_sampler": "no_duplicates", "prompts": {"question": "query: "}, "per_device_train_batch_size": 3}
    assert_trains_like_local(lambda: make_trainer(rows, **arguments))


def test_two_datasets_with_the_same_columns_and_loss(make_trainer):
    assert_trains_like_local(lambda: make_trainer({"early": PAIRS[:2], "late": PAIRS[2:]}))


def test_datasets_that_need_different_steps_are_refused_as_such(make_trainer):
    triplets = [{**pair, "negative": "low"} for pair in PAIRS]
    with pytest.raises(LocalError, match="train_dataset: has several datasets with different columns"):
        trainer_settings(make_trainer({"pairs": PAIRS, "triplets": triplets}), {})
    loss_class = type(make_trainer().loss)
    trainer = make_trainer({"a": PAIRS, "b": PAIRS}, lambda model: {"a": loss_class(model), "b": loss_class(model, 5)})
    with pytest.raises(LocalError, match="train_dataset: has several datasets, each with its own loss"):
        trainer_settings(trainer, {})


def test_a_cross_encoder_is_refused_as_such(make_trainer, tmp_path):
    from datasets import Dataset
    from sentence_transformers.cross_encoder import CrossEncoder, CrossEncoderTrainer, CrossEncoderTrainingArguments

    dataset = Dataset.from_list([{**pair, "label": 1.0} for pair in PAIRS])
    options = CrossEncoderTrainingArguments(str(tmp_path / "output"), **ARGUMENTS)
    with pytest.raises(LocalError, match="CrossEncoderTrainer: is not supported"):
        trainer_settings(CrossEncoderTrainer(CrossEncoder(str(tmp_path), local_files_only=True), options, dataset), {})


def test_a_loss_with_weights_is_trained_unless_they_would_be_clipped(make_trainer):
    from sentence_transformers.sentence_transformer.losses import SoftmaxLoss

    rows = [{**pair, "label": day % 2} for day, pair in enumerate(PAIRS)]
    make_job = partial(make_trainer, rows, lambda model: SoftmaxLoss(model, 16, 2))
    with pytest.raises(LocalError, match="max_grad_norm: would also count and clip"):
        assert_trains_like_local(partial(make_job, max_grad_norm=0.1))
    assert_trains_like_local(partial(make_job, max_grad_norm=0))


@pytest.mark.filterwarnings("ignore:.*also trained on")
def test_the_loss_with_a_table(make_trainer):
    trainer = make_trainer(per_device_train_batch_size=6, optim="sgd", lr_scheduler_type="constant")
    table = pd.DataFrame(PAIRS).assign(id=range(6))
    settings = {"model": trainer.model, "data": table, "inputs": list(PAIRS[0]), "loss": trainer.loss, "epochs": 2}
    job = job_from_settings(settings | {"validation": table, "optimizer": trainer.create_optimizer()})
    weights, metrics = node_result(prepare(job))
    initial = parameters_of(trainer.model)
    trainer.train()
    assert update_error(initial, parameters_of(trainer.model), weights) < 1e-3
    assert metrics["loss"] == pytest.approx(trainer.evaluate(trainer.train_dataset)["eval_loss"], rel=1e-3)


@pytest.mark.parametrize(
    ("data", "message"),
    [
        ([*PAIRS, {"question": "Tide?"}], "has None in the column 'answer'"),
        ([{"id": 7, **pair} for pair in PAIRS], r"has 7 in the column 'id'.*inputs="),
        ({"question": ["a", "b"], "answer": ["c"]}, "different lengths"),
        ([], "no table of texts"),
    ],
)
def test_a_table_that_is_not_all_text_is_refused(make_trainer, data, message):
    trainer = make_trainer()
    with pytest.raises(LocalError, match=message):
        prepare(job_from_settings({"model": trainer.model, "data": data, "loss": trainer.loss}))
