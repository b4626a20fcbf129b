//! The encoding of an image in an exact snapshot. It is frozen: `tests/components/images` has samples.
//!
//! ```text
//! image = length (4 bytes), description (bincode), pages, end
//! page  = number (4 bytes), length (4), LZ4 block
//! end   = 0xFFFFFFFF, checksum (16)
//! ```
//!
//! Numbers are little-endian. A page has the 64 KiB of WebAssembly, combined with the component's [`StaticData`] by
//! exclusive or. Pages are in ascending order, and those that would be all zeros are omitted. The checksum is the XXH3-128
//! of the description, and of the number and the plain contents of each page that is there.
//!
//! Nothing in it comes from the engine, the CPU or the hooks. Globals are in the order in which the component instantiates
//! its modules and these define them. The numbers of handles follow from the canonical ABI.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_128;

use super::handles::Handles;
use super::pages::{WASM_PAGE_BYTES, is_zero, write_page};
use crate::codec;
use crate::machine::{ChunkReader, ChunkSink};
use crate::types::ClusterId;
use crate::wasm::host_state::Timers;
use crate::wasm::static_data::StaticData;

/// The most globals and handles take about 150 KiB.
const MAX_DESCRIPTION_BYTES: usize = 1 << 20;

/// The hooks cannot reach a memory of 4 GiB.
const MAX_PAGES: u32 = (1 << 16) - 1;

/// In the place of a page's number.
const END: u32 = u32::MAX;

/// All of an instance but the contents of its memory.
#[derive(Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) guest: Registers,
    /// What the start functions have seen. They run again before an image is loaded, and must do the same.
    pub(super) started_in: ClusterId,
    pub(super) started_index: u64,
    pub(super) started_ms: u64,
    pub(super) restored_bytes: Option<u64>,
    pub(super) deadline_ms: Option<u64>,
    pub(super) is_deadline_stale: bool,
    pub(super) has_drawn_random: bool,
}

/// What a guest can see of its state besides the contents of its memory.
#[derive(Serialize, Deserialize)]
pub(super) struct Registers {
    pub(super) page_count: u32,
    /// 16 bytes for each mutable global: its value, padded with zeros.
    pub(super) globals: Bytes,
    pub(super) handles: Handles,
    pub(super) pollables: Timers,
}

impl Registers {
    pub(super) fn memory_bytes(&self) -> usize {
        self.page_count as usize * WASM_PAGE_BYTES
    }
}

/// Encodes an image. `read_page` copies the page with a number into a buffer.
pub(super) fn write(
    description: &Description,
    static_data: &StaticData,
    read_page: impl Fn(usize, &mut [u8]),
    sink: ChunkSink<'_>,
) -> Result<(), String> {
    let encoded = codec::encode(description);
    let mut checksum = XxHash3_128::new();
    checksum.write(&encoded);
    sink([&length_of(&encoded), &encoded[..]].concat().into())?;

    let mut page = vec![0; WASM_PAGE_BYTES];
    let mut compressed = vec![0; lz4_flex::block::get_maximum_output_size(WASM_PAGE_BYTES)];
    for number in 0..description.guest.page_count {
        let offset = number as usize * WASM_PAGE_BYTES;
        read_page(number as usize, &mut page);
        static_data.toggle(offset, &mut page);
        if is_zero(&page) {
            continue;
        }

        let size_bytes = lz4_flex::block::compress_into(&page, &mut compressed).expect("the buffer fits any page");
        let block = &compressed[..size_bytes];
        sink([&number.to_le_bytes(), &length_of(block), block].concat().into())?;

        static_data.toggle(offset, &mut page);
        checksum.write(&number.to_le_bytes());
        checksum.write(&page);
    }
    sink([&END.to_le_bytes()[..], &checksum.finish_128().to_le_bytes()].concat().into())
}

/// Decodes an image whose bytes can be anything. It needs a few pages of memory, whatever the image claims.
pub(super) struct Decoder<'a, 'b> {
    reader: &'a mut ChunkReader<'b>,
    checksum: XxHash3_128,
}

impl<'a, 'b> Decoder<'a, 'b> {
    /// Reads and checks the description.
    pub(super) fn open(reader: &'a mut ChunkReader<'b>) -> Result<(Self, Description), String> {
        let mut decoder = Self { reader, checksum: XxHash3_128::new() };
        let encoded = decoder.field(MAX_DESCRIPTION_BYTES, "its description")?;
        decoder.checksum.write(&encoded);

        let description: Description = codec::decode(&encoded).map_err(|error| damaged(&error.to_string()))?;
        let Registers { page_count, handles, pollables, .. } = &description.guest;
        if !(1..=MAX_PAGES).contains(page_count) {
            return Err(damaged(&format!("it claims {page_count} pages of memory, and the limit is {MAX_PAGES}")));
        }
        if !handles.is_valid() || !pollables.is_valid() {
            return Err(damaged("no instance can have its handles"));
        }
        Ok((decoder, description))
    }

    /// Reads the rest of the image into a memory of its size, which is zero beyond its first `initial_bytes`.
    pub(super) fn read_pages(
        mut self,
        static_data: &StaticData,
        memory: &mut [u8],
        initial_bytes: usize,
    ) -> Result<(), String> {
        let mut page = vec![0; WASM_PAGE_BYTES];
        let mut next_stored = self.number()?;
        for (number, target) in (0..).zip(memory.chunks_mut(WASM_PAGE_BYTES)) {
            let offset = number as usize * WASM_PAGE_BYTES;
            if number == next_stored {
                self.decompress(&mut page)?;
                static_data.toggle(offset, &mut page);
                self.checksum.write(&number.to_le_bytes());
                self.checksum.write(&page);
                next_stored = self.number()?;
            } else if offset < initial_bytes.max(static_data.size_bytes()) {
                page.fill(0);
                static_data.toggle(offset, &mut page);
            } else {
                continue;
            }
            write_page(&page, target, offset >= initial_bytes);
        }

        if next_stored != END {
            return Err(damaged(&format!("page {next_stored} is out of order, or beyond its memory")));
        }
        if u128::from_le_bytes(self.reader.array()?) != self.checksum.finish_128() {
            return Err(damaged("its checksum does not match"));
        }
        // This also lets the source verify its own end.
        if self.reader.next_chunk()?.is_some() { Err(damaged("something follows its end")) } else { Ok(()) }
    }

    fn decompress(&mut self, page: &mut [u8]) -> Result<(), String> {
        let block = self.field(lz4_flex::block::get_maximum_output_size(WASM_PAGE_BYTES), "a page")?;
        match lz4_flex::block::decompress_into(&block, page) {
            Ok(WASM_PAGE_BYTES) => Ok(()),
            Ok(_) | Err(_) => Err(damaged("a page cannot be decompressed")),
        }
    }

    /// Reads a length, and that many bytes.
    fn field(&mut self, max_bytes: usize, name: &str) -> Result<Bytes, String> {
        let size_bytes = self.number()? as usize;
        if size_bytes > max_bytes {
            return Err(damaged(&format!("{name} claims {size_bytes} bytes, and the limit is {max_bytes}")));
        }
        self.reader.bytes(size_bytes)
    }

    fn number(&mut self) -> Result<u32, String> {
        self.reader.array().map(u32::from_le_bytes)
    }
}

fn length_of(field: &[u8]) -> [u8; 4] {
    u32::try_from(field.len()).expect("fields are small").to_le_bytes()
}

pub(super) fn damaged(reason: &str) -> String {
    format!("its image is damaged: {reason}")
}
