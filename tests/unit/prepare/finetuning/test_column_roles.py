"""Tables whose columns have any names, and rows that are left out, in the preview and in training."""

import json
import shlex

import pytest

pytest.importorskip("peft")

from cyxnode.prepare.finetuning.inspection import Inspector
from cyxnode.prepare.finetuning.lora import tokenize_source
from cyxnode.prepare.finetuning.objectives import ObjectiveChoice
from cyxnode.prepare.readers.chats import tokenizer_of
from cyxnode.prepare.readers.role_guesses import guess_roles
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError
from support.models.tiny_model import save_tiny_model

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")
CHAT = [{"role": "user", "content": "Hi"}, {"role": "assistant", "content": "Ho"}]


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return str(save_tiny_model(tmp_path_factory.mktemp("model")))


def tokens_of(model, source, **settings):
    stream = tokenize_source(source, tokenizer_of(model), 128, ObjectiveChoice(FinetuneSpec(**settings))).stream
    return [stream.sequence(number).tolist() for number in range(len(stream))]


def report_of(model, path, **settings):
    spec = FinetuneSpec(model=model, data=path, **settings)
    return list(Inspector(spec).reports(spec))[-1]


@pytest.mark.parametrize(
    ("columns", "row", "record"),
    [
        ("a=prompt,b c=answer", {"A": "Hi", "B c": 2.5, "prompt": "No"}, {"prompt": "Hi", "completion": "2.5"}),
        ("b=prompt,a=prompt,c=answer", {"a": "x", "b": "y", "c": ["z"]}, {"prompt": "y\n\nx", "completion": '["z"]'}),
        (
            "a=prompt,b=prompt,c=prompt,d=answer",
            {"a": 1, "b": None, "c": 3, "d": 0},
            {"prompt": "a: 1\nc: 3", "completion": "0"},
        ),
        ({"a=b": "messages", "s": "system"}, {"a=b": CHAT, "s": "Be"}, {"messages": CHAT, "system": "Be"}),
        ("a (b, c)=prompt, d = e=answer", {"a (b, c)": "x", "d = e": "y"}, {"prompt": "x", "completion": "y"}),
        ("text=text", {"text": "Once", "label": 1}, {"text": "Once"}),
        (
            "a=prompt,b=answer,c=rejected",
            {"a": "x", "b": "y", "c": "z"},
            {"prompt": "x", "chosen": "y", "rejected": "z"},
        ),
    ],
)
def test_roles_give_the_tokens_of_the_known_layout(model, columns, row, record):
    assert tokens_of(model, [row], columns=columns) == tokens_of(model, [record])


@pytest.mark.parametrize("header", ["Ticket,Our reply", "text,category", '"Well, what?",It\'s so'])
def test_unknown_columns_give_one_error_whose_fix_works(model, tmp_path, header):
    path = tmp_path / "table.csv"
    path.write_text(header + "\nWhere is it?,depot" * 80)
    report = report_of(model, path)
    assert (report.problem_count, report.table.roles, report.table.is_guess) == (1, ["prompt", "answer"], True)
    assert report.table.rows == [["Where is it?", "depot"]] * 5
    columns = shlex.split(report.problems[0].fix.partition("--columns")[2].partition(";")[0])[0]
    expected = tokens_of(model, [{"prompt": "Where is it?", "completion": "depot"}] * 80)
    assert tokens_of(model, path, columns=columns) == expected


def test_texts_with_a_class_are_trained_as_texts_with_a_warning(model):
    with pytest.warns(
        match="has the column 'category' beside text: give --columns text=prompt,category=answer"
    ) as caught:
        assert tokens_of(model, [{"text": "Rain.", "category": "news"}]) == tokens_of(model, [{"text": "Rain."}])
    assert sum(str(warning.message).count("'category'") for warning in caught) == 1


@pytest.mark.parametrize(
    ("row", "prompts", "answer"),
    [
        (dict.fromkeys(["Category", "Question", "Best Answer", "Incorrect Answers"], "a"), ["Question"], "Best Answer"),
        ({"id": "7", "premise": "a", "hypothesis": "b", "label": 0}, ["premise", "hypothesis"], "label"),
        ({"text": "a", "label": 0, "label_text": "b"}, ["text"], "label_text"),
        ({"v1": "ham", "v2": "See you at the station at nine"}, ["v2"], "v1"),
        ({"query": "Ann is 7", "output": {"name": "Ann"}}, ["query"], "output"),
        ({"question": "Which?", "choices": ["a", "b"], "label": 1}, ["question", "choices"], "label"),
        ({"en": "Good morning", "de": "Einen guten Morgen"}, ["en"], "de"),
    ],
)
def test_roles_are_guessed_from_names_and_cells(row, prompts, answer):
    assert guess_roles([row]) == dict.fromkeys(prompts, "prompt") | {answer: "answer"}


@pytest.mark.parametrize(
    ("columns", "message"),
    [
        ("a=prompt,c=answer", "has no column 'c'"),
        ("a=prompt", "do not make an example"),
        ("a=answer,b=answer", "several columns"),
        ("a=prompt,b=anser", "is not allowed"),
        ("prompt=a", "is not allowed"),
        ("a=prompt,b=answer", "has bytes in a chosen column"),
    ],
)
def test_roles_that_do_not_fit_are_refused(model, columns, message):
    with pytest.raises(LocalError, match=message):
        tokens_of(model, [{"a": "x", "b": {"bytes": b"\x89PNG"}}], columns=columns)


def test_equal_errors_are_grouped_and_their_rows_can_be_left_out(model, tmp_path):
    path = tmp_path / "table.jsonl"
    rows = [{"question": "Why?", "answer": answer} for answer in (None, "So.", None, " ")]
    path.write_text("\n".join(['{"oops', *map(json.dumps, rows)]))
    _, group = report_of(model, path).problem_groups
    assert (group.message, group.count, group.places) == ("the column 'answer' is empty", 2, ["line 2", "line 4"])
    report = report_of(model, path, skip_invalid=True)
    assert (report.problem_count, report.examples, report.skipped_count) == (0, 1, 4)
    with pytest.warns(match=r"3 invalid rows are left out \(line 2, line 4, line 5\)"):
        assert tokens_of(model, path, skip_invalid=True) == tokens_of(model, rows[1:2])
    with pytest.raises(LocalError, match="has no valid row"):
        tokens_of(model, rows[:1], skip_invalid=True)
