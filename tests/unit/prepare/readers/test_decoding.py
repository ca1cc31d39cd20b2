"""Bytes become the same text in any encoding that people save, and `?encoding=` overrules the guess."""

import pytest

from cyxnode.prepare.readers.chat_records import read_records
from cyxnode.prepare.readers.data_file import parse_file
from cyxnode.prepare.readers.decoding import open_text
from cyxnode.protocol.errors import LocalError

TOWNS = [
    ("cp1250", "Příbram Plzeň Děčín Brno"),
    ("cp1250", "Částka Měna Účet"),
    ("cp1250", "Łódź Kraków Białystok"),
    ("cp1250", "Győrújbarát Gödöllő Hűvösvölgy"),
    ("cp1254", "Gümüşhane Çankırı Düzce"),
    ("cp1257", "Šiauliai Kėdainiai Marijampolė Plungė Biržų"),
    ("cp1252", "Genève Besançon Orléans Nîmes"),
    ("cp1252", "m³ 20°C £5 Nº1 µg/m³"),
    ("cp1252", "Zürich Köln Gießen"),
    ("cp1254", "Muğla Aydın Eskişehir"),
    ("cp1252", "Ísafjörður Þórshöfn"),
]


@pytest.mark.parametrize(("encoding", "towns"), TOWNS)
def test_a_code_page_is_told_by_a_few_names_among_numbers(tmp_path, encoding, towns):
    text = "town;count\n" + "".join(f"{town};{n};\n" for n in range(30) for town in towns.split())
    (path := tmp_path / "a.csv").write_bytes(text.encode(encoding))
    assert {record.value["town"] for record in read_records(path)} == set(towns.split())


def text_and_notes(source):
    with open_text(data_file := parse_file(source)) as file:
        return file.read(), data_file.encoding_notes


def text_of(source):
    return text_and_notes(source)[0]


@pytest.mark.parametrize("towns", ["Genève Tromsø", "José £2", "café £1", "Coruña Málaga Cádiz"])
def test_the_note_shows_the_guessed_words_and_the_option_that_overrules_them(tmp_path, towns):
    text = "".join(f"{town};1\n" for town in towns.split())
    (path := tmp_path / "a.csv").write_bytes(text.encode("cp1252"))
    first_word = text_of(path).partition(";")[0]
    (note,) = text_and_notes(path)[1]
    assert repr(first_word) in note and "?encoding=cp1252" in note
    assert text_and_notes(f"{path}?encoding=cp1252") == (text, [])


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("town", ["Bern", "Łódź", "東京"])
def test_unicode_is_read_without_a_note(tmp_path, encoding, town):
    text = "town,count\r\n" + f"{town},12\r\n" * 9
    (path := tmp_path / "a.csv").write_bytes(text.encode(encoding))
    assert text_and_notes(path) == (text, [])


@pytest.mark.parametrize("encoding", ["utf-8", "cp1252"])
def test_the_only_accent_may_stand_at_the_end_of_a_large_file(tmp_path, encoding):
    text = "Bern,1\n" * 400_000 + "Zürich,2\n"
    (path := tmp_path / "a.csv").write_bytes(text.encode(encoding))
    assert text_of(path)[-16:] == "Bern,1\nZürich,2\n"


@pytest.mark.parametrize(
    ("name", "head", "line"), [("a.csv", "text,n\n", "{},1\n"), ("a.jsonl", "", '{{"text": "{}"}}\n')]
)
def test_a_code_page_that_shows_only_at_the_end_gets_its_note(tmp_path, name, head, line):
    (path := tmp_path / name).write_bytes(
        (head + line.format("Bern " * 200) * 3_000 + line.format("Zürich")).encode("cp1252")
    )
    *_, last = read_records(path)
    assert last.value["text"] == "Zürich" and "which gives 'Zürich'" in last.source_notes[-1]


def test_a_wrong_option_is_refused_with_the_line(tmp_path):
    (path := tmp_path / "a.csv").write_bytes("Bern\nZürich\n".encode("cp1252"))
    with pytest.raises(LocalError, match="line 2 is not in UTF-8"):
        text_of(f"{path}?encoding=utf8")


@pytest.mark.parametrize(
    "text",
    [
        "item,price\napple,£1.50\npear,£2.25\nplum,£3.10\n",
        "item,price\napple,¥34\npear,¥50\n",
        "item,Price (£)\napple,1.50\n",
        "size,area m²\n10½,20°\n9,±3\n",
        "item;price\napple;1,50\N{NO-BREAK SPACE}€\n",
    ],
)
def test_signs_alone_are_those_of_western_windows(tmp_path, text):
    (path := tmp_path / "a.csv").write_bytes(text.encode("cp1252"))
    assert text_of(path) == text


@pytest.mark.parametrize("town", ["Zürich", "東京", "£5"])
@pytest.mark.parametrize("count", [2, 5_000, 200_000])
def test_a_damaged_byte_in_utf8_is_refused_with_its_line(tmp_path, town, count):
    (path := tmp_path / "a.csv").write_bytes(f"{town},1\n".encode() * count + b"Gen\xe8ve,3\n")
    with pytest.raises(LocalError, match=f"line {count + 1} is not in UTF-8"):
        text_of(path)


@pytest.mark.parametrize(
    "line", ['<meta charset="windows-1251"> Zürich', "# coding: cp1250 é", "\x1b[1mé\x1b[0m", "é\0", "~{é~}", "€", "😀"]
)
def test_utf8_is_read_as_it_is_whatever_it_says(tmp_path, line):
    (path := tmp_path / "a.txt").write_bytes(f"{line}\n".encode())
    assert text_and_notes(path) == (f"{line}\n", [])


@pytest.mark.parametrize(("encoding", "towns"), [("cp1251", "Москва Новосибирск"), ("cp1253", "Αθήνα Θεσσαλονίκη")])
def test_a_code_page_is_found_below_many_rows_of_ascii(tmp_path, encoding, towns):
    text = "London,1\n" * 5_000 + "".join(f"{town},2\n" for town in towns.split())
    (path := tmp_path / "a.csv").write_bytes(text.encode(encoding))
    assert text_of(path) == text


@pytest.mark.parametrize("count", [50, 50_000])
def test_a_nul_among_ascii_is_utf8(tmp_path, count):
    text = "a,b\0\n" + "".join(f"{number},order of the day\n" for number in range(count)) + "3,é\n" * (count > 50)
    (path := tmp_path / "a.csv").write_bytes(text.encode())
    assert text_and_notes(path) == (text, [])
