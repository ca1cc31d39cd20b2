"""Tests that a regular file loses a row or its header only on strong evidence."""

import pytest
from openpyxl import Workbook

from cyxnode.prepare.datasets.preprocessed import fit_table
from cyxnode.prepare.jobs.predictions import load_raw
from cyxnode.prepare.readers.chat_records import learnt_records, read_records
from cyxnode.prepare.readers.data_file import parse_file
from cyxnode.prepare.readers.layout.cells import is_plain_number
from cyxnode.prepare.readers.load import load
from cyxnode.prepare.readers.raw_tables import load_raw_table
from cyxnode.prepare.readers.record import refuse_line
from cyxnode.prepare.readers.rows import merged_cells
from cyxnode.prepare.readers.text_formats import format_of
from cyxnode.protocol.errors import LocalError
from support.training.table_rows import read_rows

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")


def write(folder, lines, name="table.csv"):
    (path := folder / name).write_text("".join(f"{line}\n" for line in lines))
    return path


def table_lines(path):
    return [",".join(row) for row in read_rows(path)[0]]


def record_lines(path):
    records = [record.value for record in read_records(path)]
    return [",".join(records[0]), *(",".join(record.values()) for record in records)]


REGULAR_TABLES = {
    "a small company called Total": [
        "brand,city,price",
        "Shell,Lyon,20.15",
        "BP,Ulm,31.57",
        "Esso,Ulm,9",
        "Total,,1.79",
    ],
    "a gap beside a round sum": ["city,price", "a,50", "b,50", ",100", "c,150", "a,50"],
    "a round sum at the end": ["name,x", "a,10", "b,20", "c,30", "d,15", "e,25", "f,100"],
    "two round sums": ["x,y", "10,20", "20,40", "30,60", "15,30", "25,50", "100,200"],
    "a rating near the mean": ["quality,built", "Good,2012", "Poor,2002", "Good,2015", "Average,2017"],
    "a rating that is the mean": ["quality,stars", "Good,5", "Poor,1", "Fair,3", "Average,3"],
    "a rating with a gap": ["quality,built", "Poor,1998", "Average,2011", "Average,"],
    "dashes first": ["name,a,b", "-,-,-", "bob,1.5,2", "ann,2.5,7", "cy,4,1"],
    "classes as names": ["smoker,married,sex", *["smoker,single,m", "no,married,f", "no,single,f"] * 6],
    "letters as names": ["x,y,label", *["x,y,p", "z,n,e", "y,y,p"] * 6],
    "three letters as names": ["a,b,c,class", *["a,b,c,p", "b,c,a,e", "c,a,b,p"] * 6],
    "two words in one column": ["full name", *(f"Room {n}" for n in range(8))],
    "sums in one column": ["sentence1", *(f"{n} + {n} = {2 * n}" for n in range(20))],
    "sums below two words": ["math problem", *(f"{n} + {n}" for n in range(20))],
    "commands": ["Command", "ls | wc", "cat a | sort", "ps | less", "df | head"],
    "reviews": ["Customer review", *(f"Good {word}; would buy again" for word in ("pen", "cup", "mug", "hat"))],
    "statements": ["Code", *(f"x={n};y={n}" for n in range(9))],
}


@pytest.mark.parametrize("lines", REGULAR_TABLES.values(), ids=REGULAR_TABLES)
def test_a_regular_table_is_read_as_it_is_written(tmp_path, lines):
    path = write(tmp_path, lines)
    assert table_lines(path) == record_lines(path) == lines


@pytest.mark.parametrize("total", [",3580.23", "North Total,3580.23"])
def test_a_sum_with_many_digits_is_evidence_enough(tmp_path, total):
    lines = ["shop,sales", "a,1234.56", "b,2345.67"]
    assert table_lines(write(tmp_path, [*lines, total])) == lines


def test_a_header_whose_names_recur_below_it_gets_a_note(tmp_path):
    lines = ["a,b,c,d,e,rare", *["a,b,c,d,e,f", "g,h,i,j,k,l"] * 6]
    path = write(tmp_path, lines)
    assert table_lines(path) == table_lines(f"{path}?header=none")[1:] == lines
    assert "?header=none" in read_rows(path)[1][0]


@pytest.mark.parametrize("header", ["Frage;Antwort", "prompt; completion"])
def test_a_title_of_one_word_stays_a_title(tmp_path, header):
    path = write(tmp_path, ["FAQ", header, "Wer bist du?;Ein Modell", "Wo bist du?;Hier"])
    assert record_lines(path)[1:] == ["Wer bist du?,Ein Modell", "Wo bist du?,Hier"]


SUMS = [f"What is {n} plus {n + 3}?,{2 * n + 3}" for n in range(30)]
TEXT_ROWS = {
    "words first": ["Capital of France?,Paris", "Capital of Peru?,Lima", *SUMS],
    "a unit first": ["Symbol for kilogram?,kg", *SUMS],
    "brackets first": ["(a),(b)", *SUMS],
    "a total first": ["Total,960", *SUMS],
    "a word after a blank line": [*SUMS, "", "Capital of Peru?,Lima"],
    "a note last": [*SUMS, "Note: answer in words. 2+2?,four"],
    "a mean last": [*SUMS, "Average.,32"],
    "a sum of the answers above": ["Sum of 1000 and 21,1021", "Sum of 30 and 5,35", "Sum of 1000 and 56,1056", *SUMS],
}


@pytest.mark.parametrize("header", ["prompt,completion", "Frage,Antwort"])
@pytest.mark.parametrize("lines", TEXT_ROWS.values(), ids=TEXT_ROWS)
def test_each_prompt_with_an_answer_is_kept(tmp_path, header, lines):
    assert record_lines(write(tmp_path, [header, *lines])) == [header, *filter(None, lines)]


PREDICTED_ROWS = {
    "the mean": (["Good,2011", "Poor,2002", "Good,2014", "Average,2009"], 4),
    "a sum without a label": (["Good,1021", "Poor,35", ",1056", "Good,20"], 4),
    "a sum first": (["Total,1076", "Good,1021", "Poor,35", "Good,20"], 3),
    "gaps first": (["-,-", "Good,2.25", "Poor,5"], 3),
    "gaps after a blank line": (["Good,2.25", "Poor,5", "", "Good,"], 3),
    "units and a footnote": ([",EUR", "Good,2.25", "Poor,5", "Good,7", "Source: us"], 3),
}


@pytest.mark.parametrize(("lines", "count"), PREDICTED_ROWS.values(), ids=PREDICTED_ROWS)
def test_each_example_gets_a_prediction(tmp_path, lines, count):
    rows = [f"{('Good', 'Poor', 'Average')[n % 3]},{1990 + n},{n % 2}" for n in range(12)]
    table = fit_table([load_raw_table(write(tmp_path, ["quality,size,y", *rows], "train.csv"))], "y", None, [], False)
    columns = load_raw(write(tmp_path, ["quality,size", *lines]), table.preprocessing)
    assert len(table.preprocessing.inputs(columns)) == count


LOG = [f"2024-01-02 10:{n:02}:00,{100 + n} INFO worker stopped" for n in range(40)]
DOCUMENTS = {
    "a log": LOG,
    "a log with a traceback": [*LOG * 10, "Traceback (most recent call last):", *LOG],
    "a dialogue": ["User\tHello there", *["Bot\tHow can I help you today?", "User\tI need a new phone."] * 20],
    "a numbered list": [f"{n}.\tbuy some more milk" for n in range(1, 40)],
}
TABLE_LIKE_DOCUMENTS = {
    "verses": [f"a {color},the sky" for color in ("red", "blue", "grey", "rose")],
    "a short log": [f"2024-01-02,{n},started" for n in range(40)],
}


@pytest.mark.parametrize("lines", DOCUMENTS.values(), ids=DOCUMENTS)
def test_logs_and_dialogues_are_no_tables(tmp_path, lines):
    assert format_of(parse_file(write(tmp_path, lines, "a.txt"))) == ".txt"


@pytest.mark.parametrize("roles", [(), ("text",)])
@pytest.mark.parametrize("lines", TABLE_LIKE_DOCUMENTS.values(), ids=TABLE_LIKE_DOCUMENTS)
def test_a_txt_file_without_known_columns_is_learnt_as_text(tmp_path, lines, roles):
    path = write(tmp_path, lines, "a.txt")
    (record,) = learnt_records(path, roles, refuse_line)
    assert record.value == {"text": path.read_text()} and "looks like a table" in record.source_notes[0]


@pytest.mark.parametrize(
    ("header", "roles", "options"),
    [("prompt,completion", (), ""), ("Frage,Antwort", ("Frage", "Antwort"), ""), ("a,b", (), "?format=table")],
)
def test_names_roles_or_an_option_make_a_txt_file_a_table(tmp_path, header, roles, options):
    records = learnt_records(f"{write(tmp_path, [header, *SUMS], 'a.txt')}{options}", roles, refuse_line)
    assert [",".join(record.value.values()) for record in records] == SUMS


@pytest.mark.parametrize("lines", [["Title", "", "a,b", "1,2"], ["a,b", "", "", "1,2"]])
def test_a_blank_line_is_refused_as_the_header(tmp_path, lines):
    with pytest.raises(LocalError, match="has no header in line 2"):
        load(f"{write(tmp_path, lines)}?header=2")


@pytest.mark.skipif("sys.platform == 'win32'", reason="A name cannot have a question mark.")
@pytest.mark.parametrize("name", ["export?format=csv.csv", "other.csv?sheet=1.csv", "q?rows=2&header=9.csv"])
def test_an_existing_file_may_have_an_option_in_its_name(tmp_path, name):
    write(tmp_path, ["a,b", "9,9"], "other.csv")
    path = write(tmp_path, ["a,b", "1,2", "3,4"], name)
    assert load(path)["a"].tolist() == [1, 3]
    assert load(f"{path}?rows=3")["a"].tolist() == [3]


def test_a_long_run_of_digits_is_examined_once():
    assert not is_plain_number("1" * 1_000_000 + "x")  # Backtracking would take hours.


@pytest.mark.parametrize(
    "lines",
    [
        ["a;b,,,", "1;4,1,,", "2;7,,,", "3;0,5,,"],
        ["a;b,", "1;4,1", "2;7,", ",", "3;0,5"],
        ["a\tb,,", "1\t4,1,", "2\t7,,", "3\t0,5,"],
        ["Title,,", "a;b,,", "1;4,1,", "2;7,,", "3;0,5,"],
    ],
)
def test_commas_that_fill_up_the_lines_of_another_separator_are_left_out(tmp_path, lines):
    assert table_lines(write(tmp_path, lines)) == ["a,b", "1,4,1", "2,7", "3,0,5"]


def test_text_after_such_commas_is_left_out_with_a_note(tmp_path):
    columns = load(write(tmp_path, ["a;b,,,", "1;4,5,,", "2;7,5,,checked", "3;0,5,,"]))
    assert columns["b"].tolist() == [4.5, 7.5, 0.5] and any("after the commas" in note for note in columns.notes)


def test_semicolons_in_the_cells_of_a_file_with_an_empty_last_column_separate_nothing(tmp_path):
    assert table_lines(write(tmp_path, ["id,tags,", "1,a;b,", "2,c;d,", "3,e;f,"]))[:2] == ["id,tags", "1,a;b"]


def test_a_text_keeps_the_comma_at_its_end(tmp_path):
    assert record_lines(write(tmp_path, ["q;a", "Hi;Dear Ann,", "Ho;Dear Bo,"]))[1:] == ["Hi,Dear Ann,", "Ho,Dear Bo,"]


@pytest.mark.parametrize("chunk_bytes", [7, 1 << 20])
def test_a_merged_cell_belongs_to_each_row_that_it_spans(tmp_path, monkeypatch, chunk_bytes):
    monkeypatch.setattr(merged_cells, "_CHUNK_BYTES", chunk_bytes)
    workbook = Workbook()
    rows = [["fan", "x", 1, 5], [None, "y", 2], [None, "z", 9, 6], ["tv", None, 4, 7], [None, None, 3, 8]]
    for row in [["item", "kind", "sales"], [None, None, "net", "tax"], *rows, [None, "x", 5, 2]]:
        workbook.active.append(row)
    for cells in ("A1:A2", "B1:B2", "C1:D1", "A3:A5", "D3:D4", "A6:B7"):
        workbook.active.merge_cells(cells)
    workbook.save(path := tmp_path / "table.xlsx")
    lines = ["item,kind,sales net,sales tax", "fan,x,1,5", "fan,y,2,5", "fan,z,9,6", "tv,,4,7", "tv,,3,8", ",x,5,2"]
    assert table_lines(path) == record_lines(path) == lines
