//! Translates the TLS parameters of PostgreSQL and MySQL clients for sqlx.
//!
//! Invariant: no parameter lowers an explicit `sslmode`. Where clients disagree on a spelling, the strictest meaning applies.

use crate::store::support::tls::{TlsUrlSettings, parse_flag};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SslMode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// The TLS parameters of a URL. Paths stay percent-encoded.
#[derive(Default)]
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct TlsParameters {
    files: TlsUrlSettings,
    mode: Option<SslMode>,
    has_switch: bool,
    /// The name of a parameter such as `ssl=true`, which enables TLS without choosing a mode.
    enabling_parameter: Option<String>,
    /// The strictest TLS mode that any parameter requires, and the name of that parameter.
    min_mode: Option<(SslMode, String)>,
    skips_verification: bool,
    /// Whether the parameter that names the CA also enables certificate verification. sqlx's own spellings,
    /// `sslrootcert` and `sslca`, do not, and existing URLs depend on that.
    ca_enables_verification: bool,
    /// Whether the certificate was given as `sslcert`. If there is no private key, that is Prisma's name for the CA.
    cert_may_be_ca: bool,
    uses_system_ca: bool,
    requires_channel_binding: Option<bool>,
}

#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct TlsConfig {
    /// The TLS mode, or `None` for the driver's default.
    pub(crate) mode: Option<SslMode>,
    /// Whether the URL has an `sslmode` parameter, as opposed to other parameters that imply a mode.
    pub(crate) is_mode_explicit: bool,
    /// Whether the URL turns TLS on or off with a parameter such as `useSSL`.
    #[cfg_attr(not(feature = "mysql"), expect(dead_code))]
    pub(crate) has_switch: bool,
    pub(crate) files: TlsUrlSettings,
    /// Whether the URL explicitly disables certificate verification.
    pub(crate) skips_verification: bool,
    pub(crate) uses_system_ca: bool,
    pub(crate) requires_channel_binding: Option<bool>,
}

/// The note for a TLS error that explains why `setting`, which requires channel binding, makes lockattr reject a server
/// that psql may accept.
pub(crate) fn channel_binding_note(setting: &str) -> String {
    format!(
        "`{setting}` needs a verified certificate, because the driver has no channel binding; to opt out, set \
         `channel_binding=prefer` in the URL, which may expose the password to an impostor"
    )
}

impl TlsConfig {
    /// Notes to append to a TLS error: one if the URL's `channel_binding=require` turned on certificate verification,
    /// and otherwise none.
    pub(crate) fn channel_binding_notes(&self) -> Vec<String> {
        let binds = self.requires_channel_binding == Some(true);
        binds.then(|| channel_binding_note("channel_binding=require")).into_iter().collect()
    }
}

impl SslMode {
    pub(crate) fn parse(value: &str) -> Option<Self> {
        Some(match &*value.to_ascii_lowercase().replace(['-', '_', ' '], "") {
            "disable" | "disabled" => Self::Disable,
            "allow" => Self::Allow,
            "prefer" | "preferred" => Self::Prefer,
            "require" | "required" => Self::Require,
            "verifyca" => Self::VerifyCa,
            "verifyfull" | "verifyidentity" | r#"{"rejectunauthorized":true}"# => Self::VerifyFull,
            _ => return None,
        })
    }
}

impl TlsParameters {
    /// Applies a parameter, given its normalized name and its decoded value in lower case. Returns `false` if it is not
    /// a TLS setting.
    pub(super) fn apply_if_tls_parameter(
        &mut self,
        (name, raw): (&str, &str),
        normalized: &str,
        value: &str,
    ) -> Result<bool, String> {
        let is_on = || !matches!(value, "off" | "none") && parse_flag(name, value) != Ok(false);

        match (normalized, value) {
            ("sslmode", _) => {
                self.mode = Some(self.parse_mode(value).ok_or_else(|| {
                    format!("`{name}=` takes `disable`, `prefer`, `require`, `verify-ca` or `verify-full`")
                })?);
            }
            ("ssl" | "tls" | "usessl" | "requiressl", _) => {
                self.has_switch = true;
                match self.parse_mode(value) {
                    Some(mode) if mode >= SslMode::Require => self.raise_min_mode(mode, name),
                    None if is_on() => self.enabling_parameter = Some(name.to_owned()),
                    _ => {}
                }
            }
            ("channelbinding", _) => {
                self.requires_channel_binding = Some(!matches!(value, "disable" | "prefer"));
            }
            ("sslaccept", "accept_invalid_certs")
            | ("sslfactory", "org.postgresql.ssl.nonvalidatingfactory") => self.skips_verification = true,
            ("sslaccept", _) | ("sslfactory", "org.postgresql.ssl.defaultjavasslfactory") => {
                self.require_or_skip_verification(true, name);
            }
            (
                "verifyservercertificate"
                | "sslverify"
                | "sslverifycert"
                | "sslverifyidentity"
                | "sslverifyservercert",
                _,
            ) => {
                self.require_or_skip_verification(is_on(), name);
            }
            ("sslrootcert" | "sslca", "system") => {
                self.uses_system_ca = true;
                self.require_or_skip_verification(true, "sslrootcert");
            }
            ("trustservercertificate", _) => self.skips_verification |= parse_flag(name, value)?,
            _ => return self.apply_common_parameter(name, normalized, raw),
        }

        Ok(true)
    }

    /// Applies a TLS parameter that all stores accept, such as `ca=`, and returns whether `name` is one. As in sqlx,
    /// the last of a repeated parameter wins.
    fn apply_common_parameter(&mut self, name: &str, normalized: &str, raw: &str) -> Result<bool, String> {
        let mut one = TlsUrlSettings::default();
        let is_applied =
            one.apply_if_tls_parameter(if normalized == "serversslcert" { "ca" } else { name }, raw)?;
        if let Some(verify) = one.verify {
            self.require_or_skip_verification(verify, name);
        } else if one.ca.is_some() {
            (self.files.ca, self.ca_enables_verification) =
                (one.ca, !matches!(normalized, "sslrootcert" | "sslca"));
        } else if one.cert.is_some() {
            (self.files.cert, self.cert_may_be_ca) = (one.cert, name == "sslcert");
        } else if one.key.is_some() {
            self.files.key = one.key;
        }
        Ok(is_applied)
    }

    /// Parses a TLS mode. A value that opts out of verification means `Require`, and sets `skips_verification`.
    fn parse_mode(&mut self, value: &str) -> Option<SslMode> {
        let opts_out = matches!(
            &*value.replace(['-', '_', ' '], ""),
            "noverify" | "skipverify" | "trust" | r#"{"rejectunauthorized":false}"#
        );
        self.skips_verification |= opts_out;
        if opts_out { Some(SslMode::Require) } else { SslMode::parse(value) }
    }

    fn require_or_skip_verification(&mut self, verify: bool, name: &str) {
        if verify {
            self.raise_min_mode(SslMode::VerifyFull, name);
        } else {
            self.skips_verification = true;
        }
    }

    fn raise_min_mode(&mut self, mode: SslMode, name: &str) {
        self.min_mode = self.min_mode.take().max(Some((mode, name.to_owned())));
    }

    /// Combines the parameters into the final TLS settings, or reports a contradiction. `has_default_key` is whether
    /// the driver finds a private key in the environment.
    pub(super) fn into_config(mut self, has_default_key: bool) -> Result<TlsConfig, String> {
        if self.files.cert.is_some() && self.files.key.is_none() && !has_default_key {
            if self.cert_may_be_ca && self.files.ca.is_none() {
                (self.files.ca, self.ca_enables_verification) = (self.files.cert.take(), true);
            } else {
                self.files.key.clone_from(&self.files.cert);
            }
        }

        let is_disabled = self.mode == Some(SslMode::Disable);
        let implied = if self.skips_verification { SslMode::Require } else { SslMode::VerifyFull };
        if let Some(name) = self.enabling_parameter.take().filter(|_| self.mode < Some(SslMode::Require)) {
            self.raise_min_mode(implied, &name);
        }
        if self.ca_enables_verification && !is_disabled && self.mode < Some(SslMode::VerifyCa) {
            self.raise_min_mode(implied, "ca");
        }
        if self.requires_channel_binding == Some(true) {
            // sqlx has no channel binding, and sends the password to any server that requests it. Verifying the
            // certificate protects the password instead.
            self.raise_min_mode(SslMode::VerifyFull, "channel_binding");
        }

        // Reject a URL that both disables and requires TLS. The exception is `sslrootcert=system`, which overrides
        // every mode, because existing URLs depend on that.
        if let Some((_, name)) =
            self.min_mode.as_ref().filter(|(_, name)| is_disabled && name != "sslrootcert")
        {
            return Err(format!(
                "`{name}=` requires TLS, but the URL's SSL mode disables it; remove the SSL mode"
            ));
        }

        let mode = self.mode.max(self.min_mode.map(|(mode, _)| mode));
        // The URL opts out of verification, so drop the CA. On PostgreSQL, a CA in `require` mode would turn
        // verification back on.
        if self.ca_enables_verification && self.skips_verification && mode == Some(SslMode::Require) {
            self.files.ca = None;
        }

        let Self {
            files,
            skips_verification: opts_out,
            uses_system_ca,
            requires_channel_binding: channel_binding,
            ..
        } = self;
        Ok(TlsConfig {
            mode,
            is_mode_explicit: self.mode.is_some(),
            has_switch: self.has_switch,
            files,
            skips_verification: opts_out,
            uses_system_ca,
            requires_channel_binding: channel_binding,
        })
    }
}
