//! Translates the TLS parameters of PostgreSQL and MySQL clients for sqlx.
//!
//! Invariant: no parameter lowers an explicit `sslmode`. Where clients disagree on a spelling, the strictest meaning applies.

use crate::store::support::tls::{Tls, flag};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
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
pub(super) struct Parameters {
    files: Tls,
    mode: Option<Mode>,
    /// The name of a parameter such as `ssl=true`, which enables TLS without choosing a mode.
    enabled_by: Option<String>,
    /// The highest mode that a parameter requires, and its name.
    minimum: Option<(Mode, String)>,
    opts_out: bool,
    /// sqlx's own names for the CA do not enable verification, and existing URLs depend on that.
    ca_verifies: bool,
    /// Without a key, `sslcert` is Prisma's name for the CA.
    cert_may_be_ca: bool,
    uses_system_ca: bool,
    channel_binding: Option<bool>,
}

pub(crate) struct Resolved {
    /// `None` means the driver's default.
    pub(crate) mode: Option<Mode>,
    /// Whether the URL has `sslmode` itself.
    pub(crate) is_mode_explicit: bool,
    pub(crate) files: Tls,
    /// Whether the URL explicitly disables certificate verification.
    pub(crate) opts_out: bool,
    pub(crate) uses_system_ca: bool,
    pub(crate) channel_binding: Option<bool>,
}

/// Explains why `setting`, which requires channel binding, rejects a server that psql may accept.
pub(crate) fn channel_binding_note(setting: &str) -> String {
    format!(
        "`{setting}` needs a verified certificate, because the driver has no channel binding; to opt out, set \
         `channel_binding=prefer` in the URL, which may expose the password to an impostor"
    )
}

impl Resolved {
    /// Explains the verification that the URL's `channel_binding` implies.
    pub(crate) fn notes(&self) -> Vec<String> {
        let binds = self.channel_binding == Some(true);
        binds.then(|| channel_binding_note("channel_binding=require")).into_iter().collect()
    }
}

impl Mode {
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

impl Parameters {
    /// Applies a parameter, given its normalized name and its decoded value in lower case. Returns `false` if it is not
    /// a TLS setting.
    pub(super) fn take(
        &mut self,
        (name, raw): (&str, &str),
        normalized: &str,
        value: &str,
    ) -> Result<bool, String> {
        let is_on = || !matches!(value, "off" | "none") && flag(name, value) != Ok(false);
        match (normalized, value) {
            ("sslmode", _) => {
                self.mode = Some(self.parse_mode(value).ok_or_else(|| {
                    format!("`{name}=` takes `disable`, `prefer`, `require`, `verify-ca` or `verify-full`")
                })?);
            }
            ("ssl" | "tls" | "usessl" | "requiressl", _) => match self.parse_mode(value) {
                Some(mode) if mode >= Mode::Require => self.require(mode, name),
                None if is_on() => self.enabled_by = Some(name.to_owned()),
                _ => {}
            },
            ("channelbinding", _) => self.channel_binding = Some(!matches!(value, "disable" | "prefer")),
            ("sslaccept", "accept_invalid_certs")
            | ("sslfactory", "org.postgresql.ssl.nonvalidatingfactory") => self.opts_out = true,
            ("sslaccept", _) | ("sslfactory", "org.postgresql.ssl.defaultjavasslfactory") => {
                self.verify(true, name);
            }
            (
                "verifyservercertificate"
                | "sslverify"
                | "sslverifycert"
                | "sslverifyidentity"
                | "sslverifyservercert",
                _,
            ) => {
                self.verify(is_on(), name);
            }
            ("sslrootcert" | "sslca", "system") => {
                self.uses_system_ca = true;
                self.verify(true, "sslrootcert");
            }
            ("trustservercertificate", _) => self.opts_out |= flag(name, value)?,
            _ => return self.take_common(name, normalized, raw),
        }
        Ok(true)
    }

    /// Applies the spellings that all stores accept. As in sqlx, the last of a repeated parameter wins.
    fn take_common(&mut self, name: &str, normalized: &str, raw: &str) -> Result<bool, String> {
        let mut one = Tls::default();
        let is_applied = one.take(if normalized == "serversslcert" { "ca" } else { name }, raw)?;
        if let Some(verify) = one.verify {
            self.verify(verify, name);
        } else if one.ca.is_some() {
            (self.files.ca, self.ca_verifies) = (one.ca, !matches!(normalized, "sslrootcert" | "sslca"));
        } else if one.cert.is_some() {
            (self.files.cert, self.cert_may_be_ca) = (one.cert, name == "sslcert");
        } else if one.key.is_some() {
            self.files.key = one.key;
        }
        Ok(is_applied)
    }

    fn parse_mode(&mut self, value: &str) -> Option<Mode> {
        let opts_out = matches!(
            &*value.replace(['-', '_', ' '], ""),
            "noverify" | "skipverify" | "trust" | r#"{"rejectunauthorized":false}"#
        );
        self.opts_out |= opts_out;
        if opts_out { Some(Mode::Require) } else { Mode::parse(value) }
    }

    fn verify(&mut self, verify: bool, name: &str) {
        if verify {
            self.require(Mode::VerifyFull, name);
        } else {
            self.opts_out = true;
        }
    }

    fn require(&mut self, mode: Mode, name: &str) {
        self.minimum = self.minimum.take().max(Some((mode, name.to_owned())));
    }

    /// `has_default_key` is whether the driver finds a private key in the environment.
    pub(super) fn resolve(mut self, has_default_key: bool) -> Result<Resolved, String> {
        if self.files.cert.is_some() && self.files.key.is_none() && !has_default_key {
            if self.cert_may_be_ca && self.files.ca.is_none() {
                (self.files.ca, self.ca_verifies) = (self.files.cert.take(), true);
            } else {
                self.files.key.clone_from(&self.files.cert);
            }
        }
        let is_disabled = self.mode == Some(Mode::Disable);
        let implied = if self.opts_out { Mode::Require } else { Mode::VerifyFull };
        if let Some(name) = self.enabled_by.take().filter(|_| self.mode < Some(Mode::Require)) {
            self.require(implied, &name);
        }
        if self.ca_verifies && !is_disabled && self.mode < Some(Mode::VerifyCa) {
            self.require(implied, "ca");
        }
        if self.channel_binding == Some(true) {
            // sqlx has no channel binding, and sends the password to any server that requests it.
            self.require(Mode::VerifyFull, "channel_binding");
        }
        // `sslrootcert=system` overrides every mode, and existing URLs depend on that.
        if let Some((_, name)) =
            self.minimum.as_ref().filter(|(_, name)| is_disabled && name != "sslrootcert")
        {
            return Err(format!(
                "`{name}=` requires TLS, but the URL's SSL mode disables it; remove the SSL mode"
            ));
        }
        let mode = self.mode.max(self.minimum.map(|(mode, _)| mode));
        // On PostgreSQL, a CA would turn verification back on.
        if self.ca_verifies && self.opts_out && mode == Some(Mode::Require) {
            self.files.ca = None;
        }
        let Self { files, opts_out, uses_system_ca, channel_binding, .. } = self;
        Ok(Resolved {
            mode,
            is_mode_explicit: self.mode.is_some(),
            files,
            opts_out,
            uses_system_ca,
            channel_binding,
        })
    }
}
