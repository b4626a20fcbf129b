//! A backend that keeps state in each way that serde does not write.
//!
//! | command | effect | reply |
//! |---|---|---|
//! | `use` | changes all hidden state | a skipped field and a global that both count these commands, the first job of a hash set, a number from `rand`, and an address |
//! | `draw` | only draws a number from `rand` | |
//! | `put TEXT` | stores the text backwards, so that no request has the same bytes | |
//! | `delete` | drops all texts | |
//! | `leak KIB` | leaks that much memory | how often this command has run |
//! | `panic` | panics after `use` | |
//!
//! | query | reply |
//! |---|---|
//! | `uses` | the skipped field |
//! | `search TEXT` | how often the instance's memory has the text backwards |
//! | `disturb` | how often this query has run on the instance |

use std::collections::{HashSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};

use zraft_backend::{Apply, Backend, Query, Raw};

mod bindings {
    wit_bindgen::generate!({
        inline: "
            package wasi:random@0.2.0;
            interface random { get-random-bytes: func(len: u64) -> list<u8>; }
            world seeded { import random; }
        ",
    });
}

getrandom::register_custom_getrandom!(fill_from_wasi);

fn fill_from_wasi(buffer: &mut [u8]) -> Result<(), getrandom::Error> {
    buffer.copy_from_slice(&bindings::wasi::random::random::get_random_bytes(buffer.len() as u64));
    Ok(())
}

/// The size of the hash set, and the number of blocks that stay allocated.
const KEPT: u64 = 20;

static USES: AtomicU64 = AtomicU64::new(0);
static DISTURBANCES: AtomicU64 = AtomicU64::new(0);

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Hidden {
    jobs: HashSet<u64>,
    texts: Vec<Vec<u8>>,
    #[cfg_attr(feature = "lossy", serde(skip_deserializing))]
    leaks: u64,
    #[serde(skip)]
    uses: u64,
    #[serde(skip)]
    blocks: VecDeque<Vec<u8>>,
}

impl Hidden {
    fn use_all(&mut self) -> String {
        self.uses += 1;
        let global = USES.fetch_add(1, Ordering::Relaxed) + 1;
        let random: u64 = rand::random();

        let job = *self.jobs.iter().next().expect("each job is replaced");
        self.jobs.remove(&job);
        self.jobs.insert(random);

        let block = vec![1; 1 + usize::from(random as u8)];
        let address = block.as_ptr().addr();
        self.blocks.push_front(block);
        self.blocks.truncate(KEPT as usize);

        format!("{} {global} {job} {random} {address}", self.uses)
    }
}

impl Backend for Hidden {
    const VERSION: &'static str = if cfg!(feature = "refusing") { "another format" } else { "hidden 1" };
    type Codec = Raw;
    type Command = Vec<u8>;
    type Query = Vec<u8>;
    type Reply = Vec<u8>;

    fn init(_config: &[u8]) -> Result<Self, String> {
        Ok(Self { jobs: (0..KEPT).collect(), ..Self::default() })
    }

    fn apply(&mut self, command: Vec<u8>, _at: &mut Apply) -> Result<Vec<u8>, String> {
        let reply = match words(&command)? {
            ("use", _) => self.use_all(),
            ("draw", _) => {
                std::hint::black_box(rand::random::<u64>());
                String::new()
            }
            ("put", text) => {
                self.texts.push(text.bytes().rev().collect());
                String::new()
            }
            ("delete", _) => {
                self.texts.clear();
                String::new()
            }
            ("leak", size) => {
                let size_kib: usize = size.parse().map_err(|_| "that is no size")?;
                std::hint::black_box(vec![1_u8; size_kib << 10].leak());
                self.leaks += 1;
                self.leaks.to_string()
            }
            ("panic", _) => panic!("told to, after {}", self.use_all()),
            (other, _) => return Err(format!("'{other}' is no command")),
        };
        Ok(reply.into_bytes())
    }

    fn query(&self, query: Vec<u8>, _at: &mut Query) -> Result<Vec<u8>, String> {
        let number = match words(&query)? {
            ("uses", _) => self.uses,
            ("search", text) => count_backwards(text.as_bytes()),
            ("disturb", _) => DISTURBANCES.fetch_add(1, Ordering::Relaxed) + 1,
            (other, _) => return Err(format!("'{other}' is no query")),
        };
        Ok(number.to_string().into_bytes())
    }
}

/// Splits a request into its first word and the rest.
fn words(request: &[u8]) -> Result<(&str, &str), String> {
    let text = str::from_utf8(request).map_err(|error| error.to_string())?;
    Ok(text.split_once(' ').unwrap_or((text, "")))
}

fn count_backwards(text: &[u8]) -> u64 {
    // SAFETY: every address below the size of a linear memory can be read.
    let byte_at = |address| unsafe { std::ptr::with_exposed_provenance::<u8>(address).read_volatile() };
    let is_at = |start: &usize| text.iter().rev().zip(*start..).all(|(byte, address)| byte_at(address) == *byte);
    (1..memory_bytes().saturating_sub(text.len())).filter(is_at).count() as u64
}

#[cfg(target_arch = "wasm32")]
fn memory_bytes() -> usize {
    core::arch::wasm32::memory_size::<0>() << 16
}

#[cfg(not(target_arch = "wasm32"))]
fn memory_bytes() -> usize {
    0
}

zraft_backend::export!(Hidden);
