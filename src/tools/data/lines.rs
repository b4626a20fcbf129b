//! Reads a text file of any size line by line, as editors and spreadsheets save it: in UTF-8 or UTF-16, with or without
//! a byte order mark, and with any line endings.

use std::io::{self, BufRead as _, BufReader, Chain, Cursor, Read};

use crate::description::MAX_LINE_BYTES;
use crate::util::text_file::Encoding;

pub(super) struct Lines<R> {
    reader: BufReader<Chain<Cursor<Vec<u8>>, R>>,
    encoding: Encoding,
    /// The number of the line that was read last, from 1.
    pub(super) number: u64,
    /// How much of the file was read, in bytes.
    pub(super) read_bytes: u64,
    /// A code unit that was read ahead.
    peeked: Option<[u8; 2]>,
}

impl<R: Read> Lines<R> {
    pub(super) fn new(mut source: R) -> Result<Self, String> {
        let mut start = Vec::new();
        source.by_ref().take(4).read_to_end(&mut start).map_err(|error| error.to_string())?;
        let encoding = match start[..] {
            [b'P', b'K', 3, 4] | [0xd0, 0xcf, 0x11, 0xe0] => return Err("it is a workbook: save it as CSV".to_owned()),
            [0x1f, 0x8b, ..] => return Err("it is compressed: unpack it, or pipe it to `-`".to_owned()),
            _ => Encoding::detect(&start),
        };
        Ok(Self {
            reader: BufReader::new(Cursor::new(start).chain(source)),
            encoding,
            number: 0,
            read_bytes: 0,
            peeked: None,
        })
    }

    /// Returns the next line with its ending.
    pub(super) fn next(&mut self) -> Result<Option<String>, String> {
        self.number += 1;
        let bytes = if self.encoding == Encoding::Utf8 { self.utf8_line() } else { self.utf16_line() };
        let bytes = bytes.map_err(|error| error.to_string())?;
        if bytes.is_empty() {
            return Ok(None);
        }
        self.read_bytes += bytes.len() as u64;

        let mut line = self.encoding.decode(bytes).ok_or(match self.encoding {
            Encoding::Utf8 => {
                "it is not UTF-8 text; if it is Windows-1252, save the file as \"CSV UTF-8\", or convert it"
            }
            Encoding::Utf16Le | Encoding::Utf16Be => "it is not valid UTF-16",
        })?;
        if self.number == 1 && line.starts_with('\u{feff}') {
            line.remove(0);
        }
        Ok(Some(line))
    }

    fn utf8_line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        loop {
            let available = self.reader.fill_buf()?;
            let length = match line.last() {
                Some(b'\n') => 0,
                Some(b'\r') => usize::from(available.first() == Some(&b'\n')),
                _ => {
                    available.iter().position(|byte| matches!(byte, b'\r' | b'\n')).map_or(available.len(), |at| at + 1)
                }
            };
            if length == 0 {
                return Ok(line);
            }
            line.extend_from_slice(&available[..length]);
            self.reader.consume(length);
            check_length(line.len())?;
        }
    }

    fn utf16_line(&mut self) -> io::Result<Vec<u8>> {
        let unit_of = if self.encoding == Encoding::Utf16Le { u16::to_le_bytes } else { u16::to_be_bytes };
        let [lf, cr] = b"\n\r".map(u16::from).map(unit_of);
        let mut line = Vec::new();
        while line.last() != Some(&lf)
            && let Some(unit) = self.unit()?
        {
            if line.last() == Some(&cr) && unit != lf {
                self.peeked = Some(unit);
                break;
            }
            line.push(unit);
            check_length(line.len())?;
        }
        Ok(line.into_flattened())
    }

    fn unit(&mut self) -> io::Result<Option<[u8; 2]>> {
        if self.peeked.is_some() || self.reader.fill_buf()?.is_empty() {
            return Ok(self.peeked.take());
        }
        let mut bytes = [0; 2];
        self.reader.read_exact(&mut bytes).map_err(|_| io::Error::other("it ends within a character of UTF-16"))?;
        Ok(Some(bytes))
    }
}

fn check_length(bytes: usize) -> io::Result<()> {
    if bytes > MAX_LINE_BYTES {
        return Err(io::Error::other(format!("it is longer than {} MiB", MAX_LINE_BYTES >> 20)));
    }
    Ok(())
}
