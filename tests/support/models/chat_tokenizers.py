"""Real tokenizers of transformers around the chat templates of real models, with a vocabulary of bytes."""

import re
import warnings
from functools import cache
from itertools import groupby
from pathlib import Path

TEMPLATES = Path(__file__).with_name("chat_templates")
MERGES = [("Ċ", "Ċ"), ("Ċ", "Ġ"), ("Ġ", "a"), (".", "Ċ")]  # across the borders of an answer, as in real vocabularies
CONTROL_TOKEN = re.compile(
    r"<[|｜][\w▁]+[|｜]?>|<\w+\|>|</?(?:think|tool_call|assistant)>|<(?:start|end)_of_\w+>|\[/?INST\]"
)


@cache
def tokenizer_with(template):
    from tokenizers import Tokenizer, decoders, models, pre_tokenizers
    from transformers import PreTrainedTokenizerFast

    words = [*sorted(pre_tokenizers.ByteLevel.alphabet()), *map("".join, MERGES)]
    inner = Tokenizer(models.BPE({word: number for number, word in enumerate(words)}, MERGES))
    inner.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False, use_regex=False)
    inner.decoder = decoders.ByteLevel()
    tokenizer = PreTrainedTokenizerFast(tokenizer_object=inner, bos_token="<s>", eos_token="</s>")
    tokenizer.add_tokens(sorted(set(CONTROL_TOKEN.findall(template or ""))))
    tokenizer.chat_template = template
    return tokenizer


def tokenizer_of(family):
    return tokenizer_with((TEMPLATES / f"{family}.jinja").read_text(encoding="utf-8"))


def trained_texts(tokenizer, labels):
    """Each run of tokens that the loss falls on."""
    return [tokenizer.decode(list(run)) for trained, run in groupby(labels, lambda label: label != -100) if trained]


def user(content, **more):
    return {"role": "user", "content": content, **more}


def assistant(content, **more):
    return {"role": "assistant", "content": content, **more}


def tokens_and_notes(source, tokenizer=None, length=4096):
    """Read a source as `finetune` does, and return each sequence's masked tokens and the warnings, one a line."""
    from cyxnode.prepare.datasets.notes import DataWarning
    from cyxnode.prepare.finetuning.objectives import ObjectiveChoice
    from cyxnode.prepare.readers.load import load_tokens
    from cyxnode.prepare.spec import FinetuneSpec

    tokenizer = tokenizer_of("qwen2_5") if tokenizer is None else tokenizer
    with warnings.catch_warnings(record=True, action="always", category=DataWarning) as caught:
        stream = load_tokens(source, tokenizer, length, ObjectiveChoice(FinetuneSpec())).stream
    tokens = [stream.sequence(number).tolist() for number in range(len(stream))]
    return tokens, "\n".join(str(warning.message) for warning in caught)
