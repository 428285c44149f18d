//! The CLI on NATS.
#![cfg(feature = "nats")]

use crate::servers::Server;
use crate::servers::nats::Nats;
use crate::support::{User, exit_code, output_text};

#[test]
fn an_operator_creates_checks_and_uses_a_bucket() {
    let server = Server::start(Nats::with("authorization { token: hunter2 }")).unwrap();
    let url = format!("nats://hunter2@{}/locks", server.endpoint.address());
    let run = |url: &str, arguments: &str, succeeds: bool, words: &str| {
        let output = User::with_url(url).lockattr(arguments).output().unwrap();
        let text = output_text(&output);
        assert_eq!(output.status.success(), succeeds, "{arguments}: {text}");
        assert!(text.contains(words) && !text.contains("hunter2"), "{arguments}: {text}");
    };
    run(&url, "list", false, "nats kv add locks");
    run(&url, "migrate --print", false, "omit `--print`");
    run(&url, "migrate", true, "The bucket is ready");
    run(&url, "doctor", false, "sync_interval");
    run(&format!("{url}?sync_interval=always"), "doctor", true, "P2");
    run(&url, "run -k daily --once-per 1d -- echo ran", true, "ran");
    run(&url, "list --recent 1h", true, "daily");

    let user = User::with_url(&url);
    let mut holder = user.start_holder("-k job --expires 3", "started; exec sleep 1000");
    run(&url, "run -k job -n -- true", false, "job");
    run(&url, &format!("break job --token {}", user.show("job")["token"]), true, "job");
    assert_eq!(exit_code(holder.wait().unwrap()), 75);
}

#[test]
fn a_missing_bucket_in_a_domain_does_not_end_with_the_advice_to_create_it() {
    for (settings, advises) in [("", true), ("domain: edge", false)] {
        let server = Server::start(Nats::default().jetstream(settings)).unwrap();
        let user = User::with_url(&format!("nats://{}/locks", server.endpoint.address()));

        let text = output_text(&user.run_script("-k job", "true").output().unwrap());
        assert_eq!(text.contains("Run `lockattr migrate`"), advises, "{text}");
        assert_eq!(text.contains("`domain=`"), !advises, "{text}");
    }
}
