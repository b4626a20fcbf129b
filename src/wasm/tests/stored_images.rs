//! Tests the encoding of images: stored ones must load for ever, and damaged ones must be refused.

use std::path::Path;
use std::sync::Arc;

use super::*;
use crate::machine::{BackendImage, ChunkReader};
use crate::wasm::{Meter, WasmFactory};

const HIDDEN: &[u8] = include_bytes!("../../../tests/components/hidden.wasm");

/// The offset of an image's number of pages, behind the length of its description.
const PAGE_COUNT_AT: usize = 4;

pub(super) fn encoded(image: &dyn BackendImage) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut sink = |chunk: Bytes| {
        bytes.extend_from_slice(&chunk);
        Ok(())
    };
    image.write(&mut sink).unwrap();
    bytes
}

/// Loads an image from chunks that split its fields.
pub(super) fn load(factory: &WasmFactory, image: &[u8]) -> Result<Box<dyn Backend>, StartError> {
    let mut chunks = image.chunks(1021).map(Bytes::copy_from_slice);
    factory.load_image(&mut ChunkReader::new(&mut || Ok(chunks.next())))
}

fn factory_of(component: &[u8], cluster: ClusterId) -> WasmFactory {
    WASM.compile(component).unwrap().factory(cluster, Budgets::default())
}

fn reply(instance: &mut dyn Backend, index: u64, data: &'static str) -> String {
    let outcomes = instance.apply(&[command(index, data)]).unwrap();
    String::from_utf8_lossy(outcomes[0].reply.as_ref().unwrap()).into_owned()
}

/// Returns an instance of `hidden` that has run a few commands, and its image.
fn used_instance(factory: &WasmFactory) -> (Box<dyn Backend>, Vec<u8>) {
    let mut instance = factory.init(at(0), b"").unwrap();
    (1..=5).for_each(|index| drop(reply(&mut *instance, index, "use")));
    let image = encoded(&*instance.image(None).unwrap());
    (instance, image)
}

fn refusal(factory: &WasmFactory, image: &[u8]) -> String {
    match load(factory, image) {
        Err(StartError::Source(reason)) => reason,
        other => panic!("{:?}", other.map(drop)),
    }
}

/// The files of `tests/components/images` are never rebuilt. The component is a build of `hidden`. The module counts its
/// commands in a global and in its memory, and prints through the adapter. Each image was written after five commands.
#[test]
fn images_of_version_0_6_continue_in_another_cluster() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/components/images");
    for (name, command, expected) in
        [("component", "use", "6 6 18 10858998471089707884 1115944"), ("preview1", "next", "6 g")]
    {
        let read = |extension| std::fs::read(directory.join(name).with_extension(extension)).unwrap();
        let mut instance = load(&factory_of(&read("wasm"), ClusterId(99)), &read("image")).unwrap();
        assert_eq!(reply(&mut *instance, 6, command), expected, "{name}");
    }
}

#[test]
fn an_instance_writes_the_same_bytes_as_its_image_and_stays_as_it_was() {
    let (mut instance, image) = used_instance(&factory_of(HIDDEN, CLUSTER));
    let hash = instance.state_hash();

    let mut chunks = Vec::new();
    let mut sink = |chunk| {
        chunks.push(chunk);
        Ok(())
    };
    instance.write_image(&mut sink).unwrap();
    assert!(chunks.concat() == image);
    assert_eq!(instance.state_hash(), hash);
}

#[test]
fn an_image_omits_zeros_and_static_data() {
    let (instance, image) = used_instance(&factory_of(HIDDEN, CLUSTER));
    assert!(instance.memory().unwrap().used_bytes > 1 << 20);
    assert!(image.len() < 8 << 10, "{} bytes", image.len());
}

#[test]
fn an_image_loads_whatever_the_budgets_are() {
    let (mut original, image) = used_instance(&factory_of(HIDDEN, CLUSTER));
    let factory = WASM.compile(HIDDEN).unwrap().factory(CLUSTER, Budgets { chunk_fuel: 1, memory_bytes: 1, ..SMALL });
    assert_eq!(load(&factory, &image).unwrap().state_hash(), original.state_hash());
}

#[test]
fn an_image_with_a_flipped_bit_is_refused_or_has_the_same_state() {
    let factory = factory_of(HIDDEN, CLUSTER);
    let (mut original, image) = used_instance(&factory);

    for position in (0..100).chain((100..image.len()).step_by(23)).chain(image.len() - 20..image.len()) {
        let mut damaged = image.clone();
        damaged[position] ^= 1 << (position % 8);
        match load(&factory, &damaged) {
            // A block of LZ4 can have several spellings.
            Ok(mut loaded) => assert_eq!(loaded.state_hash(), original.state_hash(), "byte {position}"),
            Err(error) => assert!(matches!(error, StartError::Source(_)), "byte {position}: {error:?}"),
        }
    }
}

#[test]
fn a_truncated_or_extended_image_is_refused() {
    let factory = factory_of(HIDDEN, CLUSTER);
    let (_, image) = used_instance(&factory);

    for size_bytes in (0..image.len()).step_by(97).chain([image.len() - 1]) {
        assert_eq!(refusal(&factory, &image[..size_bytes]), "it is cut short", "{size_bytes} bytes");
    }
    assert!(refusal(&factory, &[&image[..], &[0]].concat()).ends_with("something follows its end"));
}

#[test]
fn oversized_claims_are_refused_before_they_take_memory() {
    let meter = Arc::new(Meter::default());
    let factory = factory_of(HIDDEN, CLUSTER).metered(Arc::clone(&meter));
    let (_, image) = used_instance(&factory);

    let description_bytes = u32::from_le_bytes(*image.first_chunk().unwrap()) as usize;
    let with_max_at = |offset: usize| [&image[..offset], &[0xFF; 4], &image[offset + 4..]].concat();
    assert!(refusal(&factory, &with_max_at(0)).contains("its description claims 4294967295 bytes"));
    assert!(refusal(&factory, &with_max_at(4 + description_bytes + 4)).contains("a page claims 4294967295 bytes"));

    // The number grows from one byte to five.
    let length = (description_bytes as u32 + 4).to_le_bytes();
    let many_pages = [&length[..], &crate::codec::encode(&u32::MAX), &image[PAGE_COUNT_AT + 1..]].concat();
    assert!(refusal(&factory, &many_pages).contains("it claims 4294967295 pages"));
    assert_eq!(meter.linear_memory_bytes(), 0);
}
