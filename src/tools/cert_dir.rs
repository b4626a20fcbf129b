//! A directory of certificates and keys, as PEM files.
//!
//! `NAME.pem` is a certificate and `NAME-key.pem` its private key. `ca.pem` and `ca-key.pem` belong to the CA, and
//! `crl.pem` is its revocation list. `token.pem` is the public key that belongs to `token-key.pem`, which signs tokens.
//! `issued/` has a copy of each certificate, and `previous-cas/` the keys of the CAs that were replaced.

pub(crate) mod ca_dir;
pub(crate) mod records;

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use crate::sys::permissions::open_with_mode;
use crate::transport::TlsFiles;
use crate::transport::issue::{IssueError, Issued};
use crate::types::NodeAddr;
use crate::util::permission;
use crate::util::text_file;

/// The name of the CA's files.
pub(crate) const CA: &str = "ca";
/// The name of the files that hold the token key pair.
pub(crate) const TOKEN: &str = "token";

/// Where commands look for the directory.
pub(crate) const DEFAULT_DIR: &str = "certs";

/// What to do with existing files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OverwritePolicy {
    /// Keep them and fail.
    Keep,
    /// Replace each one atomically.
    Replace,
}

/// Why a file of the directory cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertDirError {
    #[error("cannot read {path}: {reason}")]
    Read { path: PathBuf, reason: String },
    #[error("cannot create the directory {path}: {source}")]
    Directory { path: PathBuf, source: io::Error },
    #[error("{path} exists already; use --replace to replace a certificate")]
    Exists { path: PathBuf },
    #[error("cannot write {path}: {source}")]
    Write { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error("{0}")]
    Refused(String),
}

/// The command `zraft cert ARGUMENTS` for a directory, as advice.
pub(crate) fn command(dir: &Path, arguments: &str) -> String {
    if dir == Path::new(DEFAULT_DIR) {
        return format!("zraft cert {arguments}");
    }
    let dir = dir.to_string_lossy();
    if dir.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
        return format!("zraft cert {arguments} --certs {dir}");
    }
    format!("zraft cert {arguments} --certs '{}'", dir.replace('\'', r"'\''"))
}

/// Reads a PEM file, as editors may have saved it.
pub(crate) fn read_pem(path: &Path) -> Result<String, CertDirError> {
    let unusable = |reason: String| CertDirError::Read { path: path.to_owned(), reason };
    let bytes = std::fs::read(path).map_err(|error| unusable(permission::explain(path, error).to_string()))?;
    text_file::decode_pem(&bytes).map_err(|reason| unusable(reason.to_owned()))
}

/// The name of a node's files: its address, with special characters replaced by `-`.
pub(crate) fn file_name(node: &NodeAddr) -> String {
    sanitized(node.as_str())
}

fn sanitized(name: &str) -> String {
    name.chars().map(|c| if c.is_ascii_alphanumeric() || c == '.' { c } else { '-' }).collect()
}

/// Writes a certificate and its key. Only the owner can read the key.
pub(crate) fn store(
    dir: &Path,
    name: &str,
    issued: &Issued,
    overwrite: OverwritePolicy,
) -> Result<TlsFiles, CertDirError> {
    let files = TlsFiles::in_folder(dir, name);
    create_dir(dir)?;
    write(&files.key, &issued.key_pem, 0o600, overwrite)?;
    write(&files.cert, &issued.cert_pem, 0o644, overwrite).inspect_err(|_| {
        // A new key without its certificate would only be in the way of the next attempt.
        if matches!(overwrite, OverwritePolicy::Keep) {
            let _ = std::fs::remove_file(&files.key);
        }
    })?;
    Ok(files)
}

/// Writes a file with these permissions, and syncs it.
pub(crate) fn write(path: &Path, text: &str, mode: u32, overwrite: OverwritePolicy) -> Result<(), CertDirError> {
    let written = match overwrite {
        OverwritePolicy::Keep => path.to_owned(),
        OverwritePolicy::Replace => path.with_extension("pem.new"),
    };
    let mut options = OpenOptions::new();
    options.write(true);
    match overwrite {
        OverwritePolicy::Keep => options.create_new(true),
        OverwritePolicy::Replace => options.create(true).truncate(true),
    };
    let result = open_with_mode(&written, &mut options, mode)
        .and_then(|mut file| {
            let synced = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
            synced.inspect_err(|_| drop(std::fs::remove_file(&written)))
        })
        .and_then(|()| if written == path { Ok(()) } else { rename(&written, path) });
    result.map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => CertDirError::Exists { path: path.to_owned() },
        _ => CertDirError::Write { path: path.to_owned(), source },
    })
}

/// Renames a file, durably before any later change.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    sync_parent(to);
    Ok(())
}

fn create_dir(dir: &Path) -> Result<(), CertDirError> {
    if !dir.is_dir() {
        std::fs::create_dir_all(dir).map_err(|source| CertDirError::Directory { path: dir.to_owned(), source })?;
        sync_parent(dir);
    }
    Ok(())
}

fn sync_parent(path: &Path) {
    // Some file systems cannot sync a directory.
    let _ = File::open(path.with_file_name(".")).and_then(|dir| dir.sync_all());
}

/// The PEM files of a directory, in order. A missing directory has none.
fn pem_files(dir: &Path) -> Result<Vec<PathBuf>, CertDirError> {
    let listed: io::Result<Vec<PathBuf>> =
        dir.read_dir().and_then(|entries| entries.map(|entry| entry.map(|entry| entry.path())).collect());
    let mut files = match listed {
        Ok(files) => files,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(CertDirError::Read { path: dir.to_owned(), reason: error.to_string() }),
    };

    files.retain(|path| path.extension().is_some_and(|extension| extension == "pem") && path.is_file());
    files.sort();
    Ok(files)
}
