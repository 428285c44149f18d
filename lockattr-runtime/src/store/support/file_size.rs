//! The size limit of the files that configure a store, which drivers read whole.

use std::path::Path;

/// Far more than a bundle of all public CA certificates.
pub(crate) const MAX_MIB: u64 = 16;

/// Fails if `path` is a regular file above the limit. It opens nothing, because a pipe can be read only once, and it
/// leaves a missing file to its reader.
///
/// The error can show the path: one that names a file is not a secret pasted in its place.
pub(crate) fn reject_huge_file(path: &Path) -> Result<(), String> {
    if path.metadata().is_ok_and(|file| file.is_file() && file.len() > MAX_MIB << 20) {
        return Err(format!(
            "`{}` is larger than the limit of {MAX_MIB} MiB; check the path",
            path.display()
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_regular_file_above_the_limit_is_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(16 << 20).unwrap();
        for path in [file.path(), file.path().parent().unwrap(), &file.path().with_extension("missing")] {
            assert_eq!(reject_huge_file(path), Ok(()));
        }

        file.as_file().set_len((16 << 20) + 1).unwrap();
        let why = reject_huge_file(file.path()).unwrap_err();
        assert!(why.contains(file.path().to_str().unwrap()) && why.contains("16 MiB"), "{why}");
    }
}
