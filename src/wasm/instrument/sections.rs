//! Splits a module or a component into its sections, and names what keeps it from being instrumented.

use wasmparser::{BinaryReaderError, Chunk, Parser, Payload};

/// Why the instances of a component cannot be rolled back or copied. Each message completes "each call gets a fresh
/// instance, because …".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("it is not valid WebAssembly")]
    Invalid,
    #[error("it does not have exactly one ordinary memory, of at least one page")]
    Memories,
    #[error("it has instructions that change a table or drop a segment")]
    Instructions,
    #[error("it has a mutable global that holds a reference")]
    ReferenceGlobal,
    #[error("it has thousands of mutable globals")]
    ManyGlobals,
    #[error("it defines resources, or uses other canonical built-ins")]
    BuiltIn,
    #[error("it is composed of other components, or of very many modules")]
    Composed,
    #[error("it calls the host while it starts")]
    StartCallsHost,
}

impl From<BinaryReaderError> for Obstacle {
    fn from(_: BinaryReaderError) -> Self {
        // The engine reports the details when it compiles the original.
        Self::Invalid
    }
}

/// A section, parsed and as it is encoded.
pub(super) struct Section<'a> {
    pub(super) payload: Payload<'a>,
    pub(super) id: u8,
    pub(super) data: &'a [u8],
}

/// Returns the sections of the outermost level. Inner modules and components, and the code section, are not parsed.
pub(super) fn sections(bytes: &[u8]) -> Result<Vec<Section<'_>>, Obstacle> {
    let (mut parser, mut offset, mut sections) = (Parser::new(0), 0, Vec::new());
    loop {
        let rest = bytes.get(offset..).ok_or(Obstacle::Invalid)?;
        let Chunk::Parsed { consumed, payload } = parser.parse(rest, true)? else { return Err(Obstacle::Invalid) };
        offset += consumed;
        match &payload {
            Payload::End(_) => return Ok(sections),
            Payload::ModuleSection { unchecked_range, .. } | Payload::ComponentSection { unchecked_range, .. } => {
                offset += unchecked_range.len();
            }
            Payload::CodeSectionStart { size, .. } => {
                parser.skip_section();
                offset += *size as usize;
            }
            _ => {}
        }
        if let Some((id, range)) = payload.as_section() {
            sections.push(Section { payload, id, data: bytes.get(range).ok_or(Obstacle::Invalid)? });
        }
    }
}
