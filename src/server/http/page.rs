//! Serves a directory at `/app/`, for developing a web page that uses this node's services.
//!
//! Files are read on every request, so changes appear on reload. The page may not load anything from other hosts, and
//! may only connect to the nodes.

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path as UrlPath, State};
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

use crate::server::http::problem::Problem;

const MAX_FILE_BYTES: u64 = 64 << 20;

/// Content types by file extension.
const TYPES: [(&str, &str); 14] = [
    ("css", "text/css; charset=utf-8"),
    ("gif", "image/gif"),
    ("html", "text/html; charset=utf-8"),
    ("ico", "image/x-icon"),
    ("jpg", "image/jpeg"),
    ("js", "text/javascript; charset=utf-8"),
    ("json", "application/json"),
    ("mjs", "text/javascript; charset=utf-8"),
    ("png", "image/png"),
    ("svg", "image/svg+xml"),
    ("txt", "text/plain; charset=utf-8"),
    ("wasm", "application/wasm"),
    ("webp", "image/webp"),
    ("woff2", "font/woff2"),
];

struct Page {
    dir: PathBuf,
    content_security_policy: String,
}

/// Serves a directory. `origins` are the nodes that its page may call.
pub(super) fn routes<S: Clone + Send + Sync + 'static>(dir: PathBuf, origins: &[String]) -> Router<S> {
    let page = Page { dir, content_security_policy: content_security_policy(origins) };
    Router::new()
        .route("/app", get(|| async { Redirect::permanent("/app/") }))
        .route("/app/", get(|State(page): State<Arc<Page>>| async move { page.file("index.html").await }))
        .route(
            "/app/{*path}",
            get(|State(page): State<Arc<Page>>, UrlPath(path): UrlPath<String>| async move { page.file(&path).await }),
        )
        .with_state(Arc::new(page))
}

fn content_security_policy(origins: &[String]) -> String {
    // An HTTP origin does not cover WebSockets to the same host.
    let allowed = origins.iter().map(|origin| format!(" {origin} {}", origin.replacen("http", "ws", 1)));
    format!(
        "default-src 'self'; connect-src 'self'{}; object-src 'none'; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'",
        allowed.collect::<String>()
    )
}

impl Page {
    async fn file(&self, path: &str) -> Result<Response, Problem> {
        let missing = |reason: &str| {
            let detail = format!("there is no file '{path}' in {}: {reason}", self.dir.display());
            Problem::new(StatusCode::NOT_FOUND, detail)
        };
        let content = self.read(Path::new(path)).await.map_err(|error| missing(&error.to_string()))?;
        let extension = Path::new(path).extension().and_then(|extension| extension.to_str()).unwrap_or_default();
        let content_type = TYPES.iter().find(|(known, _)| *known == extension).map(|(_, content_type)| *content_type);
        let headers = [
            (header::CONTENT_TYPE, content_type.unwrap_or("application/octet-stream")),
            (header::CONTENT_SECURITY_POLICY, self.content_security_policy.as_str()),
            (header::CACHE_CONTROL, "no-cache"),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "no-referrer"),
            (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        ];
        Ok((headers, content).into_response())
    }

    /// Reads a file, unless it is hidden or lies outside the directory after resolving symlinks.
    async fn read(&self, path: &Path) -> std::io::Result<Vec<u8>> {
        let is_plain =
            |part: Component<'_>| matches!(part, Component::Normal(name) if !name.as_encoded_bytes().starts_with(b"."));
        if !path.components().all(is_plain) {
            return Err(std::io::Error::other("it is hidden or outside the directory"));
        }
        let file = tokio::fs::canonicalize(self.dir.join(path)).await?;
        if !file.starts_with(tokio::fs::canonicalize(&self.dir).await?) {
            return Err(std::io::Error::other("it is a link that leaves the directory"));
        }
        let about = tokio::fs::metadata(&file).await?;
        if !about.is_file() || about.len() > MAX_FILE_BYTES {
            return Err(std::io::Error::other(format!("it is not a file of at most {MAX_FILE_BYTES} bytes")));
        }
        tokio::fs::read(file).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_inside_the_directory_are_served() {
        let outside = tempfile::tempdir().unwrap();
        let dir = outside.path().join("page");
        std::fs::create_dir_all(dir.join("parts")).unwrap();
        for file in ["secret", "page/index.html", "page/parts/a.js", "page/.env"] {
            std::fs::write(outside.path().join(file), file).unwrap();
        }
        std::os::unix::fs::symlink("../secret", dir.join("link")).unwrap();
        let page = Page { dir, content_security_policy: content_security_policy(&["http://127.0.0.1:1".to_owned()]) };
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let content_type = |path: &str| {
            let response = runtime.block_on(page.file(path)).map_err(|problem| problem.status)?;
            let policy = response.headers()[header::CONTENT_SECURITY_POLICY].to_str().unwrap();
            assert!(policy.contains("connect-src 'self' http://127.0.0.1:1 ws://127.0.0.1:1;"), "{policy}");
            Ok(response.headers()[header::CONTENT_TYPE].to_str().unwrap().to_owned())
        };
        assert_eq!(content_type("index.html"), Ok("text/html; charset=utf-8".to_owned()));
        assert_eq!(content_type("parts/a.js"), Ok("text/javascript; charset=utf-8".to_owned()));
        let absolute = outside.path().join("secret");
        for path in ["", "parts", "gone", ".env", "../secret", "parts/../../secret", "link", absolute.to_str().unwrap()]
        {
            assert_eq!(content_type(path), Err(StatusCode::NOT_FOUND), "{path}");
        }
    }
}
