"""With `hold_out`, no prompt and no answer is in both the training and the validation set."""

import json
from itertools import groupby

import pytest

from cyxnode.prepare.datasets.eval_cases import TrainedPrompts
from cyxnode.prepare.finetuning.eval_data import read_cases
from cyxnode.prepare.spec import FinetuneSpec
from support.models.tiny_model import TEMPLATE, save_tiny_model

pytest.importorskip("peft")
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.torch.jit.script_method")]
ROWS = [{"prompt": f"say {number}", "completion": "yes"} for number in range(200)]
VARIANTS = [{"prompt": f"Say  {number}", "completion": "no"} for number in range(200)]


@pytest.fixture(scope="module")
def split(tmp_path_factory):
    from cyxnode.prepare.finetuning.lora import lora_job

    model = save_tiny_model(tmp_path_factory.mktemp("tiny"), layers=1)

    def numbers_and_data(rows, validation=None, hold_out=True):
        """Return the numbers in the training and in the validation examples, and the job's data."""
        job, _, _ = lora_job(model, rows, FinetuneSpec(hold_out=hold_out), {"validation": validation})
        return numbers_in(job.data.train, job.tokenizer), numbers_in(job.data.held_out, job.tokenizer), job.data

    return numbers_and_data


def numbers_in(batches, tokenizer):
    from cyxnode.executor.data.token_stream import ids_and_labels

    sequences = [] if batches is None else map(batches.stream.sequence, range(len(batches.stream)))
    texts = (tokenizer.decode(ids_and_labels(sequence)[0]) for sequence in sequences)
    return {int("".join(filter(str.isdigit, text))) for text in texts}


def test_a_tenth_is_held_out_with_its_duplicates_in_any_order(split):
    train, validation, data = split(ROWS + VARIANTS)
    assert (len(train), len(validation), train & validation) == (180, 20, set())
    assert {case.messages[0][1] for case in data.cases} == {f"say {number}" for number in validation}
    assert read_cases(ROWS + VARIANTS, FinetuneSpec(), len(validation))[0] == list(data.cases)  # as `eval --limit`
    assert split(ROWS[::-1])[1] == validation


def test_a_small_file_is_learnt_whole_and_holding_out_can_be_declined(split):
    train, validation, data = split(ROWS[:99] + VARIANTS[:9])
    assert (len(train), validation) == (99, set()) and "nothing is held out" in str(data.notes)
    assert len(split(ROWS[:100])[1]) == 10
    assert split(ROWS, 0)[1] == split(ROWS, hold_out=False)[1] == set()


def test_the_prompts_of_a_validation_file_are_left_out(split):
    assert split(ROWS[:8], VARIANTS[4:10])[:2] == (set(range(4)), set(range(4, 10)))


def test_texts_and_preference_pairs_are_kept_apart_too(split):
    texts = [{"text": row["prompt"]} for row in 2 * ROWS[:12]]
    pairs = [{"prompt": row["prompt"], "chosen": word, "rejected": "no"} for row in ROWS[:12] for word in ("a", "b")]
    for rows in texts, pairs:
        train, validation, _ = split(rows, 0.25)
        assert (len(train), len(validation), train & validation) == (9, 3, set())


def turns(chat, count=3, opening=()):
    """Return a chat whose answers are unique, after an opening that other chats may share."""
    texts = [*opening, *(f"{kind}{chat}.{turn}" for turn in range(count) for kind in "qa")]
    return [{"role": ("user", "assistant")[index % 2], "content": text} for index, text in enumerate(texts)]


def prefixes(messages):
    return [messages[:end] for end in range(2, len(messages) + 1, 2)]


def with_call(messages, chat):
    call = {"role": "assistant", "content": f"call{chat}", "tool_calls": [{"name": "find", "arguments": {"n": chat}}]}
    return [{"role": "user", "content": f"find {chat}"}, call, {"role": "tool", "content": "ok"}, *messages[1:]]


def with_system(messages, text):
    return [{"role": "system", "content": text}, *messages]


GREETING = ("Hi", "Hello!")
LAYOUTS = {
    "a record per turn": lambda chat: prefixes(turns(chat)),
    "whole chats that open alike": lambda chat: [turns(chat + 100 * copy, 2, GREETING) for copy in range(3)],
    "a record per turn that opens alike": lambda chat: prefixes(turns(chat, opening=GREETING)),
    "sliding windows": lambda chat: [turns(chat, 4)[start : start + 4] for start in (0, 2, 4)],
    "chats and their single turns": lambda chat: [turns(chat), turns(chat)[2:4], turns(chat)[4:]],
    "system prompts": lambda chat: [with_system(turns(chat, 1), f"Be {word}") for word in ("kind", "brief", "calm")],
    "long answers to one request": lambda chat: [
        with_system(turns(0, 0, ("Go on", f"It is the story {chat}")), f"{word} {chat}") for word in ("a", "b", "c")
    ],
    "tool calls": lambda chat: [with_call(turns(chat), chat)[:end] for end in (2, 4, 6)],
    "prompt and completion": lambda chat: [
        {"prompt": messages[:-1], "completion": messages[-1:]} for messages in prefixes(turns(chat))
    ],
    "preference pairs": lambda chat: [
        {"prompt": with_system(turns(chat)[:1], word), "chosen": f"a{chat}", "rejected": f"{word}{chat}"}
        for word in ("kind", "brief", "calm")
    ],
    "texts": lambda chat: [{"text": text} for text in (f"text {chat}", f"text {chat}", f"Text  {chat}\n")],
}


def answers_in(batches, tokenizer):
    """Return every run of labelled tokens as text, without case and spaces."""
    sequences = map(batches.stream.sequence, range(len(batches.stream)))
    runs = (run for tokens in sequences for is_trained, run in groupby(tokens, lambda id: id >= 0) if is_trained)
    return {"".join(tokenizer.decode(list(run)).lower().split()) for run in runs}


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return save_tiny_model(tmp_path_factory.mktemp("model"), layers=1)


@pytest.fixture(scope="module")
def tokenizer(model):
    from cyxnode.prepare.readers.chats import tokenizer_of

    tokenizer = tokenizer_of(model)
    tokenizer.chat_template = TEMPLATE.replace("<|end|>", "{{ message.tool_calls or '' }}<|end|>")
    return tokenizer


def job_of(model, data, validation=None, **settings):
    from cyxnode.prepare.finetuning.lora import lora_job

    return lora_job(model, data, FinetuneSpec(**settings), {"validation": validation})[0]


@pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")
@pytest.mark.parametrize("source", ["a tenth", "a fraction", "a fraction alone", "its own split", "another file"])
@pytest.mark.parametrize("layout", LAYOUTS)
def test_no_held_out_answer_is_a_training_token(tokenizer, tmp_path, layout, source):
    from cyxnode.prepare.finetuning.holding_out import PromptIndex, hold_out, keep_apart, split_fraction
    from cyxnode.prepare.finetuning.lora import tokenize_source
    from cyxnode.prepare.finetuning.objectives import ObjectiveChoice

    def tokenized(data):
        choice = ObjectiveChoice(FinetuneSpec())
        index = PromptIndex(choice.rules)
        return tokenize_source(data, tokenizer, 256, choice, index), index

    chats = 100 if (source, layout) == ("a tenth", "texts") else 34 if source == "a tenth" else 12
    rows = [row for chat in range(chats) for row in LAYOUTS[layout](chat)]
    rows = [{"messages": row} if isinstance(row, list) else row for row in rows]
    for name, part in ("train", rows[:-8] + rows[-7::2]), ("validation", rows[-8::2]):
        (tmp_path / f"{name}.jsonl").write_text("\n".join(map(json.dumps, part)))
    split = {
        "a tenth": lambda: hold_out(*tokenized(rows), None),
        "a fraction": lambda: hold_out(*tokenized(rows), 0.25),
        "a fraction alone": lambda: split_fraction(tokenized(rows)[0], 0.25),
        "its own split": lambda: hold_out(*tokenized(tmp_path), None),
        "another file": lambda: keep_apart(
            *tokenized(tmp_path / "train.jsonl"), *tokenized(tmp_path / "validation.jsonl")
        ),
    }[source]()
    trained = answers_in(split.train, tokenizer)
    held_out = answers_in(split.validation, tokenizer)
    assert held_out and not held_out & trained
    assert len(trained) > 2 * len(held_out)
    assert {"".join(case.expected.lower().split()) + "<|end|>" for case in split.cases} <= held_out


def test_a_fraction_keeps_the_turns_of_a_chat_together_without_hold_out(model):
    job = job_of(model, [messages for chat in range(8) for messages in prefixes(turns(chat))], 0.25)
    assert not answers_in(job.data.train, job.tokenizer) & answers_in(job.data.held_out, job.tokenizer)
    assert "6 of 24 examples are held out, and none of their prompts is trained on" in job.data.notes


def test_a_long_chat_with_a_record_per_turn_still_gives_a_validation_set(model):
    job = job_of(model, prefixes(turns(0, 12)), 0.25, hold_out=True)
    assert answers_in(job.data.held_out, job.tokenizer) == {f"a0.{turn}<|end|>" for turn in (9, 10, 11)}
    assert "27 answers" in str(job.data.notes)


@pytest.mark.parametrize("opening", ["", "It is of the class "])
def test_classes_of_texts_in_the_system_prompt_are_not_taken_for_copies(model, opening):
    rows = [with_system(turns(0, 0, ("Classify", opening + "ab"[row % 2])), f"Text {row}") for row in range(100)]
    assert len(job_of(model, rows, hold_out=True).data.cases) == 10


def test_without_hold_out_a_validation_file_is_kept_and_its_overlap_is_named(model):
    data = job_of(model, ROWS[:8], ROWS[6:10]).data
    assert (len(data.train.stream), len(data.held_out.stream)) == (8, 4)
    assert "2 of 4 validation examples have an answer that is also trained on" in str(data.notes)


def test_eval_of_the_training_file_asks_only_the_held_out_prompts(model):
    rows = [messages for chat in range(40) for messages in prefixes(turns(chat))]
    data = job_of(model, rows, hold_out=True).data
    draw = read_cases(rows, FinetuneSpec(), 200, TrainedPrompts(data.trained_keys))
    assert draw.cases == list(data.cases) and len(draw.cases) == 12
    assert draw.notes == ["108 of 120 distinct prompts are left out, since the adapter was trained on them"]
