"""Special tokens come once, and text that the data masks is never learnt."""

import json
import warnings

import pytest

from cyxnode.prepare.readers.chats import chat_pieces
from cyxnode.protocol.errors import LocalError
from support.models.chat_tokenizers import assistant, tokenizer_of, tokenizer_with, trained_texts, user

pytest.importorskip("transformers")


def encoded(tokenizer, *records):
    (columns,) = chat_pieces(list(records), tokenizer)
    return columns["input_ids"][0].tolist(), columns["labels"][0].tolist(), " ".join(columns.notes)


def base_tokenizer(frame):
    from copy import deepcopy

    from tokenizers import processors

    tokenizer = deepcopy(tokenizer_with(None))
    special = [("<s>", tokenizer.bos_token_id), ("</s>", tokenizer.eos_token_id)]
    tokenizer.backend_tokenizer.post_processor = processors.TemplateProcessing(single=frame, special_tokens=special)
    return tokenizer


def by_trl(tokenizer, record, folder):
    with warnings.catch_warnings(action="ignore"):
        trl = pytest.importorskip("trl")
        from datasets import Dataset
        from transformers import LlamaConfig, LlamaForCausalLM

        sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1}
        model = LlamaForCausalLM(LlamaConfig(vocab_size=len(tokenizer), **sizes))
        settings = trl.SFTConfig(str(folder), use_cpu=True, bf16=False, report_to=[])
        trainer = trl.SFTTrainer(model, settings, train_dataset=Dataset.from_list([record]), processing_class=tokenizer)
    return trainer.train_dataset[0]["input_ids"], trainer.train_dataset[0]["labels"]


def test_a_completion_has_the_tokens_of_trl_whoever_has_added_the_special_ones(tmp_path):
    prompt = "Tide? "
    completion = "at noon."
    expected = by_trl(base_tokenizer("<s> $A"), {"prompt": prompt, "completion": completion}, tmp_path)
    for frame in "<s> $A", "<s> $A </s>":
        for begin, end in ("", ""), ("<s>", ""), ("", "</s>"), ("<s>", "</s>\n"):
            record = {"prompt": begin + prompt, "completion": completion + end}
            assert encoded(base_tokenizer(frame), record)[:2] == expected, (frame, record)


@pytest.mark.parametrize(("family", "end"), [("smollm2", "<|im_end|>"), ("qwen2_5", "<|im_end|>"), ("mistral", "</s>")])
def test_what_the_template_has_written_already_is_not_written_again(family, end):
    tokenizer = tokenizer_of(family)
    messages = [user("Tide?"), assistant("Low.")]
    expected = tokenizer.apply_chat_template(messages, return_dict=False)
    begin = "<s>" if expected[0] == tokenizer.bos_token_id else ""
    tokens, _, notes = encoded(tokenizer, {"messages": [user(f"{begin}Tide?"), assistant(f"Low.{end}\n")]})
    assert tokens == expected and "token is removed" in notes
    prompt = tokenizer.apply_chat_template(messages[:1], tokenize=False, add_generation_prompt=True)
    for record in (
        {"prompt": prompt, "completion": "Low."},
        {"prompt": prompt.removeprefix("<s>"), "completion": f"Low.{end}"},
    ):
        tokens, labels, notes = encoded(tokenizer, record)
        assert tokenizer.decode(tokens) == f"{prompt}Low.{end}" and trained_texts(tokenizer, labels) == [f"Low.{end}"]
        assert "not applied again" in notes
    assert "special tokens" in encoded(tokenizer, {"messages": [user(prompt), assistant("Low.")]})[2]


def part(text, **marks):
    return {"type": "text", "text": text, **marks}


OFF = [
    *({key: value} for key in ("weight", "train", "loss", "loss_mask", "step_loss_mask") for value in (0, False, "0")),
    {"masked": True}, {"mask": True}, {"loss_scale": 0.0}, {"Train": "False"},
]  # fmt: skip
SPANS = [{"begin_offset": 0, "end_offset": 5, "train": False}, {"begin_offset": 6, "end_offset": 10, "train": True}]


def test_a_masked_message_is_context_only():
    tokenizer = tokenizer_of("smollm2")
    for marks in OFF:
        for wrong in assistant("Wrong.", **marks), assistant([part("Wrong.", **marks)]):
            messages = [user("Tide?"), wrong, user("Sure?"), assistant("Low.", weight="1")]
            tokens, labels, _ = encoded(tokenizer, {"messages": messages})
            assert "Wrong." in tokenizer.decode(tokens)
            assert trained_texts(tokenizer, labels) == ["Low.<|im_end|>\n"], wrong


def test_any_other_mask_is_refused_with_its_row():
    answers = [assistant([part("Wrong.", **marks), part(" Low.")]) for marks in OFF]
    answers += [assistant("Wrong. Low.", train_detail=spans) for spans in (SPANS, SPANS[1:], json.dumps(SPANS))]
    answers += [assistant("Wrong.", **marks) for marks in ({"mask": 1}, {"label": 0}, {"skip_loss": True})]
    records = [{"messages": [user("Tide?"), answer]} for answer in answers]
    columns = [*OFF, {"kto_tag": 0}, {"rejected_response": "x"}, {"loss_mask": [0, 0]}]
    columns += [{"label": value} for value in (0, "0", "FALSE", 0.0, -1)]
    records += [{"prompt": "Tide?", "completion": "Wrong.", **marks} for marks in columns]
    for record in records:
        with pytest.raises(LocalError, match="row 2"):
            encoded(tokenizer_of("smollm2"), {"prompt": "Tide?", "completion": "Low.", "label": 1}, record)


@pytest.mark.parametrize("classes", [2, 3])
def test_a_label_that_numbers_the_answers_is_no_verdict(classes):
    records = [{"prompt": f"Text {at}", "completion": "abc"[at % classes], "label": at % classes} for at in range(4)]
    assert "not used: 'label'" in encoded(tokenizer_of("smollm2"), *records)[2]


@pytest.mark.parametrize(("row", "note"), [(",High.", "empty prompt"), ("Tide?,NA", "missing value")])
def test_a_missing_cell_is_reported_with_its_line(tmp_path, row, note):
    (path := tmp_path / "chats.csv").write_text(f"prompt,completion\nTide?,Low.\n{row}\n")
    (first_note,) = next(chat_pieces(path, tokenizer_of("smollm2"))).notes
    assert "(line 3)" in first_note and note in first_note


def test_a_repeated_header_is_no_conversation(tmp_path):
    (path := tmp_path / "chats.csv").write_bytes("prompt,completion\nTide?,Low.\n".encode("utf-8-sig") * 2)
    piece = next(chat_pieces(path, tokenizer_of("smollm2")))
    assert piece.rows == 2 and any("the repeated header in line 3" in note for note in piece.notes)
