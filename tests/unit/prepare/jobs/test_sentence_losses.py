"""The losses of sentence-transformers train on a node to the weights of that library's own Trainer."""

import pandas as pd
import pytest

from cyxnode.prepare.jobs.job import prepare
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

    def build(rows=PAIRS, **arguments):
        model = library.SentenceTransformer(str(tmp_path), local_files_only=True)
        options = library.SentenceTransformerTrainingArguments(str(tmp_path / "output"), **ARGUMENTS | arguments)
        loss = MultipleNegativesRankingLoss(model)
        return library.SentenceTransformerTrainer(model, options, Dataset.from_list(rows), loss=loss)

    return build


def test_a_trainer_with_hard_negatives_and_prompts(make_trainer):
    rows = [{**pair, "negative": "low " * day} for day, pair in enumerate(PAIRS, 1)]
    arguments = {"batch_sampler": "no_duplicates", "prompts": {"question": "query: "}, "per_device_train_batch_size": 3}
    assert_trains_like_local(lambda: make_trainer(rows, **arguments))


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
