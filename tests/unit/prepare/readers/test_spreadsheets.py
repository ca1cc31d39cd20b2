"""Excel files, Windows code pages, folders of splits and ZIP archives, as records and as tables."""

import io
import zipfile
from datetime import date

import pytest
from openpyxl import Workbook
from PIL import Image

from cyxnode.prepare.readers import archives, compression
from cyxnode.prepare.readers.chat_records import read_records
from cyxnode.prepare.readers.data_file import parse_file
from cyxnode.prepare.readers.load import load
from cyxnode.prepare.readers.rows.workbook import Sheets, list_sheets
from cyxnode.prepare.readers.sources import source_hash, source_name
from cyxnode.protocol.errors import LocalError

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")
SENTENCES = [
    ("cp1252", "It\u2019s in the café"),
    ("cp1252", "São Paulo and Zürich cost 5 € or £4 at 20 °C"),
    ("cp1252", "Où est la bibliothèque ? Elle est près de l'hôtel."),
    ("cp1250", "Gdzie jest moja przesyłka? Paczka została wysłana i będzie u Państwa w piątek."),
    ("cp1250", "Kde je můj balík? Zásilka přijde ve čtvrtek. Děkujeme za trpělivost a přejeme pěkný den."),
    ("cp1251", "Где моя посылка? Она была отправлена вчера и придёт в пятницу."),
    ("cp1253", "Πού είναι το δέμα μου? Στάλθηκε χθες και θα φτάσει την Παρασκευή."),
    ("cp1254", "Siparişim nerede? Paketiniz dün gönderildi ve cuma günü ulaşacak. Teşekkür ederiz."),
    ("cp932", "荷物はどこですか。昨日発送しましたので、金曜日に届く予定です。"),
    ("gb18030", "我的包裹在哪里。我们昨天已经发货了。预计星期五可以到达。"),
    ("cp949", "제 소포는 어디에 있습니까? 어제 발송했으며 금요일에 도착할 예정입니다."),
]


@pytest.mark.parametrize(("encoding", "sentence"), SENTENCES, ids=[encoding for encoding, _ in SENTENCES])
def test_a_windows_code_page_is_read_with_a_note(tmp_path, encoding, sentence):
    path = tmp_path / "table.csv"
    path.write_bytes(f"text;count\r\nplain;1\r\n{sentence};2\r\n".encode(encoding))
    *_, record = read_records(path)
    assert record.value["text"] == sentence and encoding in record.source_notes[0]
    columns = load(path)
    assert sentence in columns.classes["text"] and record.source_notes[0] in columns.notes


def test_a_file_that_mixes_utf8_and_a_code_page_is_refused(tmp_path):
    path = tmp_path / "table.csv"
    path.write_bytes("text\nKöln\n".encode() + "Münster\nGießen\n".encode("cp1252"))
    with pytest.raises(LocalError, match="line 3 is not in UTF-8"):
        list(read_records(path))


def test_an_excel_sheet_gives_shown_texts_to_records_and_values_to_tables(tmp_path):
    workbook = Workbook()
    workbook.active.append(["Read this first"])
    sheet = workbook.create_sheet("Orders")
    for row in (["Report"], [], ["zip", "share", "day", "note"], [501, 0.125, date(2020, 1, 2), "a\nb"], [7, 1.234]):
        sheet.append(row)
    sheet["A4"].number_format = "00000"
    sheet["B4"].number_format = "0.0%"
    sheet["C5"] = "#DIV/0!"
    workbook.save(path := tmp_path / "orders.xlsx")
    first, second = read_records(path)
    assert (first.place, first.value) == (
        "row 4",
        {"zip": "00501", "share": "12.5%", "day": "2020-01-02", "note": "a\nb"},
    )
    assert second.value == {"zip": "7", "share": "1.234", "day": "", "note": ""}
    assert "'Orders' is read" in first.source_notes[0] and "row 3 is read as the header" in second.source_notes[1]
    assert load(path, keep=["share"])["share"].tolist() == pytest.approx([0.125, 1.234])


def test_a_sheet_is_chosen_by_a_suffix_on_the_path(tmp_path, monkeypatch):
    workbook = Workbook()
    for name, rows in {"Months": [["a", "b"], [1, 2]], "Days v1.csv": [["a", "b"], [3, 4], [5, 6]]}.items():
        sheet = workbook.create_sheet(name)
        for row in rows:
            sheet.append(row)
    workbook.save(path := tmp_path / "book.xlsx")
    monkeypatch.chdir(tmp_path)
    source = "book.xlsx?sheet=days v1.csv"
    assert load(path)["a"].tolist() == [1]
    assert "left out: 'Sheet', 'Days v1.csv'; to read another, add ?sheet=NAME" in load(path).notes[0]
    assert (load(source)["a"].tolist(), load(source).notes) == ([3, 5], ())
    assert [record.value["b"] for record in read_records(source)] == ["4", "6"]
    assert list_sheets(parse_file(source)) == Sheets(("Months", "Days v1.csv"), "Days v1.csv")
    assert (source_name(source), source_hash(source)) == (str(tmp_path / source), source_hash(path))
    with pytest.raises(LocalError, match=r"has no sheet 'Weeks' \(fix: it has 'Sheet', 'Months', 'Days v1.csv'"):
        load("book.xlsx?sheet=Weeks")
    with pytest.raises(LocalError, match="the sheet 'Sheet' is empty"):
        load("book.xlsx?sheet=Sheet")


def test_shown_numbers_are_rounded_as_excel_rounds_them(tmp_path):
    shown_numbers = {(2.5, "0"): "3", (0.125, "0%"): "13%", (1.005, "0.00"): "1.01", (-5, "000"): "-005"}
    workbook = Workbook()
    workbook.active.append(["text"])
    for value, number_format in shown_numbers:
        workbook.active.append([value])
        workbook.active.cell(workbook.active.max_row, 1).number_format = number_format
    workbook.save(path := tmp_path / "book.xlsx")
    assert [record.value["text"] for record in read_records(path)] == list(shown_numbers.values())


def write_zip(path, files):
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return path


def test_a_zip_of_pictures_is_read_like_its_folder(tmp_path):
    picture = io.BytesIO()
    Image.new("RGB", (4, 4), "red").save(picture, "PNG")
    names = ["pets/cat/1.png", "pets\\dög\\1.png", "__MACOSX/pets/._1.png"]
    columns = load(write_zip(tmp_path / "pets.zip", dict.fromkeys(names, picture.getvalue()) | {"pets/a.csv": "a\n1"}))
    assert (columns["x"].shape, columns.classes["y"]) == ((2, 3, 4, 4), ("cat", "dög"))


def test_a_folder_of_splits_holds_out_its_validation_files(tmp_path):
    files = {
        "set/train-0.csv": "size,kind\n1,b\n",
        "set/train-1.csv": "size,kind\n2.5,a\n",
        "set/dev/part.csv": "size,kind\n3,b\n",
        "set/test.csv": "size\n4\n",
        "set/README.txt": "About",
    }
    archive = write_zip(tmp_path / "set.zip", files)
    columns = load(archive)
    assert (columns["size"].tolist(), columns["kind"].tolist(), columns.held_out) == ([1, 2.5, 3], [1, 0, 1], 1)
    *_, last = records = list(read_records(archives.unpack(archive)))
    assert [record.validation for record in records] == [False, False, True]
    assert last.place == "line 2 of dev/part.csv" and "left out: test.csv" in last.source_notes[0]


@pytest.mark.parametrize(
    ("name", "files", "message"),
    [
        ("a.zip", {"../outside.csv": "a"}, "lies outside"),
        ("a.zip", {"/outside.csv": "a"}, "lies outside"),
        ("a.zip", {"a.csv": "0" * 2_000_000}, "expands to over 1 MiB"),
        ("a.xlsx", {"a.xml": "0" * 2_000_000}, "expands to over 1 MiB"),
        ("a.zip", dict.fromkeys("abcd", ""), "over 3 files"),
        ("a.zip", {"a/" * 20 + "a.csv": "a"}, "nested"),
        ("a.zip", {"inner.zip": "a"}, "another archive"),
        ("a.zip", {"a.csv": "a,b\n1\n"}, "line 2 has 1 cells"),
        ("a.xlsx", {"a.xml": ""}, "cannot be read as an Excel file"),
    ],
)
def test_a_bad_archive_is_refused_under_its_own_name(tmp_path, monkeypatch, name, files, message):
    monkeypatch.setattr(compression, "EXAMPLE_MAX_BYTES", 1 << 20)
    monkeypatch.setattr(archives, "ENTRIES_MAX", 3)
    with pytest.raises(LocalError, match=message) as refusal:
        load(write_zip(tmp_path / name, files))
    assert refusal.value.field == str(tmp_path / name)
