"""Variables and secrets from flags, from the environment and from dotenv files."""

import pytest

from cyxnode import LocalError
from cyxnode.extensions.scripts.buyer.variables import read_variables

FILE = "# comment\nexport A=1\nB = 'two # words'  # comment\n\nC=\"x=y\"\nD=a#b\nE=\nF=é # comment\nG= # comment\n"
FILE += 'I="two\nlines\\t$A"\n'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_a_dotenv_file_is_read_and_flags_override_it(tmp_path, monkeypatch, encoding, line_end):
    monkeypatch.setenv("H", "")
    (tmp_path / "file").write_bytes(FILE.replace("\n", line_end).encode(encoding))
    variables = read_variables(["A=a=b", "H"], tmp_path / "file", "env")
    assert variables.pop("I") == "two\nlines\t$A"
    assert variables == {"A": "a=b", "B": "two # words", "C": "x=y", "D": "a#b", "E": "", "F": "é", "G": "", "H": ""}


@pytest.mark.parametrize("line", ["hf_private", 'A="hf_private', "hf/private=", "A B=hf_private"])
def test_no_error_quotes_a_secret(tmp_path, line):
    (tmp_path / "file").write_text(f"OK=1\n\n{line}\n")
    with pytest.raises(LocalError, match="line 3") as file_error:
        read_variables([], tmp_path / "file", "secret")
    with pytest.raises(LocalError) as flag_error:
        read_variables(["hf_private"], None, "secret")
    assert "private" not in f"{file_error.value}{flag_error.value}"
