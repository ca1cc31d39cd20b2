"""Ollama's names select one model among a repository's files."""

import pytest

from cyxnode.client.chat.naming import hub_model
from cyxnode.executor.gguf.published import parse_published, select_files
from cyxnode.protocol.errors import LocalError

SHARDS = ("Q8_0/m-Q8_0-00001-of-00002.gguf", "Q8_0/m-Q8_0-00002-of-00002.gguf")
FILES = [
    *SHARDS, "README.md", "m.q4_k_m.gguf", "m-Q6_K.gguf", "m-Q6_K_L.gguf", "m-UD-Q4_K_XL.gguf", "m-BF16.gguf",
    "mmproj-F16.gguf", "m.mmproj-Q8_0.gguf", "imatrix_m.gguf", "../m-Q2_K.gguf", "a-IQ2_XS.gguf", "b-IQ2_XS.gguf",
    "m-F32-00002-of-00002.gguf",
]  # fmt: skip


def selected(name, files=FILES):
    repository, tag = parse_published(name)
    return select_files(repository, files, tag)


@pytest.mark.parametrize(
    ("name", "files"),
    [
        ("hf.co/a/b", ("m.q4_k_m.gguf",)),
        ("HuggingFace.co/a/b:Latest", ("m.q4_k_m.gguf",)),
        ("hf.co/a/b:q6_k", ("m-Q6_K.gguf",)),
        ("hf.co/a/b:Q4_K_XL", ("m-UD-Q4_K_XL.gguf",)),
        ("hf.co/a/b:B-iq2_xs.gguf", ("b-IQ2_XS.gguf",)),
        ("hf.co/a/b:Q8_0", SHARDS),
        ("hf.co/a/b:m-Q8_0-00002-of-00002.gguf", SHARDS),
    ],
)
def test_a_tag_selects_a_model(name, files):
    assert selected(name) == files


def test_the_only_model_is_the_default():
    assert selected("hf.co/a/b", ["mmproj-Q4_K_M.gguf", "model.gguf"]) == ("model.gguf",)


@pytest.mark.parametrize(
    ("name", "problem"),
    [
        ("hf.co/a/b:F16", "no tag F16.*one of BF16, F32, IQ2_XS, Q4_K_M, Q6_K, Q6_K_L, Q8_0, UD-Q4_K_XL"),
        ("hf.co/a/b:IQ2_XS", "a-IQ2_XS.gguf, b-IQ2_XS.gguf"),
        ("hf.co/a/b:F32", "lacks m-F32-00001-of-00002.gguf"),
        ("hf.co/a/b:../m-Q2_K.gguf", "write hf.co/OWNER/REPO:TAG"),
        ("hf.co/a", "write hf.co/OWNER/REPO:TAG"),
    ],
)
def test_an_error_says_what_to_write(name, problem):
    with pytest.raises(LocalError, match=problem):
        selected(name)


def test_a_public_network_says_who_can_add_the_model():
    with pytest.raises(LocalError, match=r"members' network.*models add NAME --from hf\.co/a/b"):
        hub_model("hf.co/a/b", has_members=False)
