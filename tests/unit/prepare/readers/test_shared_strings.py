"""The texts that a workbook's sheets share, as Excel saves them: their values, their memory, and their passes."""

import tempfile
import tracemalloc
import zipfile

import pytest
from openpyxl import Workbook, load_workbook

from cyxnode.prepare.readers.chat_records import first_records, read_records
from cyxnode.prepare.readers.data_file import parse_file
from cyxnode.prepare.readers.rows.workbook import open_sheet
from cyxnode.protocol.errors import LocalError

XMLNS = 'xmlns="http://schemas.openxmlformats.org/spreadsheetml/2006/main"'
CONTENT_TYPE = "application/vnd.openxmlformats-officedocument.spreadsheetml.sharedStrings+xml"


def workbook(tmp_path, items, rows):
    """Save a workbook with these shared strings, whose cells have the indices in `rows`."""
    Workbook().save(plain := tmp_path / "plain.xlsx")
    with zipfile.ZipFile(plain) as old:
        parts = {name: old.read(name).decode() for name in old.namelist()}
    override = f'<Override PartName="/xl/sharedStrings.xml" ContentType="{CONTENT_TYPE}"/></Types>'
    parts["[Content_Types].xml"] = parts["[Content_Types].xml"].replace("</Types>", override)
    parts["xl/sharedStrings.xml"] = f"<sst {XMLNS}>{''.join(f'<si>{item}</si>' for item in items)}</sst>"
    cells = ("".join(f'<c t="s"><v>{index}</v></c>' for index in row) for row in rows)
    sheet_data = "".join(f"<row>{row}</row>" for row in cells)
    parts["xl/worksheets/sheet1.xml"] = f"<worksheet {XMLNS}><sheetData>{sheet_data}</sheetData></worksheet>"
    with zipfile.ZipFile(path := tmp_path / "book.xlsx", "w") as new:
        for name, xml in parts.items():
            new.writestr(name, xml)
    return path


def questions(tmp_path, count, words):
    texts = ["prompt", "answer", *(f"Text {number} " + "word " * words for number in range(2 * count))]
    return workbook(tmp_path, [f"<t>{text}</t>" for text in texts], [[n, n + 1] for n in range(0, len(texts), 2)])


def cells_of(path):
    with open_sheet(parse_file(path), is_text=False) as sheet:
        yield from (cells for _, cells, _ in sheet.rows)


def test_texts_are_those_of_openpyxl_in_any_order(tmp_path):
    items = [
        "<t>東京 &amp; Zürich</t>",
        '<r><rPr><b/></rPr><t xml:space="preserve">bold </t></r><r><t>plain</t></r>',
        '<t>漢字</t><rPh sb="0" eb="2"><t>カンジ</t></rPh>',
        "<t>a_x005F_x0041_</t>",
        *(f"<t>text {number}</t>" for number in range(5_000)),
    ]
    path = workbook(tmp_path, items, [[4_000, 0], [1, 2], [5_003, 3], [4, 4_000]])
    assert list(cells_of(path)) == [list(row) for row in load_workbook(path).active.values]


@pytest.mark.parametrize("index", [1, -1])
def test_a_cell_whose_text_is_missing_is_refused(tmp_path, index):
    with pytest.raises(LocalError, match="cannot be read as an Excel file"):
        list(cells_of(workbook(tmp_path, ["<t>a</t>"], [[0, index]])))


def test_a_changed_text_fails_the_checksum(tmp_path):
    path = workbook(tmp_path, [f"<t>text {number}</t>" for number in range(9_000)], [[0, 1]])
    path.write_bytes(path.read_bytes().replace(b"<t>text 1</t>", b"<t>text 7</t>"))
    with pytest.raises(LocalError, match="CRC"):
        list(cells_of(path))


def test_a_few_thousand_texts_are_not_read_from_disk(tmp_path, monkeypatch):
    path = questions(tmp_path, 2_500, words=1)
    monkeypatch.delattr(tempfile.SpooledTemporaryFile, "rollover")
    assert sum(1 for _ in cells_of(path)) == 2_501


def test_memory_does_not_grow_with_the_texts(tmp_path):
    path = questions(tmp_path, 10_000, words=200)
    tracemalloc.start()
    try:
        assert sum(1 for _ in cells_of(path)) == 10_001
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < path.stat().st_size / 3


def test_looking_at_the_first_rows_unpacks_no_part_again(tmp_path, monkeypatch):
    path = questions(tmp_path, 30_000, words=1)
    unpacked_bytes = {"xl/worksheets/sheet1.xml": 0, "xl/sharedStrings.xml": 0}
    read = zipfile.ZipExtFile.read

    def counting_read(file, *size):
        data = read(file, *size)
        if file.name in unpacked_bytes:
            unpacked_bytes[file.name] += len(data)
        return data

    monkeypatch.setattr(zipfile.ZipExtFile, "read", counting_read)
    for _ in range(3):
        assert len(list(first_records(path, 20))) == 20
    assert sum(1 for _ in read_records(path)) == 30_000
    with zipfile.ZipFile(path) as archive:
        sheet_passes, text_passes = (count / archive.getinfo(name).file_size for name, count in unpacked_bytes.items())
    assert sheet_passes < 2.5 and text_passes < 1.5
