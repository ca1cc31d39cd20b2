"""Embedding models converted to GGUF give the same output in llama.cpp as in transformers, with their own pooling.

The tests use a small untrained BERT and, if a hub is reachable, all-MiniLM-L6-v2 and a multilingual tokenizer.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from cyxnode.extensions.serving.backends.llama import LlamaInference
from cyxnode.extensions.serving.gguf.location import gguf_file
from cyxnode.extensions.serving.models.adding import try_draft
from cyxnode.extensions.serving.models.kinds.llama import LlamaSource, draft_gguf
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.language_model import ModelFiles
from support.models.byte_gguf import respond, serving
from support.models.inference_models import EXAMPLES, answers, ask
from support.models.small_model import EMBEDDER, small_gguf

torch = pytest.importorskip("torch")
transformers = pytest.importorskip("transformers", reason="needs the extra finetune")
pytest.importorskip("gguf", reason="needs the extra llama")
pytest.importorskip("xllamacpp", reason="needs the extra llama")
pytestmark = pytest.mark.slow

TEXTS = (
    "A harbour at night",
    "It's 1234 o'clock,\n\n  they'LL say…  naïve 漢字 🦆",
    "한국어 Ünïcödé x\u0301y [SEP] ẞ $5+a",
)
POOLINGS = ("cls_token", "mean_tokens", "max_tokens")


SHAPE = {"hidden_size": 64, "intermediate_size": 96, "num_hidden_layers": 2, "num_attention_heads": 4}
SHAPE |= {"max_position_embeddings": 96, "initializer_range": 0.4}


def save_bert(folder: Path, pooling: str = "mean_tokens", *modules: str) -> tuple[Any, Any]:
    """Save an untrained BERT as sentence-transformers does. The vocabulary is fixed, since a trained one would vary."""
    from tokenizers.implementations import BertWordPieceTokenizer

    text = (EXAMPLES / "tiny_lm.txt").read_text().lower()
    letters = sorted({*text} - {*" \n"})
    common = Counter(re.findall("[a-z]{2,}", text)).most_common(100)
    pieces = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *letters, *(f"##{one}" for one in letters), *dict(common)]
    pieced = BertWordPieceTokenizer({piece: number for number, piece in enumerate(pieces)})
    words = transformers.BertTokenizerFast(tokenizer_object=pieced._tokenizer)
    return save(folder, transformers.BertModel, words, pooling, *modules), words


def save(folder: Path, kind: Any, words: Any, pooling: str, *modules: str) -> Any:
    """Save an untrained model of `kind` with a tokenizer. RoBERTa gets more embedding rows than tokens."""
    torch.manual_seed(3)
    model = kind(kind.config_class(vocab_size=len(words) + 7 * ("Roberta" in kind.__name__), **SHAPE)).eval()
    model.save_pretrained(folder)
    words.save_pretrained(folder)
    (folder / "1_Pooling").mkdir()
    names = ["Transformer", "Pooling", *modules]
    for name, content in {
        "modules.json": [{"type": f"sentence_transformers.models.{one}", "path": "", "idx": 0} for one in names],
        "sentence_bert_config.json": {"max_seq_length": 64},
        "1_Pooling/config.json": {f"pooling_mode_{one}": one == pooling for one in POOLINGS},
    }.items():
        (folder / name).write_text(json.dumps(content))
    return model


@pytest.mark.parametrize("quantisation", ["F32", "F16"])
@pytest.mark.parametrize(("pooling", "modules"), [("mean_tokens", ("Normalize",)), ("cls_token", ())])
async def test_bert_embeddings_match_transformers(
    quantisation: str, pooling: str, modules: tuple[str, ...], tmp_path: Path
) -> None:
    model, words = save_bert(tmp_path / "bert", pooling, *modules)
    path = gguf_file(str(tmp_path / "bert"), tmp_path, print, quantisation)
    files = _files(path)
    assert files.manifest.context_length == 64, "as long as its texts may be"
    await same_vectors(files, model, words, 64, pooling, scaled=bool(modules))


async def test_minilm_embeddings_match_transformers() -> None:
    files = _files(small_gguf("F16", EMBEDDER))
    words = transformers.AutoTokenizer.from_pretrained(EMBEDDER)
    model = transformers.AutoModel.from_pretrained(EMBEDDER, dtype=torch.float32).eval()
    await same_vectors(files, model, words, 384, "mean_tokens", scaled=True)


@pytest.mark.long
async def test_xlm_roberta_embeddings_match_transformers(tmp_path: Path) -> None:
    try:
        words = transformers.AutoTokenizer.from_pretrained("FacebookAI/xlm-roberta-base")
    except OSError as error:
        pytest.skip(f"NO TOKENIZER HERE: {error}")
    model = save(tmp_path / "many", transformers.XLMRobertaModel, words, "mean_tokens")
    files = _files(gguf_file(str(tmp_path / "many"), tmp_path, print, "F32"))
    assert files.manifest.context_length == 64
    await same_vectors(files, model, words, 64, "mean_tokens", scaled=False)


async def same_vectors(
    files: ModelFiles, model: Any, words: Any, dimensions: int, pooling: str, *, scaled: bool
) -> None:
    task = InferTask(prompts=TEXTS, dimensions=dimensions)
    for text, answer in zip(TEXTS, await answers(LlamaInference(), files, task), strict=True):
        tokens = words(text, return_tensors="pt")
        assert answer.prompt_tokens == tokens["input_ids"].shape[1]
        with torch.no_grad():
            states = model(**tokens).last_hidden_state[0].numpy()
        due = states[0] if pooling == "cls_token" else states.mean(0)
        embedding = np.frombuffer(answer.vector, "<f4")
        length = np.linalg.norm(due)
        assert due @ embedding / length / np.linalg.norm(embedding) > 0.9999
        assert np.linalg.norm(embedding) == pytest.approx(1 if scaled else length, rel=0.001)


async def test_an_embedding_model_passes_its_trial_and_refuses_invalid_requests(tmp_path: Path) -> None:
    save_bert(tmp_path / "bert")
    path = gguf_file(str(tmp_path / "bert"), tmp_path, print)
    messages = list[str]()
    draft = await try_draft(draft_gguf("x", path, 0), LlamaSource(), messages.append)
    assert "".join(messages) == "an embedding of 64 dimensions" and draft.record.tokens_per_s_micro > 0
    files = _files(path)
    texts = InferTask(prompts=("night " * 99,), dimensions=64)
    async with serving(files) as model:
        tokens = InferTask(prompts=("2 5 3",), dimensions=64, tokenized=True)
        with pytest.raises(LocalError, match="has token id 999999"):
            await respond(model, InferTask(prompts=("2 999999",), dimensions=64, tokenized=True))
        assert (await respond(model, tokens)).prompt_tokens == 3
    with pytest.raises(LocalError, match="context of the model is 64"):
        await answers(LlamaInference(), files, texts)
    with pytest.raises(LocalError, match="requests words"):
        await answers(LlamaInference(), files, ask("Hello"))


@pytest.mark.parametrize(
    ("name", "text", "problem"),
    [
        ("modules.json", None, "has no pooling configuration for embeddings"),
        ("modules.json", '[{"type": "a.Transformer"}, {"type": "a.Dense"}]', "unsupported modules: Transformer, Dense"),
        ("1_Pooling/config.json", '{"pooling_mode_max_tokens": true}', "pooling is pooling_mode_max_tokens"),
        ("tokenizer.json", '{"model": {"type": "WordLevel", "vocab": {}}}', "has the unsupported type 'WordLevel'"),
        ("tokenizer.json", '{"model": {"type": "Unigram", "vocab": [["<s>", 0]]}}', "tokenizer does not fit"),
    ],
)
def test_an_encoder_that_llama_cpp_cannot_run_is_refused(
    name: str, text: str | None, problem: str, tmp_path: Path
) -> None:
    save_bert(tmp_path / "bert")
    (tmp_path / "bert" / name).unlink()
    if text is not None:
        (tmp_path / "bert" / name).write_text(text)
    with pytest.raises(LocalError, match=problem) as caught:
        gguf_file(str(tmp_path / "bert"), tmp_path, print)
    assert caught.value.field == "from"


def _files(path: Path) -> ModelFiles:
    return ModelFiles(draft_gguf("x", path, 1).record.manifest, path=str(path))
