"""The invite file's format."""

from hashlib import sha256

import pytest
from msgspec.structs import replace

from cyxnode.client.network.invite import parse_invite, read_invite, sign_invite
from cyxnode.protocol.errors import LocalError
from support.network.invite_world import AUTHORITY, SAMPLE

RAW = sign_invite(SAMPLE, AUTHORITY)
TEXT = RAW.decode()


def test_version_1_keeps_its_signature_and_fingerprint():
    assert sha256(RAW.splitlines()[-1]).hexdigest()[:16] == "0f045c235ce05f91"
    assert SAMPLE.fingerprint == "d3f5-7544-a8ea-ad2a-349d-0625-e15d-969d"


@pytest.mark.parametrize(
    "raw",
    [
        RAW,
        RAW.replace(b"\n", b"\r\n"),
        RAW.replace(b"\n", b"\r"),
        TEXT.encode("utf-8-sig"),
        TEXT.encode("utf-16"),
        "\n\n  ".join(reversed(TEXT.replace("[\n", "[").replace(",\n", ",").splitlines())).encode(),
    ],
)
def test_an_invite_survives_editors_and_mail(raw):
    assert parse_invite(raw, "file") == SAMPLE


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("8899", "8898", "was changed after it was signed"),
        ("min_jurors = 3", "min_jurors = 4", "was changed after it was signed"),
        ("faucet = true", "faucet = false", "was changed after it was signed"),
        ("min_jurors = 3", "min_jurors = -1", "is damaged.*min_jurors"),
        ("min_jurors = 3", "min_jurors = 3\nsandbox = 'none'", "unknown field `sandbox`"),
        ("min_jurors = 3", "min_jurors = 3\nmin_jurors = 9", "incomplete or damaged"),
        ("version = 4", "version = 5\nfuture = 1", "format version 5.*upgrade cyxnode"),
        ("version = 4", "version = true", "its version is True"),
        ("cyxnode invite", "cyxnode receipt", "is not a cyxnode invite"),
        ("Zoë", "\\u001b[2J", "not a valid network name"),
        ("http://", "file://", "is damaged: rpc"),
    ],
)
def test_a_changed_invite_is_refused(old, new, message):
    with pytest.raises(LocalError, match=message):
        parse_invite(TEXT.replace(old, new).encode(), "file")


@pytest.mark.parametrize("changes", [{"sequence": 7}, {"min_jurors": 0}])
def test_the_newest_version_is_written(changes):
    raw = sign_invite(invite := replace(SAMPLE, **changes), AUTHORITY)
    assert b"version = 4" in raw and parse_invite(raw, "file") == invite
    with pytest.raises(LocalError, match="was changed after it was signed"):
        parse_invite(raw.replace(b"sequence = 7", b"").replace(b"jurors = 0", b"jurors = 1"), "file")


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("a" + ".a" * 3_000 + " = 1", "dotted name of more than 16 parts"),
        ("[a" + ' . "a"' * 3_000 + "]", "dotted name of more than 16 parts"),
        ("a = {a" + ".'a'" * 3_000 + " = 1}", "dotted name of more than 16 parts"),
        ("a = " + "[" * 30_000, "nested too deeply"),
        (f"[{'a' * 30_000}]\n" * 2, "Cannot declare"),
        ("version = 0x" + "f" * 60_000 + "\nsignature = ''", "is damaged"),
    ],
    ids=range(6),
)
def test_a_costly_file_is_refused_in_one_short_line(content, message):
    with pytest.raises(LocalError, match=message) as raised:
        parse_invite(f'kind = "cyxnode invite"\n{content}'.encode(), "file")
    assert len(str(raised.value)) < 400


def test_every_truncation_is_refused():
    for size in range(len(RAW) - 1):
        with pytest.raises(LocalError, match=r"incomplete|is empty|is not a cyxnode invite"):
            parse_invite(RAW[:size], "file")


@pytest.mark.parametrize(
    "content", [b"[1, 2, 3]", b'{"kind": 1}', b"[run]\nrate = 1", b"\xff\0" * 9, RAW + b"#" * 70_000]
)
def test_another_kind_of_file_is_named(tmp_path, content):
    (path := tmp_path / "other").write_bytes(content)
    with pytest.raises(LocalError, match="other is not a cyxnode invite"):
        read_invite(path)


def test_the_access_token_is_not_in_the_repr():
    assert "0123456789abcdef" not in repr(SAMPLE)
