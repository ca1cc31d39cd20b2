"""Ollama's names select one model among a repository's files."""

import pytest

from cyxnode.extensions.serving.buyer.chat.naming import hub_model
from cyxnode.extensions.serving.gguf.published import parse_published, select_files, select_projector
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.network_policy import NetworkPolicy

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
    ("tag", "stems"),  # The first file is the right one.
    [
        ("latest", "gpt-oss-20b-MXFP4 eagle3-gpt-oss-20b-BF16 eagle3-gpt-oss-20b-Q8_0"),
        ("Q8_0", "m-Q8_0 dflash-m-Q8_0 DSpark-m-Q8_0 mtp-m-Q8_0 MTP/m-Q8_0-MTP m-mtp-Q8_0 m-eagle3-Q8_0"),
        ("latest", "m-Q8_0 MTP/m-Q4_K_M-MTP"),
        ("Q8_0", "m-MTP-Q8_0 m-Q4_K_M"),  # a whole model that has kept its layers for multi-token prediction
        ("Q8_0", "m-mtp-Q8_0 m-mtp-Q4_K_M"),
        ("m-mtp-Q8_0.gguf", "m-mtp-Q8_0 m-Q8_0"),
        ("latest", "m-UD-Q4_K_M m-Q4_K_S m-UD-Q6_K m-Q8_0"),
        ("latest", "m-Q4_K_M m-UD-Q4_K_M"),
    ],
)
def test_a_tag_passes_over_draft_models_and_accepts_dynamic_quantisations(tag, stems):
    files = [f"{stem}.gguf" for stem in stems.split()]
    assert selected(f"hf.co/a/b:{tag}", files) == (files[0],)


def test_a_drafts_quantisation_is_no_tag():
    with pytest.raises(LocalError, match=r"no tag BF16.*one of MXFP4\)"):
        selected("hf.co/a/b:BF16", ["m-MXFP4.gguf", "eagle3-m-BF16.gguf", "MTP/m-BF16-MTP.gguf"])


@pytest.mark.parametrize(
    ("paths", "projector"),
    [
        ("mmproj-BF16.gguf mmproj-F16.gguf mmproj-F32.gguf", "mmproj-F16.gguf"),
        ("m.mmproj-f16.gguf m.mmproj-Q8_0.gguf", "m.mmproj-Q8_0.gguf"),
        ("mmproj-Q8_0.gguf 4b/mmproj.gguf", "4b/mmproj.gguf"),
        ("4/mmproj.gguf 4b/other/mmproj.gguf ../mmproj.gguf mmproj.md", None),
    ],
)
def test_the_nearest_and_smallest_projector_belongs_to_a_model(paths, projector):
    assert select_projector(paths.split(), "4b/m-Q4_K_M.gguf") == projector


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
    with pytest.raises(LocalError, match=r"member list.*models add NAME --from hf\.co/a/b"):
        hub_model("hf.co/a/b", NetworkPolicy())
