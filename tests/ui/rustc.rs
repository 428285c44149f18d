//! Wrong uses whose errors have rustc's own wording. `ci/full.sh` runs them on the pinned compiler.

#[test]
fn compiler_errors() {
    trybuild::TestCases::new().compile_fail("rustc/*.rs");
}
