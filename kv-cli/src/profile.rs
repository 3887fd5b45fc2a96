//! The way to a cluster, from options and from a profile; `kv login`, which writes one, and `kv logout`.
//!
//! A profile has a token and never a password, so a lost file is mended by removing one token.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _, Write};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use kv_client::access::{ANONYMOUS, AccessChange, Credentials, Options, Tls, TlsFiles, new_token};
use kv_client::blocking::Client;
use kv_types::access::{check_name, login_token_name};
use nix::sys::termios::{LocalFlags, SpecialCharacterIndices};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::args::{Args, Command};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::session::Session;
use crate::terminal_mode::{CTRL_C, LINE_BYTES_MAX, TerminalMode};
use crate::{access, input, notation};

const ENDPOINT_DEFAULT: &str = "127.0.0.1:7101";
/// The time limit for revoking the token of a replaced profile, whose cluster may be gone.
const REVOKE_TIME: Duration = Duration::from_secs(5);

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
            Some(path) => Self::read(path)?,
            None if login.profile.is_some() && !logs_in => {
                return Err(usage(format!(
                    "there is no profile '{name}'; create it with 'kv login'"
                )));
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

    fn read(path: &Path) -> Result<Self, Failure> {
        // The message of the parser would quote the line, and so the token.
        toml::from_str(&input::text(path).map_err(usage)?).map_err(|_| {
            usage(format!(
                "{} is not a valid profile; delete it and run 'kv login'",
                notation::path(path)
            ))
        })
    }

    /// Revokes the token that `kv login` made for this profile, by logging in with it. Returns false if the
    /// cluster does not know it.
    fn revoke_token(&self, time_limit: Duration) -> Result<bool, Failure> {
        let Some(name) = &self.token_name else { return Ok(true) };
        let options: Options = Self { given: None, ..self.clone() }.options()?;
        let client: Client = Client::connect_with(self.endpoints.clone(), options)
            .map_err(usage)?
            .with_deadline(time_limit);
        match client.access().map(|view| view.caller) {
            Ok(Some(user)) if user != ANONYMOUS => {
                drop(client.change_access(AccessChange::RemoveToken(user, name.clone()))?)
            }
            Err(error) if !error.is_denied() => return Err(error.into()),
            Ok(_) | Err(_) => return Ok(false),
        }
        Ok(true)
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
            Some(variable("KV_PASSWORD").map_or_else(|| ask(&format!("Password for {user}")), Ok)?)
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
    if !io::stderr().is_terminal() {
        return Err(usage(
            "there is no terminal to ask for a password; use --secret-file or KV_PASSWORD",
        ));
    }
    read_secret(question).map_err(usage)?.ok_or_else(|| usage("no password was entered"))
}

/// Returns none after Ctrl-C or Ctrl-D.
fn read_secret(question: &str) -> io::Result<Option<String>> {
    let mut terminal: &File = &if io::stdin().is_terminal() {
        io::stdin().as_fd().try_clone_to_owned()?.into()
    } else {
        File::open("/dev/tty")?
    };
    // Ctrl-C ends the line, because a signal would leave the echo off.
    let _mode: TerminalMode<'_> = TerminalMode::change(terminal.as_fd(), |mode| {
        mode.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
        mode.control_chars[SpecialCharacterIndices::VEOL as usize] = CTRL_C;
    })?;
    write!(io::stderr(), "{}: ", notation::escaped(question))?;
    crate::paste::note_question();
    // A terminal returns one line for each read. The second half of CR LF looks like an empty one.
    let mut line: [u8; LINE_BYTES_MAX + 1] = [0; LINE_BYTES_MAX + 1];
    let mut length: usize = terminal.read(&mut line)?;
    while line[..length] == *b"\n" {
        length = terminal.read(&mut line)?;
    }
    writeln!(io::stderr())?;
    let [secret @ .., b'\n' | b'\r'] = &line[..length] else { return Ok(None) };
    String::from_utf8(secret.to_vec()).map(Some).map_err(io::Error::other)
}

/// Checks the login, and writes the profile.
pub(crate) fn log_in(session: &Session, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let mut profile: Profile = session.profile.clone();
    let path: PathBuf = profile
        .path
        .clone()
        .ok_or_else(|| usage("cannot locate the profile directory; set HOME or XDG_CONFIG_HOME"))?;
    let user: String = access::caller(session)?;
    let (earlier, mut is_new): (Profile, bool) = (Profile::read(&path).unwrap_or_default(), false);
    match profile.given.take() {
        Some(_) if user == ANONYMOUS => {
            return Err(usage("the cluster has no users; create one with 'kv user add'"));
        }
        Some(given) if given.is_token() => {
            (profile.token, profile.token_name) = (Some(given.secret), None)
        }
        Some(_) => {
            let (token, digest) = new_token().map_err(usage)?;
            let name: String = login_token_name(&digest);
            session.client.change_access(AccessChange::AddToken(
                user.clone(),
                name.clone(),
                digest,
            ))?;
            (profile.token, profile.token_name, is_new) = (Some(token), Some(name), true);
        }
        None => {}
    }
    if let Err(error) = profile.write(&path) {
        let cause: Failure = usage(format!("{} cannot be written: {error}", notation::path(&path)));
        if is_new && profile.revoke_token(REVOKE_TIME).is_err() {
            let next: &str = "Remove it with 'kv user remove-token'.";
            return Err(Failure::Partly {
                cause: cause.into(),
                done: "creating a token".into(),
                next,
            });
        }
        return Err(cause);
    }
    if let Some(name) = earlier.token_name.as_ref().filter(|_| earlier.token != profile.token) {
        // The addresses in the replaced profile may be outdated, but its secret must not go to another cluster.
        let is_here: bool = session.client.access().is_ok_and(|view| {
            view.access.named(&user).is_some_and(|(_, own)| own.tokens.contains_key(name))
        });
        let is_revoked: bool = match is_here {
            true => session
                .client
                .change_access(AccessChange::RemoveToken(user.clone(), name.clone()))
                .is_ok(),
            false => earlier.revoke_token(REVOKE_TIME).is_ok(),
        };
        if !is_revoked {
            session.remark(&format!(
                "kv: the token '{}' of the previous login could not be revoked; \
                 use 'kv user remove-token'",
                notation::escaped(name)
            ));
        }
    }
    warn_of_overrides(session, &profile);
    let text: String = format!("logged in as {user}; the profile is {}", notation::path(&path));
    session.style.print(&text, &json!({ "user": user, "profile": path.display().to_string() }), out)
}

/// Warns about environment variables that will make later commands ignore the login.
fn warn_of_overrides(session: &Session, profile: &Profile) {
    let has_both: bool = profile.token.is_some() && profile.tls_cert.is_some();
    let candidates: [(&str, bool); 6] = [
        ("KV_ENDPOINTS", variable("KV_PROFILE").is_none()),
        ("KV_TLS", has_both),
        ("KV_TLS_CERT", has_both),
        ("KV_TOKEN", variable("KV_TOKEN") != profile.token),
        ("KV_USER", true),
        ("KV_SECRET_FILE", true),
    ];
    let set =
        candidates.into_iter().filter(|(name, overrides)| *overrides && variable(name).is_some());
    let names: Vec<&str> = set.map(|(name, _)| name).collect();
    if !names.is_empty() {
        session.remark(&format!(
            "kv: environment variables override this login. To use it, run: unset {}",
            names.join(" ")
        ));
    }
}

/// Removes the profile, and the token that was made for it.
pub(crate) fn log_out(session: &Session, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let path: &PathBuf = session
        .profile
        .path
        .as_ref()
        .filter(|path| path.exists())
        .ok_or_else(|| usage("no profile is in use"))?;
    // Options may have replaced the login of this command, but it is the saved token that must be revoked.
    let Profile { token, token_name, .. } = Profile::read(path)?;
    let saved = Profile { token, token_name, ..session.profile.clone() };
    if !saved.revoke_token(session.time_limit)? {
        session.remark(
            "kv: the cluster does not know this token: \
             it was revoked before, or belongs to another cluster",
        );
    }
    fs::remove_file(path).map_err(|error| {
        let cause: Failure = usage(format!("{} cannot be removed: {error}", notation::path(path)));
        match saved.token_name {
            Some(_) => Failure::Partly {
                cause: cause.into(),
                done: "revoking the token".into(),
                next: "Remove the file.",
            },
            None => cause,
        }
    })?;
    session.style.print("logged out", &json!({ "logged_out": true }), out)
}
