//! Parses a `mongodb:` URL, and resolves the hosts of a `mongodb+srv:` URL.

mod parameters;

use mongodb::options::{ClientOptions, ConnectionString, Tls};

use self::parameters::translate_url_for_driver;
use super::error;
use super::options::MongoDbOptions;
use crate::error::{LockError, Step, StoreError, setup_error};
use crate::rt::keeper::Keeper;
use crate::store::support::file_size::reject_huge_file;
use crate::store::support::password_file;
use crate::store::support::tls::parse_flag;
use crate::store::support::url::{
    extract_lockattr_parameters, is_alphanumeric_or, split, unknown_or_invalid_parameter_error,
};

impl MongoDbOptions {
    /// Applies the URL's `lockattr_` parameters to these options, and parses the rest for the driver. Errors must not
    /// repeat any part of the URL: the password may be anywhere in it.
    pub(crate) fn parse_url(&mut self, url: &str) -> Result<ConnectionString, String> {
        let (for_driver, ours) = extract_lockattr_parameters(url)?;
        for (name, value) in ours {
            match (name.as_str(), value.as_str(), parse_flag(&name, &value)) {
                ("lockattr_collection", name, _) if is_valid_collection_name(name) => {
                    name.clone_into(&mut self.collection);
                }
                (password_file::PARAMETER, path, _) => {
                    self.credentials_provider = Some(password_file::provider(path)?);
                }
                ("lockattr_notify", _, Ok(flag)) => self.notify = flag,
                _ => {
                    return Err(unknown_or_invalid_parameter_error(
                        url,
                        &name,
                        "`lockattr_collection=` with a name of letters, digits and underscores, `lockattr_notify=true` \
                         or `=false`, `lockattr_password_file=path`, and the driver's own, such as `replicaSet=`",
                    ));
                }
            }
        }

        let url = for_driver;
        // Test for SRV support by parsing a sample URL, which does not query DNS. Checking lockattr's feature is not
        // enough, since the application may have enabled the driver's `dns-resolver` itself.
        if url.starts_with("mongodb+srv:") && ConnectionString::parse("mongodb+srv://db.example.net").is_err()
        {
            return Err("`mongodb+srv:` is not supported by this build; enable lockattr's `mongodb-srv` \
                        feature or the driver's `dns-resolver`, or list the hosts as in \
                        `mongodb://host1:27017,host2:27017/database?replicaSet=name&tls=true`"
                .to_owned());
        }

        let url = translate_url_for_driver(&url)?;
        let names_user = split::at_query(&url).0.contains('@');
        if self.credentials_provider.is_none() || names_user {
            return ConnectionString::parse(url).map_err(|_| INVALID_URL_MESSAGE.to_owned());
        }

        // The driver reads `authSource=` only if the URL has a user, so add a placeholder user. The credentials
        // provider supplies the real user.
        let url = url.replacen("://", "://user@", 1);
        let mut parsed = ConnectionString::parse(url).map_err(|_| INVALID_URL_MESSAGE.to_owned())?;
        if let Some(credential) = &mut parsed.credential {
            credential.username = None;
        }
        Ok(parsed)
    }
}

const INVALID_URL_MESSAGE: &str = "invalid MongoDB URL or parameters; expected \
                     `mongodb://user:password@host:27017/database?authSource=admin`, with each special \
                     character in the credentials percent-encoded";

/// Converts the URL to client options, which looks up the hosts of a `mongodb+srv:` URL in DNS. Runs on the keeper,
/// since the lookup needs a tokio runtime.
pub(super) async fn resolve_client_options(url: ConnectionString) -> Result<ClientOptions, LockError> {
    let failed = |source| LockError::store_error("mongodb+srv:", Step::Connect, "mongodb", source);
    let keeper = Keeper::get_or_start().map_err(|error| failed(StoreError::refused(error)))?;
    let found = keeper.spawn(async move { ClientOptions::parse(url).await }).await;
    match found.map_err(|error| failed(StoreError::refused(error)))? {
        Ok(settings) => Ok(settings),
        Err(error) if error::is_dns_failure(&error) => Err(failed(StoreError::refused(
            "the DNS lookup failed or found no MongoDB servers; check the host name",
        ))),
        Err(_) => Err(setup_error(INVALID_URL_MESSAGE)),
    }
}

/// Checks that the TLS files can be opened, and are not huge. Otherwise the driver would report a missing client
/// certificate as a broken connection.
pub(super) fn check_tls_files(settings: &ClientOptions) -> Result<(), String> {
    let Some(Tls::Enabled(options)) = &settings.tls else { return Ok(()) };
    for (name, path) in
        [("tlsCAFile", &options.ca_file_path), ("tlsCertificateKeyFile", &options.cert_key_file_path)]
    {
        let Some(path) = path else { continue };
        reject_huge_file(path)
            .and_then(|()| std::fs::File::open(path).map_err(|error| error.to_string()))
            .map_err(|why| format!("cannot read the file in `{name}=`: {why}"))?;
    }
    Ok(())
}

fn is_valid_collection_name(name: &str) -> bool {
    !name.is_empty() && is_alphanumeric_or(name, b"_")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::support::credentials::Credentials;

    #[tokio::test]
    async fn urls_set_connection_and_store_options() {
        let mut options = MongoDbOptions::new();
        let url = "mongodb://ann:p%40ss@one:7000,two/app?lockattr_collection=locks&lockattr_notify=true&replicaSet=rs0";
        let settings = resolve_client_options(options.parse_url(url).unwrap()).await.unwrap();
        assert_eq!(
            settings.hosts.iter().map(ToString::to_string).collect::<Vec<_>>(),
            ["one:7000", "two:27017"]
        );
        assert_eq!((options.collection.as_str(), settings.repl_set_name.as_deref()), ("locks", Some("rs0")));
        let shown = format!("{:?}", options.open(settings));
        assert!(
            shown.contains("one:7000") && shown.contains("app.locks") && !shown.contains("p@ss"),
            "{shown}"
        );
        let settings =
            resolve_client_options(MongoDbOptions::new().parse_url("mongodb://host").unwrap()).await.unwrap();
        assert!(
            MongoDbOptions::new().open(settings).connection.describe().ends_with("lockattr.lockattr_lock")
        );
    }

    /// The DNS lookup itself is the driver's job, and is not tested.
    #[cfg(feature = "mongodb-srv")]
    #[test]
    fn an_srv_url_has_one_host_and_no_port() {
        use mongodb::options::HostInfo;

        let url = "mongodb+srv://ann:hunter2@cluster0.example.net/app?retryWrites=true&w=majority";
        let parsed = MongoDbOptions::new().parse_url(url).unwrap();
        assert_eq!(parsed.host_info, HostInfo::DnsRecord("cluster0.example.net".to_owned()));
        assert!(
            matches!(parsed.tls, Some(Tls::Enabled(_))) && parsed.default_database.as_deref() == Some("app")
        );
        for wrong in
            ["mongodb+srv://a.example.net,b.example.net/app", "mongodb+srv://a.example.net:27017/app"]
        {
            assert!(MongoDbOptions::new().parse_url(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn auth_source_is_parsed_without_a_user() {
        let mut options =
            MongoDbOptions::new().credentials(|| async { Ok::<_, String>(Credentials::new("ann", "x")) });
        let parsed = options.parse_url("mongodb://host/app?authSource=people").unwrap().credential.unwrap();
        assert_eq!((parsed.username, parsed.source.as_deref()), (None, Some("people")));
    }

    #[test]
    fn invalid_urls_are_explained_without_leaking_secrets() {
        for (url, word) in [
            ("mongodb://ann:hunter2@host:port/app", "special character"),
            ("mongodb://ann:hunt@er2:hunter2@host/app", "special character"),
            ("mongodb://ann:hunter2@host/app?replicaSte=hunter2", "`replicaSte=`"),
            ("mongodb://ann:hunter2@host/app?lockattr_colection=hunter2", "lockattr_collection"),
            ("mongodb://ann:hunter2@host/app?lockattr_collection=a.hunter2$", "lockattr_collection"),
            #[cfg(not(feature = "mongodb-srv"))]
            ("mongodb+srv://ann:hunter2@host.net/app", "`mongodb-srv`"),
        ] {
            let why = MongoDbOptions::new().parse_url(url).unwrap_err();
            assert!(
                why.contains(word) && !why.contains("hunter2") && !why.contains("host.net"),
                "{url}: {why}"
            );
        }
    }
}
