"""Models that make vectors, written as GGUF files, give in llama.cpp what they give in transformers with the pooling
that their own files name: a small untrained BERT; and, where there is a hub, all-MiniLM-L6-v2 and the tokenizer of
models that know many languages."""

from __future__ import annotations

import json
import re
from collections import Counter
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from cyxnode.executor.gguf.location import gguf_file
from cyxnode.executor.serving.backends.llama import LlamaInference
from cyxnode.executor.serving.models.adding import try_draft
from cyxnode.executor.serving.models.kinds.llama import LlamaSource, draft_gguf
from cyxnode.executor.text.model import ModelFiles
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import InferTask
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
    """An untrained one, as sentence-transformers saves it. A trained vocabulary would differ from run to run."""
    from tokenizers.implementations import BertWordPieceTokenizer

    text = (EXAMPLES / "tiny_lm.txt").read_text().lower()
    letters, common = sorted({*text} - {*" \n"}), Counter(re.findall("[a-z]{2,}", text)).most_common(100)
    pieces = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *letters, *(f"##{one}" for one in letters), *dict(common)]
    pieced = BertWordPieceTokenizer({piece: number for number, piece in enumerate(pieces)})
    words = transformers.BertTokenizerFast(tokenizer_object=pieced._tokenizer)
    return save(folder, transformers.BertModel, words, pooling, *modules), words


def save(folder: Path, kind: Any, words: Any, pooling: str, *modules: str) -> Any:
    """An untrained model of that `kind`, with a tokenizer; some have more places than tokens."""
    torch.manual_seed(3)
    model = kind(kind.config_class(vocab_size=len(words) + 7 * ("Roberta" in kind.__name__), **SHAPE)).eval()
    model.save_pretrained(folder)
    words.save_pretrained(folder)
    (folder / "1_Pooling").mkdir()
    names = ["Transformer", "Pooling", *modules]
    for name, said in {
        "modules.json": [{"type": f"sentence_transformers.models.{one}", "path": "", "idx": 0} for one in names],
        "sentence_bert_config.json": {"max_seq_length": 64},
        "1_Pooling/config.json": {f"pooling_mode_{one}": one == pooling for one in POOLINGS},
    }.items():
        (folder / name).write_text(json.dumps(said))
    return model


@pytest.mark.parametrize("quantisation", ["F32", "F16"])
@pytest.mark.parametrize(("pooling", "modules"), [("mean_tokens", ("Normalize",)), ("cls_token", ())])
async def test_a_bert_gives_the_same_in_both(
    quantisation: str, pooling: str, modules: tuple[str, ...], tmp_path: Path
) -> None:
    model, words = save_bert(tmp_path / "bert", pooling, *modules)
    path = gguf_file(str(tmp_path / "bert"), tmp_path, print, quantisation)
    files = _files(path)
    assert files.manifest.context_length == 64, "as long as its texts may be"
    await same_vectors(files, model, words, 64, pooling, scaled=bool(modules))


async def test_minilm_gives_the_same_in_both() -> None:
    files = _files(small_gguf("F16", EMBEDDER))
    words = transformers.AutoTokenizer.from_pretrained(EMBEDDER)
    model = transformers.AutoModel.from_pretrained(EMBEDDER, dtype=torch.float32).eval()
    await same_vectors(files, model, words, 384, "mean_tokens", scaled=True)


@pytest.mark.long
async def test_one_of_many_languages_gives_the_same_in_both(tmp_path: Path) -> None:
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
        due, made = states[0] if pooling == "cls_token" else states.mean(0), np.frombuffer(answer.vector, "<f4")
        length = np.linalg.norm(due)
        assert due @ made / length / np.linalg.norm(made) > 0.9999
        assert np.linalg.norm(made) == pytest.approx(1 if scaled else length, rel=0.001)


async def test_it_is_tried_as_others_are_and_says_what_it_cannot(tmp_path: Path) -> None:
    save_bert(tmp_path / "bert")
    path, said = gguf_file(str(tmp_path / "bert"), tmp_path, print), list[str]()
    draft = await try_draft(draft_gguf("x", path, 0), LlamaSource(), said.append)
    assert "".join(said) == "an embedding of 64 dimensions" and draft.record.tokens_per_s_micro > 0
    files, texts = _files(path), InferTask(prompts=("night " * 99,), dimensions=64)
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
def test_what_llama_cpp_could_not_do_is_refused(name: str, text: str | None, problem: str, tmp_path: Path) -> None:
    save_bert(tmp_path / "bert")
    (tmp_path / "bert" / name).unlink()
    if text is not None:
        (tmp_path / "bert" / name).write_text(text)
    with pytest.raises(LocalError, match=problem) as caught:
        gguf_file(str(tmp_path / "bert"), tmp_path, print)
    assert caught.value.field == "from"


def _files(path: Path) -> ModelFiles:
    return ModelFiles(draft_gguf("x", path, 1).record.manifest, path=str(path))
