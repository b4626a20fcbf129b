//! Rows with every type, and values at the edges of their encodings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zraft_service::Table;

pub(crate) const SAMPLES: Table<String, Sample> = Table::new("samples");

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sample {
    is_set: bool,
    unsigned: (u8, u16, u32, u64, u128),
    signed: (i8, i16, i32, i64, i128),
    wide_numbers: Vec<i128>,
    singles: Vec<f32>,
    doubles: Vec<f64>,
    letters: Vec<char>,
    texts: Vec<String>,
    blobs: Vec<Vec<u8>>,
    short_lists: Vec<Vec<u16>>,
    nothing: (),
    maybe_count: Option<u32>,
    by_name: BTreeMap<String, bool>,
    by_number: BTreeMap<i32, String>,
    parts: Vec<Part>,
    shapes: Vec<Shape>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Part {
    part_name: String,
    finish: Finish,
    outer_size: Size,
}

#[derive(Debug, Serialize, Deserialize)]
struct Size {
    width_mm: u16,
    height_mm: u16,
}

#[derive(Debug, Serialize, Deserialize)]
enum Finish {
    Matte,
    HighGloss,
}

#[derive(Debug, Serialize, Deserialize)]
enum Shape {
    SinglePoint,
    Circle(u32),
    LineSegment((u8, u8)),
    RoundedBox(Size),
}

pub(crate) fn write() {
    for (name, sample) in samples() {
        SAMPLES.put(name, &sample);
    }
}

pub(crate) fn wrong() -> Vec<String> {
    // `==` would not distinguish -0.0 from 0.0.
    let differs = |name: &str, sample: &Sample| format!("{:?}", SAMPLES.get(name)) != format!("{:?}", Some(sample));
    samples().into_iter().filter(|(name, sample)| differs(name, sample)).map(|(name, _)| name.to_owned()).collect()
}

fn samples() -> Vec<(&'static str, Sample)> {
    let integers = Sample {
        is_set: true,
        unsigned: (u8::MAX, u16::MAX, u32::MAX, u64::MAX, u128::MAX),
        signed: (i8::MAX, i16::MAX, i32::MAX, i64::MAX, i128::MAX),
        wide_numbers: vec![0, 127, 128, 255, 256, 65_535, 65_536, (1 << 32) - 1, 1 << 32, (1 << 64) - 1, 1 << 64],
        maybe_count: Some(0),
        ..Sample::default()
    };
    let negatives = Sample {
        signed: (i8::MIN, i16::MIN, i32::MIN, i64::MIN, i128::MIN),
        wide_numbers: vec![-1, -(1 << 53) - 1, -(1 << 63), -(1 << 63) - 1],
        ..Sample::default()
    };
    let floats = Sample {
        singles: vec![0.0, -0.0, 1.0, -1.5, 16_777_216.0, f32::INFINITY],
        doubles: vec![0.0, -0.0, 1.0, 0.1, 5e-324, f64::MAX, f64::INFINITY, f64::NEG_INFINITY],
        ..Sample::default()
    };
    let strings = Sample {
        letters: vec!['\0', 'a', 'é', '\u{ffff}', '😀', '\u{10ffff}'],
        // Some decoders drop a byte order mark. A length of 128 takes two bytes.
        texts: ["", "a\0b", "grüße", "😀", "\u{feff}a", &"x".repeat(128)].map(String::from).to_vec(),
        ..Sample::default()
    };
    // Packing saves a byte for each item of 128 or more, and costs one from a length of 128, and two from 256.
    let packing = Sample {
        unsigned: (1, 2, 3, 4, 255),
        signed: (1, 2, 3, 128, -1),
        wide_numbers: vec![0, 200],
        blobs: vec![vec![], vec![0, 127], vec![128], vec![0, 255], padded(127, 1), padded(128, 1), padded(128, 2)],
        short_lists: vec![vec![], vec![1, 127], vec![1, 128], vec![255, 255], vec![255, 256]],
        ..Sample::default()
    };
    let long_packing = Sample { blobs: vec![padded(256, 2), padded(256, 3)], ..Sample::default() };
    let nested = Sample {
        // A key of a map is a string, even if it equals a name. UTF-16 would sort the last two the other way.
        by_name: [("", true), ("is_set", false), ("\u{ffff}", true), ("😀", false)].map(|(k, v)| (k.into(), v)).into(),
        by_number: [(-1, "minus"), (2, "two"), (10, "ten"), (200, "many")].map(|(k, v)| (k, v.into())).into(),
        parts: vec![
            part("lid", Finish::HighGloss, 200),
            part("base", Finish::Matte, 1),
            part("", Finish::HighGloss, 0),
        ],
        shapes: vec![
            Shape::SinglePoint,
            Shape::Circle(7),
            Shape::LineSegment((1, 2)),
            Shape::LineSegment((1, 200)),
            Shape::RoundedBox(Size { width_mm: 3, height_mm: 4 }),
            Shape::SinglePoint,
        ],
        ..Sample::default()
    };
    vec![
        ("empty", Sample::default()),
        ("integers", integers),
        ("negatives", negatives),
        ("floats", floats),
        ("strings", strings),
        ("packing", packing),
        ("long-packing", long_packing),
        ("nested", nested),
    ]
}

/// Returns `length` bytes, of which the first `high` are 255 and the others 1.
fn padded(length: usize, high: usize) -> Vec<u8> {
    (0..length).map(|position| if position < high { 255 } else { 1 }).collect()
}

fn part(name: &str, finish: Finish, width_mm: u16) -> Part {
    Part { part_name: name.to_owned(), finish, outer_size: Size { width_mm, height_mm: 300 } }
}
