//! Each kind of misconfiguration gets an error that names it, and that contains no secret.

use lockattr::store::custom::{Renewed, Store as _};
use lockattr::store::{Credentials, S3Options, S3Store};
use lockattr::{LockError, Locker};
use lockattr_runtime::store::StoreExt as _;

use super::gateway::{Gateway, response};
use super::server;
use crate::servers::Server;
use crate::servers::s3::{KEY_ID, S3, SECRET, request, url};
use crate::stores::common::{lease, must_acquire, permanent_error, retryable_error};

#[tokio::test]
async fn a_wrong_bucket_region_or_key_is_named() {
    for (right, wrong, words) in [
        ("@locks", "@absent", "bucket does not exist"),
        ("us-east-1", "eu-west-1", "`region=us-east-1`"),
        (KEY_ID, "unknown", "rejects the credentials"),
        (SECRET, "hunter2wrong", "rejects the credentials"),
    ] {
        let text = permanent_error(S3Store::connect(&url(server(), "locks").replace(right, wrong)).await);
        assert!(text.contains(words) && !text.contains("hunter2"), "{text}");
    }
}

#[tokio::test]
async fn a_rejection_is_explained_without_the_token_that_it_repeats() {
    let options = S3Options::new().credentials(|| async {
        Ok::<_, String>(Credentials::new(KEY_ID, SECRET).session_token("hunter2token"))
    });
    for (status, code, words) in [
        (403, "AccessDenied", "`s3:PutObject`"),
        (403, "RequestTimeTooSkewed", "clock"),
        (400, "ExpiredToken", "expired"),
        (301, "PermanentRedirect", "another region"),
        (501, "NotImplemented", "conditional writes"),
        (404, "", "endpoint"),
    ] {
        let gateway =
            Gateway::start(move |head| head.contains("hunter2token").then(|| response(status, code, head)));
        let text = permanent_error(options.clone().connect(&gateway.url("rejected")).await);
        assert!(text.contains(words) && !text.contains("hunter2"), "{text}");
    }
}

#[tokio::test]
async fn a_callback_replaces_the_keys_in_the_url() {
    let url = url(server(), "locks/callback").replace(SECRET, "wrong");
    let connect = |result: Result<Credentials, &'static str>| {
        S3Options::new().credentials(move || std::future::ready(result.clone())).connect(&url)
    };
    assert!(retryable_error(connect(Err("the vault is sealed")).await).contains("the vault is sealed"));
    let locker = Locker::new(connect(Ok(Credentials::new(KEY_ID, SECRET))).await.unwrap());
    locker.lock("k").acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_server_that_ignores_either_condition_is_refused() {
    for header in ["If-Match", "If-None-Match"] {
        let gateway =
            Gateway::start(move |head| head.contains(&header.to_lowercase()).then(|| response(200, "", "")));
        let text = permanent_error(S3Store::connect(&gateway.url("ignoring")).await);
        assert!(text.contains(&format!("ignores conditional writes (`{header}`)")), "{text}");
    }
}

#[tokio::test]
#[ignore = "needs rclone; run by ci/full.sh --all"]
async fn rclone_is_refused() {
    let server = Server::start(S3::Rclone).unwrap();
    assert!(permanent_error(S3Store::connect(&server.url()).await).contains("ignores conditional writes"));
}

#[tokio::test]
async fn an_expired_token_is_replaced_at_once() {
    let gateway = Gateway::start(|head| {
        let (status, code) = match head.contains("/probe") {
            true if head.contains("if-match") && !head.contains("\"0000") => (200, ""),
            true => (412, "PreconditionFailed"),
            false => (400, "ExpiredToken"),
        };
        head.contains("stale").then(|| response(status, code, ""))
    });
    let keys = Credentials::new(KEY_ID, SECRET);
    let issued = std::sync::Mutex::new(vec![keys.clone(), keys.session_token("stale")]);
    let options = S3Options::new()
        .credentials(move || std::future::ready(issued.lock().unwrap().pop().ok_or("no more")));
    let locker = Locker::new(options.connect(&gateway.url("expired")).await.unwrap());
    locker.lock("k").acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn etags_are_sent_in_the_form_that_the_server_accepts() {
    for needs_quotes in [true, false] {
        let gateway = Gateway::start(move |head| {
            let is_quoted = head.split_once("if-match: ")?.1.starts_with('"');
            (is_quoted != needs_quotes).then(|| response(412, "PreconditionFailed", ""))
        });
        let locker = Locker::connect(&gateway.url("quotes")).await.unwrap();
        locker.lock("k").acquire().await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn a_server_on_which_no_form_of_etag_works_is_refused() {
    for status_if_unquoted in [412, 400, 200] {
        let gateway = Gateway::start(move |head| {
            let is_quoted = head.split_once("if-match: ")?.1.starts_with('"');
            Some(response(if is_quoted { 412 } else { status_if_unquoted }, "", ""))
        });
        let text = permanent_error(S3Store::connect(&gateway.url("no-form")).await);
        assert!(text.contains("own ETag"), "{text}");
    }
}

#[tokio::test]
async fn an_endpoint_with_the_bucket_is_refused_with_a_url_for_the_same_locks() {
    let gateway = Gateway::start(|_| None);
    let error = Locker::connect(&format!("{}/locks", gateway.url("pasted%3F"))).await.unwrap_err();
    assert!(matches!(error, LockError::Setup { .. }) && !error.is_retryable(), "{error}");
    assert_eq!(gateway.take_methods(), ["LIST"]);

    let text = error.to_string();
    assert!(!text.contains(SECRET), "{text}");
    let advised = text.split('`').find_map(|quoted| quoted.strip_prefix("s3://")).unwrap();
    let store = S3Store::connect(&format!("s3://{KEY_ID}:{SECRET}@{advised}")).await.unwrap();
    must_acquire(&store, &lease("k")).await;
    // The path of the refused URL's requests.
    request(server(), "GET", "locks/locks/pasted%3F/lockattr/k.lock", "").unwrap();
}

#[tokio::test]
async fn a_bucket_that_only_happens_to_start_the_servers_address_is_accepted() {
    request(server(), "PUT", "127", "").unwrap();
    assert_eq!(Locker::connect(&url(server(), "127")).await.unwrap().warnings(), []);
}

#[tokio::test]
async fn a_failing_server_does_not_let_an_endpoint_with_the_bucket_pass() {
    let gateway =
        Gateway::start(|head| head.contains("list-type").then(|| response(500, "InternalError", "")));
    let text = retryable_error(S3Store::connect(&format!("{}/locks", gateway.url("failing"))).await);
    assert!(text.contains("InternalError"), "{text}");
}

#[tokio::test]
async fn an_error_has_the_servers_own_words_and_no_guess() {
    for (status, code, message) in [
        (400, "InvalidRequest", "Content-MD5 is required with Object Lock parameters"),
        (403, "AccessDenied", "not authorized to perform: kms:GenerateDataKey"),
    ] {
        let gateway = Gateway::start(move |_| Some(response(status, code, message)));
        let text = permanent_error(S3Store::connect(&gateway.url("words")).await);
        assert!(text.contains(&format!("{code}: {message}")), "{text}");
        assert!(!text.contains("S3 API") && !text.contains("s3:PutObject"), "{text}");
    }
}

#[tokio::test]
async fn an_unknown_error_is_a_conflict_only_if_another_write_has_won() {
    let gateway = Gateway::start(|head| {
        (head.contains(".lock") && head.contains("if-match")).then(|| response(500, "UnknownError", ""))
    });
    let (store, held) = (S3Store::connect(&gateway.url("race")).await.unwrap(), lease("k"));
    must_acquire(&store, &held).await;
    assert!(store.renew(&held).await.unwrap_err().is_unknown());

    let held = lease("other");
    must_acquire(&store, &held).await;
    super::open_store("race".to_owned()).await.release_one(&held, None).await.unwrap();
    assert!(!matches!(store.renew(&held).await.unwrap(), Renewed::Renewed { .. }));
}

#[tokio::test]
async fn a_probe_that_loses_races_does_not_blame_the_server() {
    let connect_after_losing = async |races: u32| {
        let mut reads = 0;
        let gateway = Gateway::start(move |head| {
            if reads == 2 * races {
                None
            } else if head.starts_with("GET") {
                reads += 1;
                Some(format!(
                    "HTTP/1.1 200 -\r\netag: \"{reads}\"\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n\
                     content-length: 1\r\nconnection: close\r\n\r\nx"
                ))
            } else {
                Some(response(412, "PreconditionFailed", ""))
            }
        });
        S3Store::connect(&gateway.url("races")).await
    };
    connect_after_losing(5).await.unwrap();
    let text = retryable_error(connect_after_losing(1000).await);
    assert!(text.contains("too many clients"), "{text}");
}
