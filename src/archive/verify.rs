//! Reads a whole archive, and names each object that is damaged or missing. A leader can keep writing meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use super::error::unless_lost;
use super::names::{BaseName, ComponentName, Name as _, Place, SegmentName};
use super::objects::{EVERYWHERE, HEAD};
use super::segment::{SealedBase, Segment};
use super::{Archive, ArchiveError, Catalog};
use crate::machine::Ruling;
use crate::store::{BackupError, BackupReader};
use crate::types::{ClusterId, Digest, Index};

/// The result of [`verify`].
#[derive(Clone, Debug, Default)]
pub struct Verification {
    /// What was found.
    pub catalog: Catalog,
    /// The objects that are damaged or missing.
    pub problems: Vec<ArchiveError>,
    /// The intact bases that no segment vouches for, because their leader was replaced just after the upload.
    pub unsealed: Vec<BaseName>,
    /// The segment with the given seal, and the paths of objects up to its entry for which that seal does not vouch.
    pub sealed: Option<(SegmentName, Vec<String>)>,
    /// The number of objects that were read.
    pub objects: u64,
}

/// Verifies an archive, also against a seal that was kept elsewhere. Calls `progress` with the bytes that it has read, and their total.
///
/// # Errors
/// [`ArchiveError`] if the target fails, in which case nothing is known.
pub fn verify(
    archive: &Archive,
    seal: Option<Digest>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Verification, ArchiveError> {
    // Whatever an object names was uploaded before it, so each listing has all that the earlier ones need.
    let head = archive.head();
    let segments = archive.list(EVERYWHERE)?;
    let catalog = Catalog { segments, bases: archive.list(EVERYWHERE)?, head: head.clone().ok(), is_partial: false };
    let sizes = catalog.segments.iter().map(|(_, size)| size).chain(catalog.bases.iter().map(|(_, size)| size));
    let (total_bytes, mut done_bytes) = (sizes.sum(), 0);
    let mut advance = |bytes| {
        done_bytes += bytes;
        progress(done_bytes, total_bytes);
    };
    let mut verifier = Verifier {
        archive,
        findings: Vec::new(),
        needed: Needed::default(),
        links: BTreeMap::new(),
        cluster: archive.latest_header()?.map(|latest| latest.cluster),
        objects: 1,
    };
    if let Some(head) = verifier.note(EVERYWHERE.end, head)? {
        verifier.needed.segments.insert(head, HEAD.to_owned());
    }
    verifier.read_segments(&catalog.segments, &mut advance)?;
    let unsealed = verifier.read_bases(&catalog.bases, &mut advance)?;
    let listed = archive.list::<ComponentName>(EVERYWHERE)?.into_iter().map(|(name, _)| name);
    for name in listed.chain(std::mem::take(&mut verifier.needed.components)).collect::<BTreeSet<_>>() {
        verifier.objects += 1;
        verifier.note(name.place, archive.component(&name))?;
    }
    // Objects can have expired since the listing.
    let expired_before =
        verifier.needed.from.max(archive.latest_header()?.map(|it| it.expired_before).unwrap_or_default());
    let is_needed =
        |(place, error): &(Place, _)| *place >= expired_before || !matches!(error, ArchiveError::Missing(_));
    let sealed = catalog.segments.iter().map(|(name, _)| *name).find(|name| Some(name.seal) == seal);
    let sealed = sealed.map(|name| (name, verifier.unproven(&catalog, &name)));
    let problems = verifier.findings.into_iter().filter(is_needed).map(|(_, error)| error).collect();
    Ok(Verification { catalog, problems, unsealed, sealed, objects: verifier.objects })
}

struct Verifier<'a> {
    archive: &'a Archive,
    findings: Vec<(Place, ArchiveError)>,
    needed: Needed,
    /// For each segment, the one before it and the base that it vouches for.
    links: BTreeMap<SegmentName, (Option<SegmentName>, Option<BaseName>)>,
    /// That of the latest segment, or else of the first.
    cluster: Option<ClusterId>,
    objects: u64,
}

/// What the objects that were read say must exist.
#[derive(Default)]
struct Needed {
    /// Segments that the listing lacks, each with the path of an object that names it.
    segments: BTreeMap<SegmentName, String>,
    bases: BTreeSet<SealedBase>,
    components: BTreeSet<ComponentName>,
    /// Objects before this place have expired.
    from: Place,
}

impl Verifier<'_> {
    /// Records a damaged or missing object, and passes other errors on.
    fn note<T>(&mut self, place: Place, result: Result<T, ArchiveError>) -> Result<Option<T>, ArchiveError> {
        match result {
            Err(error @ (ArchiveError::Missing(_) | ArchiveError::Damaged { .. })) => {
                self.findings.push((place, error));
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    fn read_segments(
        &mut self,
        names: &[(SegmentName, u64)],
        advance: &mut dyn FnMut(u64),
    ) -> Result<(), ArchiveError> {
        let is_listed = |name: &SegmentName| names.binary_search_by(|(listed, _)| listed.cmp(name)).is_ok();
        self.needed.segments.retain(|name, _| !is_listed(name));
        for (position, (name, segment)) in self.archive.segments(names.to_vec()).enumerate() {
            self.objects += 1;
            advance(names[position].1);
            let segment = segment.and_then(|segment| {
                let cluster = *self.cluster.get_or_insert(segment.header.cluster);
                self.archive.check_cluster(&name, &segment, cluster).map(|()| segment)
            });
            let Some(segment) = self.note(name.last, segment)? else { continue };
            self.compare_with_earlier(&name, &segment, &names[..position])?;
            self.links.insert(name, (segment.header.previous, segment.header.base.map(|base| base.name)));
            let needed = &mut self.needed;
            needed.segments.extend(segment.header.previous.filter(|it| !is_listed(it)).map(|it| (it, name.path())));
            needed.bases.extend(segment.header.base);
            needed.components.extend(segment.upgrades().map(|(place, digest)| ComponentName { place, digest }));
            needed.from = needed.from.max(segment.header.expired_before);
        }
        for (name, by) in std::mem::take(&mut self.needed.segments) {
            // A listing of a directory can skip a file that is added during it.
            let found = self.archive.segment(&name).map_err(|error| match error {
                ArchiveError::Missing(object) => ArchiveError::Missing(format!("{object}, which {by} names,")),
                error => error,
            });
            // A head that trails the segments can name one that has expired. It is then older than all that are left.
            let mut retained = names.iter().filter(|(listed, _)| listed.last >= self.needed.from);
            let must_exist = by == HEAD && retained.next().is_none_or(|(first, _)| first.sequence <= name.sequence);
            self.note(if must_exist { EVERYWHERE.end } else { name.last }, found)?;
        }
        Ok(())
    }

    /// Checks that a segment agrees with those that it overlaps. A reader can use any of them, whichever is sealed.
    fn compare_with_earlier(
        &mut self,
        name: &SegmentName,
        segment: &Segment,
        earlier: &[(SegmentName, u64)],
    ) -> Result<(), ArchiveError> {
        let start = Place { index: name.after, ..name.last };
        for (other, _) in earlier.iter().rev().take_while(|(other, _)| other.last > start) {
            // One that is lost was reported in its turn.
            let Some(theirs) = unless_lost(self.archive.segment(other))? else { continue };
            let shared = name.after.max(other.after).next()..=other.last.index;
            let is_skip = |(on, ruling): &(&Index, &Ruling)| shared.contains(*on) && matches!(ruling, Ruling::Skip(_));
            let [our_skips, their_skips] = [segment, &theirs].map(|it| it.header.notes.rulings.iter().filter(is_skip));
            let [ours, theirs] = [segment, &theirs].map(|it| it.entries.iter().filter(|it| shared.contains(&it.index)));
            if ours.ne(theirs) || our_skips.ne(their_skips) {
                let reason = format!("its entries differ from those in {}", other.path());
                self.findings.push((name.last, self.archive.damaged(&name.path(), &reason)));
            }
        }
        Ok(())
    }

    /// Returns the intact bases that are not sealed.
    fn read_bases(
        &mut self,
        listed: &[(BaseName, u64)],
        advance: &mut dyn FnMut(u64),
    ) -> Result<Vec<BaseName>, ArchiveError> {
        let mut bases: BTreeMap<_, _> = listed.iter().map(|(name, _)| (*name, None)).collect();
        bases.extend(self.needed.bases.iter().map(|base| (base.name, Some(base.digest))));
        let mut unsealed = Vec::new();
        for (name, sealed) in bases {
            self.objects += 1;
            let checked = self.read_base(&name, sealed, advance);
            if self.note(name.place, checked)?.is_some() && sealed.is_none() {
                unsealed.push(name);
            }
        }
        Ok(unsealed)
    }

    /// Checks a base as a backup, and against its name and its seal.
    fn read_base(
        &self,
        name: &BaseName,
        sealed: Option<Digest>,
        advance: &mut dyn FnMut(u64),
    ) -> Result<(), ArchiveError> {
        let (mut download, mut failure) = (self.archive.base(name, sealed)?, None);
        let mut backup = BackupReader::new(|| {
            let chunk = download.next().transpose().map_err(|error| failure.insert(error).to_string())?;
            advance(chunk.as_ref().map_or(0, |chunk| chunk.len() as u64));
            Ok(chunk)
        });
        let mut read = || {
            name.check(&backup.header()?, self.cluster)?;
            while backup.next()?.is_some() {}
            Ok(())
        };
        read().map_err(|error: BackupError| match error {
            BackupError::Damaged(reason) => self.archive.damaged(&name.path(), &reason),
            error => failure.unwrap_or_else(|| self.archive.damaged(&name.path(), &error.to_string())),
        })
    }

    /// Follows the segments back from a seal. Returns the objects up to its entry that it does not vouch for, although a
    /// reader might use them. Segments that only repeat entries of the chain were compared with it, and a reader warns
    /// before it uses a base that no segment seals.
    fn unproven(&self, catalog: &Catalog, sealed: &SegmentName) -> Vec<String> {
        let chain: BTreeSet<_> = std::iter::successors(Some(*sealed), |name| self.links.get(name)?.0).collect();
        let bases: BTreeSet<_> = chain.iter().filter_map(|name| self.links.get(name)?.1).collect();
        let is_repeated = |name: &SegmentName| {
            let mut reaching = chain.range(SegmentName { sequence: 0, ..*name }..);
            reaching.next().is_some_and(|it| it.last.timeline == name.last.timeline && it.after < name.last.index)
        };
        let segments = catalog.segments.iter().map(|(name, _)| name).filter(|name| name.last <= sealed.last);
        let segments =
            segments.filter(|name| name.after < name.last.index && !chain.contains(name) && !is_repeated(name));
        let others = catalog.bases.iter().map(|(name, _)| name);
        let is_claimed = |name: &BaseName| self.needed.bases.iter().any(|base| base.name == *name);
        let others = others.filter(|it| it.place <= sealed.last && !bases.contains(it) && is_claimed(it));
        segments.map(|name| name.path()).chain(others.map(|name| name.path())).collect()
    }
}
