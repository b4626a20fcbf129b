//! Files as exports write them, and as spreadsheets save them.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::arguments::Format;
use super::cells::Columns;
use super::csv;
use super::import::{Items, Mistake};
use crate::description::Description;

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
    let description = description();
    let mut items = Items::new(file, format, &description, description.table("t"))?;
    std::iter::from_fn(|| items.next().transpose()).map(|item| Ok(description.item_to_json(&item?.1))).collect()
}

fn write(items: &[Value]) -> String {
    let (columns, mut file) = (Columns::of_table(&description().tables[0]), String::new());
    csv::write_record(&columns.header(), &mut file);
    items.iter().for_each(|item| csv::write_record(&columns.cells(item).unwrap(), &mut file));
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
    let cases: [(Vec<u8>, u64, &str); 15] = [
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

proptest! {
    #[test]
    fn csv_gives_back_what_was_exported(
        texts in prop::array::uniform3("['=\"\r\n\t ,;a1é]{0,4}"),
        has_note: bool,
        number: i64,
        price: f64,
    ) {
        let items = [item((&texts[0], number), &texts[1], Some(&*texts[2]).filter(|_| has_note), price)];
        prop_assert_eq!(read(write(&items).as_bytes(), Format::Csv).unwrap(), items);
    }
}
