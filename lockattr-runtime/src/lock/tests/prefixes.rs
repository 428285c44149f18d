//! Prefixes that the readers of an env file disagree on.

use super::*;

#[tokio::test(start_paused = true)]
async fn the_remains_of_an_env_file_are_refused_unless_they_are_meant() {
    for (prefix, remains) in [
        ("shop: # production", "comment"),
        ("shop:# production", "comment"),
        ("#production", "comment"),
        ("shop: ", "whitespace"),
        ("\"shop:\"", "quotes"),
        ("''", "quotes"),
        ("“shop:”", "quotes"),
    ] {
        let text = locker().0.prefix(prefix).expect_err("it may split the locks").to_string();
        assert!(text.contains(remains) && text.contains("`Locker::literal_prefix`"), "{text}");
        assert_eq!(locker().0.literal_prefix(prefix).expect("it is meant").key_prefix(), prefix);
    }
    for prefix in ["", "shop#1:", "my shop:", "ann's:"] {
        assert_eq!(locker().0.prefix(prefix).expect("it is ordinary").key_prefix(), prefix);
    }
}
