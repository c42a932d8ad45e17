//! Parses the value of `--to`. Almost any text is a valid relative path, so text that looks like
//! something else is rejected instead of becoming a directory on the node's own machine.

use anyhow::{bail, ensure};
use std::path::Path;

const EXPECTED: &str = "expected a directory or s3://BUCKET/PREFIX";

/// Where backups are stored.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Location<'a> {
    Folder(&'a Path),
    Bucket { name: &'a str, prefix: &'a str },
}

impl Location<'_> {
    pub(super) fn parse(to: &str) -> anyhow::Result<Location<'_>> {
        if let Some(rest) = to.strip_prefix("s3://") {
            let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            ensure!(!name.is_empty(), "expected s3://BUCKET/PREFIX");
            return Ok(Location::Bucket { name, prefix });
        }
        ensure!(!to.is_empty(), "the destination is empty; {EXPECTED}");
        ensure!(!to.contains("://"), "{EXPECTED}; set the S3 server's address in AWS_ENDPOINT");
        if let Some(problem) = misreading(to) {
            bail!("{problem}; for a local directory with exactly this name, put ./ in front of it");
        }
        Ok(Location::Folder(Path::new(to)))
    }
}

/// Explains why `path` is probably not meant as a local directory.
fn misreading(path: &str) -> Option<&'static str> {
    let (first, rest) = path.split_once('/').unwrap_or((path, ""));
    let lower = first.to_ascii_lowercase();
    if lower.starts_with("s3:") || lower == "s3" && rest.starts_with('/') {
        Some("a bucket is written as s3://BUCKET/PREFIX")
    } else if first.contains(':') || first.starts_with('\\') {
        Some("backups cannot be copied to another host; mount its directory on this machine, or use s3://BUCKET/PREFIX")
    } else if first.starts_with(['~', '$']) {
        Some("`~` and variables are not expanded here; use an absolute path")
    } else if first.starts_with(|first: char| first.is_whitespace() || "\"'“”‘’=".contains(first)) {
        Some("the destination starts with a space, a quotation mark or `=`; remove that character")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_that_looks_like_another_kind_of_destination_is_not_a_directory() {
        for (advice, texts) in [
            ("s3://BUCKET", &["s3:/bucket/kv", "s3:bucket", "S3:/b", "s3//b", "S3://b", "s3:///b", "gs://b", ""][..]),
            ("another host", &["user@host:/path", "host:path", "[::1]:/path", r"\\host\share", "gs:/b"]),
            ("absolute path", &["~", "~/backups", "~ann/backups", "$HOME/backups", "${HOME}/backups"]),
            ("remove that", &[" /mnt/backups", "\"/mnt/backups\"", "=/mnt/backups"]),
        ] {
            for text in texts {
                assert!(Location::parse(text).unwrap_err().to_string().contains(advice), "{text}");
            }
        }
    }

    #[test]
    fn directories_and_buckets_are_accepted() {
        for path in ["backups", "/mnt/a:b", "./s3:/bucket", "./~", "../x", "s3/daily", "kept/12:00", "/mnt/~x"] {
            assert_eq!(Location::parse(path).unwrap(), Location::Folder(Path::new(path)));
        }
        assert_eq!(Location::parse("s3://b/kv/x").unwrap(), Location::Bucket { name: "b", prefix: "kv/x" });
        assert_eq!(Location::parse("s3://b").unwrap(), Location::Bucket { name: "b", prefix: "" });
    }
}
