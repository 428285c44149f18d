//! Jobs in a bucket, with the settings that the AWS tools use. The `http:` endpoint rules out the metadata service.
#![cfg(feature = "s3")]

use crate::servers::Server;
use crate::servers::s3::{KEY_ID, S3, SECRET};
use crate::support::{User, run_with_aws};

#[test]
fn a_failed_job_runs_again_and_a_successful_one_does_not() {
    let server = Server::start(S3::Minio).unwrap();
    let (user, endpoint) =
        (User::with_url("s3://locks/jobs"), format!("http://{}", server.endpoint.address()));
    let variables = [
        ("AWS_ACCESS_KEY_ID", KEY_ID),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
        ("AWS_SESSION_TOKEN", ""),
        ("AWS_ENDPOINT_URL", &endpoint),
        ("AWS_PROFILE", "unused"),
    ];
    let ran = ["false", "true", "true"].map(|result| {
        run_with_aws(
            user.run_script("-k job --once-per 365d --rerun-failed", &format!("echo working; {result}")),
            &variables,
        )
        .1
        .contains("working")
    });
    assert_eq!(ran, [true, true, false]);
    for command in ["show job --succeeded-within 1h", "reopen job", "list", "doctor"] {
        let (code, text) = run_with_aws(user.lockattr(command), &variables);
        assert!(code == Some(0) && !text.contains(SECRET), "{command}: {text}");
    }
}

#[test]
fn missing_credentials_are_reported_before_any_request() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let user = User::with_url(&format!("s3://locks?endpoint=http://{}", listener.local_addr().unwrap()));
    for (variable, words) in [
        ("AWS_PROFILE", "AWS_PROFILE is set"),
        ("AWS_REGION", "aws configure export-credentials"),
        ("AWS_SECRET_ACCESS_KEY", "set both"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN is not"),
    ] {
        let (code, text) = run_with_aws(user.lockattr("list"), &[(variable, "hunter2")]);
        assert!(code != Some(0) && text.contains(words) && !text.contains("hunter2"), "{text}");
    }
    let (token, service) = (user.file("token"), format!("http://{}", listener.local_addr().unwrap()));
    std::fs::write(&token, "hunter2\n").unwrap();
    let pod = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*service),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token.to_str().unwrap()),
    ];
    assert!(run_with_aws(user.lockattr("list"), &pod).1.contains("line break"));
    listener.set_nonblocking(true).unwrap();
    assert!(listener.accept().is_err());
}

#[test]
fn credentials_that_may_expire_during_the_job_cause_a_warning() {
    use crate::servers::s3::{KEY_ID, SECRET};

    let server = Server::start(S3::Minio).unwrap();
    let (with_keys, without_keys) = (server.url(), server.url().replace(&format!("{KEY_ID}:{SECRET}@"), ""));
    for (url, minutes, options, warns) in [
        (&without_keys, 55, "--max-hold 1h", true),
        (&without_keys, 55, "", false),
        (&without_keys, 10, "", true),
        (&without_keys, 10, "--max-hold 1m", false),
        (&with_keys, 10, "", false),
    ] {
        let expiry = (jiff::Timestamp::now() + jiff::SignedDuration::from_mins(minutes)).to_string();
        let user = User::with_url(url);
        let mut run = user.run_script(&format!("-k k {options}"), "true");
        run.envs([
            ("AWS_ACCESS_KEY_ID", KEY_ID),
            ("AWS_SECRET_ACCESS_KEY", SECRET),
            ("AWS_CREDENTIAL_EXPIRATION", &expiry),
        ]);
        let (code, printed) = crate::schedules::code_and_output(run.env_remove("AWS_SESSION_TOKEN"));
        assert_eq!((code, printed.contains("credentials expire in")), (0, warns), "{options}: {printed}");
    }
}
