//! Files as exports write them, and as spreadsheets save them.

mod batches;

use futures_util::FutureExt as _;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::batches::MAX_REMEMBERED_KEYS;
use super::cells::Columns;
use super::csv;
use super::export::{Destination, Exporter};
use super::format::Format;
use super::input::Input;
use super::items::{Items, Layout, Mistake, Options};
use super::validation::check;
use crate::description::{Description, Marks, prefix_of};
use crate::protocol::DataItem;

fn description() -> Description {
    let fields = json!([
        { "name": "name", "type": "string" },
        { "name": "note", "type": { "option": "string" } },
        { "name": "price", "type": "f64", "default": "0e0000000000000000" },
        { "name": "sold", "type": "bool", "default": "04" },
        { "name": "tags", "type": { "list": "string" }, "default": "1200" },
    ]);
    let table = json!({ "name": "t", "key": { "tuple": ["string", "s64"] }, "row": { "record": fields } });
    Description::parse(&json!({ "tables": [table] }).to_string()).unwrap()
}

fn read(file: &[u8], format: Format) -> Result<Vec<Value>, Mistake> {
    read_with(file, format, &Options::default()).map(|(items, _)| items)
}

/// Returns the items and the warnings.
fn read_with(file: &[u8], format: Format, options: &Options) -> Result<(Vec<Value>, Vec<String>), Mistake> {
    let description = description();
    let layout = match format {
        Format::Csv => Layout::Csv(&description.tables[0], Marks::default()),
        Format::Jsonl => Layout::of_lines(file, &description.tables[0]).now_or_never().unwrap().unwrap(),
    };
    let open = || Items::new(file, layout.clone(), &description, options);
    let checked = check(open()?, 10, |_| {}).now_or_never().unwrap()?;
    let mut items = open()?;
    let items = std::iter::from_fn(|| items.next().unwrap()).map(|(_, it)| description.item_to_json(&it.item));
    Ok((items.collect(), checked.warnings))
}

fn write(items: &[Value]) -> String {
    let (columns, mut file) = (Columns::of_table(&description().tables[0]), String::new());
    csv::write_record(&columns.header(), ',', &mut file);
    items.iter().for_each(|item| csv::write_record(&columns.cells(item).unwrap(), ',', &mut file));
    file
}

fn item(key: (&str, i64), name: &str, note: Option<&str>, price: f64) -> Value {
    let description = description();
    let json = json!({ "table": "t", "key": key, "row": { "name": name, "note": note, "price": price } });
    description.item_to_json(&description.item_from_json(&json).unwrap())
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

#[test]
fn csv_is_read_as_spreadsheets_save_it() {
    let expected = [item(("é", 1), "a,b;\"c\"\r\nd", None, 1.5), item(("x", -2), "'tis", Some("n"), 0.0)];
    let file = |separator: &str, end: &str, price: &str| {
        let lines = [
            "name|$key.0|$key.1| price |note|sold|".to_owned(),
            format!("\"a,b;\"\"c\"\"~d\"|é|1|{price}||FALSE|"),
            "'tis|x| -2||n|0|".to_owned(),
            "||||||".to_owned(),
        ];
        lines.join(end).replace('|', separator).replace('~', "\r\n")
    };
    let variants = [
        file(",", "\n", "1.5").into_bytes(),
        format!("\u{feff}{}\r\n\r\n", file(",", "\r\n", "1.5")).into_bytes(),
        file(",", "\r", "1.5").into_bytes(),
        file(";", "\r\n", "1,5").into_bytes(),
        format!("sep=;\r\n{}", file(";", "\r\n", "1,5E+00")).into_bytes(),
        utf16(&format!("\u{feff}{}", file("\t", "\r\n", "1.5")), u16::to_le_bytes),
        utf16(&file(",", "\r", "1.5"), u16::to_be_bytes),
    ];
    for variant in variants {
        assert_eq!(read(&variant, Format::Csv).unwrap(), expected, "{}", String::from_utf8_lossy(&variant));
    }
}

#[test]
fn a_file_that_cannot_be_read_right_is_refused_with_its_line_and_cause() {
    let header = "$key.0,$key.1,name,price\n";
    let with_header = |rest: &[u8]| [header.as_bytes(), rest].concat();
    let cases: [(Vec<u8>, u64, &str); 23] = [
        (with_header(b"a,1,x,1,\n"), 2, "it has 5 cells"),
        (with_header(b",1,x,1\n"), 2, "$key.0: it is empty"),
        (with_header(format!("a,1,x,1\n\u{feff}{header}").as_bytes()), 3, "repeats the header"),
        (with_header(b"a,9007199254740992.0,x,1\n"), 2, "may have rounded it"),
        (with_header(b"a,12.000,x,1\n"), 2, "without separators"),
        (b"$key.0,$key.1,name,\na,1,x,y\n".to_vec(), 2, "column 4 has a value, but no name"),
        (b"$key.0,$key.1,name,prize\n".to_vec(), 1, "no column \"prize\""),
        (vec![b','; 20_000], 1, "more than 16384 cells"),
        (Vec::new(), 1, "is empty"),
        (b"PK\x03\x04".to_vec(), 1, "workbook"),
        (b"a,1,x\n".to_vec(), 1, "no column \"a\""),
        (b"$key.0,$key.1,price\n".to_vec(), 1, "lacks the column name"),
        (b"$key.0,$key.1,name,name\n".to_vec(), 1, "two columns"),
        (with_header(b"a,1,\"x\ny\",1\na,2,caf\xe9,1\n"), 4, "Windows-1252"),
        (with_header(b"a,1.23457E+17,x,1\n"), 2, "a spreadsheet has rounded it"),
        (with_header(b"a,1,9.78E+12,1\n"), 2, "write '9.78E+12"),
        (with_header(b"a,1,x,1\na,2,x,1\na,1,y,1\n"), 4, "the same key as line 2"),
        (with_header(b"a,9223372036854775808,x,1\n"), 2, "expected s64"),
        (with_header(b"a,1,x,\"1,234\"\n"), 2, "separators of thousands"),
        (with_header(b"a,1,x,1,5\n"), 2, "it has 5 cells"),
        (with_header(b"a,1,x,1\na,2,\"x,1\na,3,y,1\n"), 3, "is not closed"),
        (with_header(b"a,1,\"x\"y,1\n"), 2, "follows the closing quote"),
        (b"$key.0;$key.1;name;price\na;1;x;1.234\n".to_vec(), 2, "might separate thousands"),
    ];
    for (file, line, cause) in cases {
        let mistake = read(&file, Format::Csv).unwrap_err();
        assert!(mistake.line == line && mistake.reason.contains(cause), "{cause}: {mistake:?}");
    }
}

#[tokio::test]
async fn a_repeated_key_is_found_beyond_those_that_are_remembered() {
    let description = Description::parse(r#"{"tables": [{"name": "t", "key": "string", "row": "u8"}]}"#).unwrap();
    let keys = (0..MAX_REMEMBERED_KEYS + 500).chain([MAX_REMEMBERED_KEYS + 7]);
    let file = keys.fold("$key,$row\n".to_owned(), |file, key| file + &format!("k{key},1\n"));
    let layout = Layout::Csv(&description.tables[0], Marks::default());
    let options = Options::default();

    let items = Items::new(file.as_bytes(), layout, &description, &options).unwrap();
    let warnings = check(items, 0, |_| {}).await.unwrap().warnings;
    assert!(warnings[0].starts_with("line 100502: it has the same key as line 100009"), "{warnings:?}");
}

#[test]
fn json_lines_name_the_line_and_the_field() {
    let good = item(("a", 1), "x", None, 1.0);
    let file = utf16(&format!("\u{feff}{good}\r\n\r\n{good}"), u16::to_le_bytes);
    assert_eq!(read(&file, Format::Jsonl).unwrap(), [good.clone(), good.clone()]);
    let file = format!("{good}\n\n{}\n", json!({ "key": ["a", 1], "row": { "name": 5 } }));
    let expected = Mistake { line: 3, reason: "row.name: expected string, but got 5".to_owned() };
    assert_eq!(read(file.as_bytes(), Format::Jsonl), Err(expected));
}

#[test]
fn exported_text_stays_text_in_a_spreadsheet() {
    for text in ["=1+1", "+1", "-1", "@SUM(A1)", "\t=1", " =1", "007", "1-2", "1e5", "TRUE", "SEPT2", "$5", "'=1"] {
        let file = write(&[item(("k", 1), text, None, 0.0)]);
        assert!(file.replace('"', "").contains(&format!("k,1,'{text},")), "{file}");
    }
    assert!(
        write(&[item(("k", 1 << 52), "plain", None, -1.0)]).ends_with("k,'4503599627370496,plain,,-1.0,false,[],\n")
    );
}

const HEADER: &str = "$key.0,$key.1,name,note,price,sold,tags";

#[test]
fn doubtful_cells_cause_a_warning() {
    let read = |row: &str, verbatim| {
        read_with(format!("{HEADER}\n{row}").as_bytes(), Format::Csv, &Options { verbatim, ..Options::default() })
            .unwrap()
    };
    let cases = [
        ("a,1, \"x\",,,,", "line 2: column name: a space"),
        ("a,1,x,\"\",,,", "is read as none"),
        ("a,1,x,\\N,,,", "are read as text"),
        ("a,1,'90s,,,,", "apostrophe is removed"),
        ("a,11,x,,,,", "keys up to 11, and the cluster is at index 10"),
        ("a,9007199254740992,x,,,,", "beyond 2^53"),
    ];
    for (row, doubt) in cases {
        let (_, warnings) = read(row, false);
        assert!(matches!(&warnings[..], [warning] if warning.contains(doubt)), "{row}: {warnings:?}");
    }
    assert_eq!(read("a,1,'90s,\"\",,,", true), (vec![item(("a", 1), "'90s", Some(""), 0.0)], Vec::new()));

    let exported = write(&[item(("", 1), " 007", Some(""), 0.0)]);
    assert!(read_with(exported.as_bytes(), Format::Csv, &Options::default()).unwrap().1.is_empty());
    let verbatim = Options { verbatim: true, ..Options::default() };
    assert!(read_with(exported.as_bytes(), Format::Csv, &verbatim).unwrap().1[0].contains("apostrophe is kept"));
}

#[test]
fn csv_is_read_as_pandas_and_postgresql_write_it() {
    let files = [
        format!(",{HEADER}\n0,a,2.0,x,,0.125,False,[]"),
        format!("{},created_at\na,2,x,,0.125,f,,2026-01-01", HEADER.to_uppercase()),
        format!("{HEADER}\na,2,x,,0.125,0,").replace(',', ";"),
    ];
    for file in files {
        assert_eq!(read(file.as_bytes(), Format::Csv).unwrap(), [item(("a", 2), "x", None, 0.125)], "{file}");
    }
}

#[test]
fn names_can_be_spelled_as_in_the_code() {
    let fields = json!([
        { "name": "is_paid", "type": "bool" },
        { "name": "state", "type": { "variant": [{ "name": "InStock" }] } },
        { "name": "tags", "type": { "list": "string" } },
        { "name": "hash", "type": "bytes" },
    ]);
    let tables = json!({ "tables": [{ "name": "t", "key": "u8", "row": { "record": fields } }] });
    let description = Description::parse(&tables.to_string()).unwrap();
    let file = b"$key,isPaid,state,tags,hash\n1,t,in-stock,,\\x0102";
    let layout = Layout::Csv(&description.tables[0], Marks::default());
    let (_, read) = Items::new(&file[..], layout, &description, &Options::default()).unwrap().next().unwrap().unwrap();
    let expected = json!({ "is_paid": true, "state": "InStock", "tags": [], "hash": "AQI=" });
    assert_eq!(description.item_to_json(&read.item)["row"], expected);
}

#[test]
fn a_table_is_selected_among_several_and_renamed_if_alone() {
    let own = item(("a", 1), "own", None, 0.0);
    let renamed = item(("a", 1), "other", None, 0.0);
    let other = renamed.to_string().replace("\"t\"", "\"other\"");
    assert_eq!(read(format!("{other}\n{own}\n{other}").as_bytes(), Format::Jsonl).unwrap(), [own]);

    let (items, warnings) =
        read_with(format!("{other}\n{other}").as_bytes(), Format::Jsonl, &Options::default()).unwrap();
    assert_eq!(items, [renamed.clone(), renamed]);
    assert!(warnings[0].contains("same key as line 1") && warnings[1].contains("go into the table t"), "{warnings:?}");
}

#[test]
fn a_row_in_base64_stays_out_of_its_own_table_if_another_is_named() {
    let key = data_encoding::BASE64.encode(&[&prefix_of("other")[..], b"key"].concat());
    let line = json!({ "raw_key": key, "raw_value": "AQ==" }).to_string();
    let Mistake { reason, .. } = read(line.as_bytes(), Format::Jsonl).unwrap_err();
    assert!(reason.contains("in base64 cannot go into the table t"), "{reason}");
}

#[test]
fn a_last_id_that_a_restore_could_not_exceed_causes_a_warning() {
    let warnings = |last_id: u64| {
        let mut line = item(("a", 1), "own", None, 0.0);
        line["last_id"] = json!(last_id);
        read_with(line.to_string().as_bytes(), Format::Jsonl, &Options::default()).unwrap().1
    };
    assert_eq!(warnings(1_000_000), [""; 0]);
    assert!(matches!(&warnings(1 << 52)[..], [warning] if warning.contains("far ahead of the clock")));
}

#[test]
fn an_export_that_has_lost_whole_lines_causes_a_warning() {
    let (description, options, dir) =
        (Description { raw: true, ..description() }, Options::default(), tempfile::tempdir().unwrap());
    let table = &description.tables[0];
    let rows = ["a", "b", "c"].map(|key| description.item_from_json(&item((key, 1), "x", None, 0.0)).unwrap());
    let raw = ["a", "b", "c"].map(|key| DataItem::Key { key: key.into(), value: "x".into(), lifetime: None });
    let csv = Some(Columns::of_table(table));
    for (name, columns, items) in [("t.jsonl", None, &rows), ("t.csv", csv, &rows), ("raw.jsonl", None, &raw)] {
        let path = dir.path().join(name);
        let mut exporter = Exporter::new(Destination::File(&path), columns, 0).unwrap();
        items.iter().for_each(|item| exporter.write(Some(&description), item).unwrap());
        exporter.finish().unwrap();

        let exported = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<_> = exported.split_inclusive('\n').collect();
        let warnings = |lines: &[&str]| {
            std::fs::write(&path, lines.concat()).unwrap();
            let input = Input::open(&path).unwrap();
            let format = Format::of_file(&path);
            let layout = input.layout(format, (format == Format::Csv).then_some(table), &options);
            let layout = layout.now_or_never().unwrap().unwrap();
            let items = Items::new(input.rewound().unwrap(), layout, &description, &options).unwrap();
            check(items, 10, |_| {}).now_or_never().unwrap().unwrap().warnings.concat()
        };

        assert_eq!(warnings(&lines), "");
        assert!((1..lines.len()).all(|end| warnings(&lines[..end]).contains("cut off")), "{name}");
        assert!(warnings(&[&lines[..1], &lines[2..]].concat()).contains("only 2 of the 3 items"), "{name}");
    }
}

#[test]
fn a_line_of_too_many_values_is_refused_before_it_is_parsed() {
    let line = format!("[{}0]", r#"{"":0},"#.repeat(400_000));
    assert!(read(line.as_bytes(), Format::Jsonl).unwrap_err().reason.contains("more values"));
}

proptest! {
    #[test]
    fn csv_gives_back_what_was_exported(
        texts in prop::array::uniform3("['=\"\r\n\t ,;a1é]{0,4}"),
        has_note: bool,
        number: i64,
        price: f64,
    ) {
        let items = [item((&texts[0], number), &texts[1], has_note.then_some(&*texts[2]), price)];
        prop_assert_eq!(read(write(&items).as_bytes(), Format::Csv).unwrap(), items);
    }
}
