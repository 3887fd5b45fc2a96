//! The way to a cluster, from options and from a profile; `kv login`, which writes one, and `kv logout`.
//!
//! A profile has a token and never a password, so a lost file is mended by removing one token.

use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};
use std::{env, fs};

use kv_client::access::{ANONYMOUS, AccessChange, Credentials, Options, Tls, TlsFiles, new_token};
use kv_types::access::check_name;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::args::{Args, Command};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::session::Session;
use crate::{access, input, notation};

const ENDPOINT_DEFAULT: &str = "127.0.0.1:7101";

/// Addresses, authority and login.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Profile {
    pub(crate) endpoints: Vec<String>,
    tls_ca: Option<PathBuf>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    tls_node_name: Option<String>,
    token: Option<String>,
    /// The name of the token, if `kv login` has made it.
    token_name: Option<String>,
    /// The file; none if the user has no home.
    #[serde(skip)]
    path: Option<PathBuf>,
    /// A login that is not the profile's.
    #[serde(skip)]
    given: Option<Credentials>,
}

fn usage(error: impl ToString) -> Failure {
    Failure::Usage(error.to_string())
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

impl Profile {
    /// The profile that counts, with the options in place of its own settings.
    pub(crate) fn of(args: &Args) -> Result<Self, Failure> {
        let (login, name) = (&args.login, args.login.profile.as_deref().unwrap_or("default"));
        check_name(name).map_err(|error| usage(format!("--profile: {error}")))?;
        let home = variable("XDG_CONFIG_HOME")
            .map(PathBuf::from)
            .or_else(|| Some(env::home_dir()?.join(".config")));
        let path: Option<PathBuf> = home.map(|home| home.join(format!("kv/{name}.toml")));
        let logs_in: bool = matches!(args.command, Some(Command::Login { .. }));
        // A script that names its cluster must not get the login of another one.
        let counts: bool = login.profile.is_some() || args.endpoints().is_empty();
        let mut this: Self = match path.as_deref().filter(|path| counts && path.exists()) {
            // The message of the parser would quote the line, and so the token.
            Some(path) => toml::from_str(&input::text(path).map_err(usage)?).map_err(|_| {
                usage(format!(
                    "{} is no profile; remove it, and run 'kv login'",
                    notation::path(path)
                ))
            })?,
            None if login.profile.is_some() && !logs_in => {
                return Err(usage(format!("there is no profile '{name}'; 'kv login' makes it")));
            }
            None => Self::default(),
        };
        this.path = path.filter(|_| counts || logs_in);
        this.endpoints = [args.endpoints(), this.endpoints]
            .into_iter()
            .find(|it| !it.is_empty())
            .unwrap_or_else(|| vec![ENDPOINT_DEFAULT.into()]);
        if let Some(TlsFiles { authority, identity, .. }) =
            login.tls.as_deref().map(TlsFiles::in_directory)
        {
            (this.tls_ca, (this.tls_cert, this.tls_key)) = (Some(authority), identity.unzip());
        }
        for (own, given) in [
            (&mut this.tls_ca, &login.tls_ca),
            (&mut this.tls_cert, &login.tls_cert),
            (&mut this.tls_key, &login.tls_key),
        ] {
            *own = given
                .as_ref()
                .or(own.as_ref())
                .map(std::path::absolute)
                .transpose()
                .map_err(usage)?;
        }
        this.tls_node_name = login.tls_node_name.clone().or(this.tls_node_name);
        // Who names a certificate wants to log in by it.
        if this.tls_cert.is_some() && (login.tls.is_some() || login.tls_cert.is_some()) {
            (this.token, this.token_name) = (None, None);
        }
        let named: Option<&String> =
            if let Some(Command::Login { name }) = &args.command { name.as_ref() } else { None };
        this.given =
            credentials(named.or(login.login_user.as_ref()), login.secret_file.as_deref())?;
        Ok(this)
    }

    /// The settings of the library.
    pub(crate) fn options(&self) -> Result<Options, Failure> {
        let mut options = Options::default();
        options.credentials =
            self.given.clone().or_else(|| self.token.clone().map(Credentials::token));
        if self.tls_cert.is_some() != self.tls_key.is_some()
            || (self.tls_cert.is_some() && self.tls_ca.is_none())
        {
            return Err(usage("a certificate needs --tls-cert, --tls-key and --tls-ca together"));
        }
        if let Some(mut files) = self.tls_ca.clone().map(TlsFiles::of_authority) {
            files.identity = self.tls_cert.clone().zip(self.tls_key.clone());
            files.node_name = self.tls_node_name.clone().unwrap_or(files.node_name);
            options.tls = Some(Tls::new(files).map_err(usage)?);
        }
        Ok(options)
    }

    /// Replaces the file by one that only its owner can read.
    fn write(&self, path: &Path) -> io::Result<()> {
        let directory: &Path = path.parent().unwrap_or(path);
        fs::create_dir_all(directory)?;
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        file.write_all(toml::to_string(self).map_err(io::Error::other)?.as_bytes())?;
        Ok(file.persist(path).map(drop)?)
    }
}

fn credentials(user: Option<&String>, file: Option<&Path>) -> Result<Option<Credentials>, Failure> {
    let secret: Option<String> = match (file, user) {
        (Some(file), _) => Some(first_line(file)?),
        (None, Some(user)) => {
            Some(variable("KV_PASSWORD").map_or_else(|| ask(&format!("Password of {user}")), Ok)?)
        }
        (None, None) => variable("KV_TOKEN"),
    };
    match secret.map(|secret| Credentials::password(user.cloned().unwrap_or_default(), secret)) {
        Some(given) if user.is_none() && !given.is_token() => {
            Err(usage("a password needs --user; a token begins with 'kvt_'"))
        }
        given => Ok(given),
    }
}

/// A secret in a file, whatever saved it.
pub(crate) fn first_line(path: &Path) -> Result<String, Failure> {
    Ok(input::text(path).map_err(usage)?.lines().next().unwrap_or_default().to_owned())
}

/// Asks a person for a secret, without showing it.
pub(crate) fn ask(question: &str) -> Result<String, Failure> {
    let terminal = console::Term::stderr();
    if !io::stderr().is_terminal() {
        return Err(usage(
            "there is no terminal to ask for a password; use --secret-file or KV_PASSWORD",
        ));
    }
    terminal
        .write_str(&format!("{}: ", notation::escaped(question)))
        .and_then(|()| terminal.read_secure_line())
        .map_err(usage)
}

/// Checks the login, and writes the profile.
pub(crate) fn log_in(session: &Session, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let mut profile: Profile = session.profile.clone();
    let path: PathBuf =
        profile.path.clone().ok_or_else(|| usage("a profile needs HOME or XDG_CONFIG_HOME"))?;
    let user: String = access::caller(session)?;
    match profile.given.take() {
        Some(_) if user == ANONYMOUS => {
            return Err(usage("the cluster has no users; 'kv user add' makes one"));
        }
        Some(given) if given.is_token() => {
            (profile.token, profile.token_name) = (Some(given.secret), None)
        }
        Some(_) => {
            let (token, digest) = new_token().map_err(usage)?;
            let name: String = format!(
                "login-{:02x}{:02x}{:02x}{:02x}",
                digest[0], digest[1], digest[2], digest[3]
            );
            session.client.change_access(AccessChange::AddToken(
                user.clone(),
                name.clone(),
                digest,
            ))?;
            if let Some(earlier) = profile.token_name.replace(name) {
                // It may be gone, or be another user's.
                _ = session.client.change_access(AccessChange::RemoveToken(user.clone(), earlier));
            }
            profile.token = Some(token);
        }
        None => {}
    }
    profile
        .write(&path)
        .map_err(|error| usage(format!("{} cannot be written: {error}", notation::path(&path))))?;
    let text: String = format!("logged in as {user}; the profile is {}", notation::path(&path));
    session.style.print(&text, &json!({ "user": user, "profile": path.display().to_string() }), out)
}

/// Removes the profile, and the token that was made for it.
pub(crate) fn log_out(session: &Session, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let Profile { path, token_name, .. } = &session.profile;
    let path: &PathBuf =
        path.as_ref().filter(|path| path.exists()).ok_or_else(|| usage("no profile is in use"))?;
    match token_name.as_ref().map(|name| (name, access::caller(session))) {
        Some((name, Ok(user))) => {
            drop(session.client.change_access(AccessChange::RemoveToken(user, name.clone()))?)
        }
        // The token is gone already.
        Some((_, Err(Failure::Client(error)))) if error.is_denied() => {}
        Some((_, Err(failure))) => return Err(failure),
        None => {}
    }
    fs::remove_file(path)
        .map_err(|error| usage(format!("{} cannot be removed: {error}", notation::path(path))))?;
    session.style.print("logged out", &json!({ "logged_out": true }), out)
}
