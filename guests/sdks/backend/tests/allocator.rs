//! The allocator, as that of this whole test.

use std::collections::BTreeMap;

#[global_allocator]
static ALLOCATOR: zraft_backend::Allocator = zraft_backend::Allocator::new();

#[test]
fn a_freed_block_serves_the_next_request_of_its_size() {
    let bytes = Vec::<u8>::with_capacity(24);
    let address = bytes.as_ptr().addr();
    drop(bytes);

    let words = Vec::<u64>::with_capacity(3);
    assert_eq!(words.as_ptr().addr(), address);
}

#[test]
fn a_spare_never_serves_a_type_of_larger_alignment() {
    #[repr(align(64))]
    struct Line(u8);

    drop((0..20).map(|_| vec![1_u8; 64]).collect::<Vec<_>>());
    let lines: Vec<_> = (0..20).map(|_| Box::new(Line(1))).collect();
    assert!(lines.iter().all(|line| (&raw const **line).addr() % 64 == 0 && line.0 == 1));
}

#[test]
fn blocks_keep_their_contents_while_others_grow_shrink_and_are_freed() {
    let mut blocks: BTreeMap<u8, Vec<u8>> = BTreeMap::new();
    let mut random = 1_u64;
    for _ in 0..100_000 {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let [action, owner, length, ..] = random.to_be_bytes();
        // The lengths are on both sides of the largest spare.
        let length = usize::from(length) * usize::from(1 + action % 2);

        let mut block = blocks.remove(&owner).unwrap_or_default();
        assert!(block.iter().all(|byte| *byte == owner));
        if action < 64 {
            block = vec![0; length];
            assert!(block.iter().all(|byte| *byte == 0));
            block.fill(owner);
        }
        block.resize(length, owner);
        block.shrink_to_fit();
        blocks.insert(owner, block);
    }
}
