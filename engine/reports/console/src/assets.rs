//! The console's static files, embedded in the binary.
//!
//! `index.html` is served for every path that is not a file, with a `<base>` that matches the depth
//! of the path. The console therefore works under any proxy prefix.
//!
//! Debug builds read the files from `assets/`, or from the directory in `CONSOLE_ASSETS`, so that
//! edits take effect without a rebuild.

use std::borrow::Cow;
use std::io::Write as _;
use std::sync::OnceLock;

use flate2::Compression;
use flate2::write::GzEncoder;

include!(concat!(env!("OUT_DIR"), "/assets.rs"));

/// The page served for every path that is not a file.
const INDEX: &str = "index.html";

/// The `Content-Security-Policy`: no external resources, and no strings interpreted as markup.
pub const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'self'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// Minimum size for compression. Smaller bodies would not shrink.
const MIN_GZIP_LEN: usize = 512;

/// A file embedded at build time.
struct Embedded {
    name: &'static str,
    bytes: &'static [u8],
    /// The compressed bytes, computed on first use.
    gzip: OnceLock<Vec<u8>>,
}

impl Embedded {
    const fn new(name: &'static str, bytes: &'static [u8]) -> Self {
        Self {
            name,
            bytes,
            gzip: OnceLock::new(),
        }
    }
}

/// A console file or the index page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asset {
    /// The media type.
    pub content_type: &'static str,
    /// The content.
    pub bytes: Cow<'static, [u8]>,
    /// The index in `EMBEDDED`, if the content is an embedded file.
    index: Option<usize>,
}

/// Returns the asset for a path relative to the console's root, without a leading slash.
#[must_use]
pub fn find(path: &str) -> Asset {
    if path != INDEX
        && let Some(file) = file(path)
    {
        return file;
    }
    let index = file(INDEX).map_or_else(Vec::new, |index| index.bytes.into_owned());
    Asset {
        content_type: media_type(INDEX),
        bytes: Cow::Owned(with_base(&index, path)),
        index: None,
    }
}

impl Asset {
    /// Returns the `ETag` of the content.
    #[must_use]
    pub fn etag(&self) -> String {
        format!(
            "W/\"{:08x}-{:x}\"",
            crc32c::crc32c(&self.bytes),
            self.bytes.len()
        )
    }

    /// Returns the gzip-compressed content. Compression takes a few milliseconds and is cached for
    /// embedded files.
    #[must_use]
    pub fn gzip(&self) -> Cow<'static, [u8]> {
        match self.index {
            Some(index) => {
                let file = &EMBEDDED[index];
                Cow::Borrowed(file.gzip.get_or_init(|| compress(file.bytes)))
            }
            None => Cow::Owned(compress(&self.bytes)),
        }
    }

    /// Returns whether compression is worthwhile.
    #[must_use]
    pub fn is_compressible(&self) -> bool {
        let is_text = self.content_type.starts_with("text/") || self.content_type.contains("json");
        self.bytes.len() >= MIN_GZIP_LEN && (is_text || self.content_type == "image/svg+xml")
    }
}

fn compress(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder
        .write_all(bytes)
        .expect("writing to a vector does not fail");
    encoder.finish().expect("writing to a vector does not fail")
}

fn file(path: &str) -> Option<Asset> {
    if cfg!(debug_assertions)
        && let Some(asset) = read_from_disk(path)
    {
        return asset;
    }
    let index = EMBEDDED.iter().position(|file| file.name == path)?;
    Some(Asset {
        content_type: media_type(path),
        bytes: Cow::Borrowed(EMBEDDED[index].bytes),
        index: Some(index),
    })
}

/// Reads the file from disk. The outer `None` means that the assets directory does not exist.
fn read_from_disk(path: &str) -> Option<Option<Asset>> {
    let default_dir = concat!(env!("CARGO_MANIFEST_DIR"), "/assets").into();
    let root = std::env::var_os("CONSOLE_ASSETS").unwrap_or(default_dir);
    let root = std::path::PathBuf::from(root);
    if !root.is_dir() {
        return None;
    }
    let is_plain = |part: &str| !part.is_empty() && !part.starts_with('.') && !part.contains('\\');
    let read = path.split('/').all(is_plain);
    let read = read.then(|| std::fs::read(root.join(path)).ok()).flatten();
    Some(read.map(|bytes| Asset {
        content_type: media_type(path),
        bytes: Cow::Owned(bytes),
        index: None,
    }))
}

fn media_type(path: &str) -> &'static str {
    let extension = path.rsplit_once('.').map_or("", |(_, extension)| extension);
    match extension {
        "html" => "text/html; charset=utf-8",
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "json" | "map" => "application/json",
        "webmanifest" => "application/manifest+json",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "ico" => "image/x-icon",
        "woff2" => "font/woff2",
        _ => "text/plain; charset=utf-8",
    }
}

/// Returns the page with a `<base>` that points from `path` back to the console's root.
fn with_base(page: &[u8], path: &str) -> Vec<u8> {
    const BASE: &[u8] = b"<base href=\"";
    let root_path = "../".repeat(path.matches('/').count());
    let root_path = if root_path.is_empty() {
        "./"
    } else {
        &root_path
    };
    let find = |needle: &[u8], from: usize| {
        let found = memchr::memmem::find(&page[from..], needle);
        found.map(|at| from + at)
    };
    if let Some(base) = find(BASE, 0)
        && let Some(end) = find(b"\"", base + BASE.len())
    {
        return [
            &page[..base + BASE.len()],
            root_path.as_bytes(),
            &page[end..],
        ]
        .concat();
    }
    let head = find(b"<head>", 0).map_or(0, |at| at + b"<head>".len());
    let base = format!("\n<base href=\"{root_path}\">");
    [&page[..head], base.as_bytes(), &page[head..]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Size budget for the first page load. All files together may take twice as much.
    const FIRST_PAGE_BUDGET: usize = 200 << 10;

    #[test]
    fn an_unknown_path_serves_the_index_page_with_its_base() {
        for (path, base) in [
            ("", "./"),
            ("topics", "./"),
            ("topics/orders", "../"),
            ("topics/orders/partitions", "../../"),
            ("index.html", "./"),
            ("../Cargo.toml", "../"),
        ] {
            let page = find(path);
            let text = String::from_utf8(page.bytes.into_owned()).expect("the page is UTF-8");
            assert!(
                text.contains(&format!("<base href=\"{base}\">")),
                "{path}: {text}"
            );
            assert_eq!(page.content_type, "text/html; charset=utf-8");
        }
    }

    #[test]
    fn a_page_without_a_base_gets_one() {
        let page = with_base(b"<html><head><title>x</title>", "a/b");
        assert_eq!(page, b"<html><head>\n<base href=\"../\"><title>x</title>");
    }

    #[test]
    fn a_gzipped_asset_round_trips() {
        use std::io::Read;
        let page = Asset {
            content_type: "text/html; charset=utf-8",
            bytes: Cow::Borrowed(EMBEDDED[0].bytes),
            index: Some(0),
        };
        let compressed = page.gzip();
        let mut text = Vec::new();
        flate2::read::GzDecoder::new(&*compressed)
            .read_to_end(&mut text)
            .expect("the page was just compressed");
        assert_eq!(text, *page.bytes);
        assert!(
            matches!(page.gzip(), Cow::Borrowed(_)),
            "the page is compressed once"
        );
        assert_ne!(page.etag(), find("elsewhere/x").etag());
    }

    #[test]
    fn assets_are_small_and_self_contained() {
        let total_bytes: usize = EMBEDDED.iter().map(|file| file.bytes.len()).sum();
        assert!(total_bytes <= 2 * FIRST_PAGE_BUDGET, "{total_bytes} bytes");
        for file in &EMBEDDED {
            let Ok(text) = std::str::from_utf8(file.bytes) else {
                continue;
            };
            for pattern in [
                "src=\"http",
                "src=\"//",
                "url(http",
                "url(//",
                "@import",
                "href=\"//",
            ] {
                assert!(!text.contains(pattern), "{} has {pattern}", file.name);
            }
        }
    }
}
