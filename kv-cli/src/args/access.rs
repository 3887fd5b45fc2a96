//! Arguments of logins, users and roles. None takes a secret, which other users of the machine would see.

use std::ffi::OsString;
use std::path::PathBuf;

use bytesize::ByteSize;
use clap::{Args, Subcommand, ValueEnum};
use kv_client::access::Right;

/// The way into a cluster with TLS or users.
#[derive(Debug, Args)]
#[command(next_help_heading = "TLS and authentication")]
pub(crate) struct LoginArgs {
    /// Connect over TLS using ca.crt in this directory. If it also contains tls.crt and tls.key,
    /// authenticate with them.
    #[arg(long, global = true, hide_short_help = true, env = "KV_TLS", value_name = "DIR")]
    pub(crate) tls: Option<PathBuf>,
    /// Connect over TLS, and verify the nodes with this CA certificate.
    #[arg(long, global = true, hide_short_help = true, env = "KV_TLS_CA", value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Authenticate with this client certificate (mutual TLS).
    #[arg(long, global = true, hide_short_help = true, env = "KV_TLS_CERT", value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Private key of the client certificate.
    #[arg(long, global = true, hide_short_help = true, env = "KV_TLS_KEY", value_name = "FILE")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Name to expect in node certificates. Default: kv-node.
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "KV_TLS_NODE_NAME",
        value_name = "NAME"
    )]
    pub(crate) tls_node_name: Option<String>,
    /// Authenticate as this user. The password is read from --secret-file or KV_PASSWORD, or you
    /// are prompted for it. To use a token instead, omit --user and set --secret-file or KV_TOKEN.
    #[arg(
        long = "user",
        global = true,
        hide_short_help = true,
        env = "KV_USER",
        value_name = "NAME"
    )]
    pub(crate) login_user: Option<String>,
    /// Read the password or token from this file.
    #[arg(
        long,
        global = true,
        hide_short_help = true,
        env = "KV_SECRET_FILE",
        value_name = "FILE"
    )]
    pub(crate) secret_file: Option<PathBuf>,
    /// Use this profile, saved by 'kv login'. Default: the profile 'default', unless you pass
    /// --endpoints.
    #[arg(long, global = true, hide_short_help = true, env = "KV_PROFILE", value_name = "NAME")]
    pub(crate) profile: Option<String>,
}

/// A command about users.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user.
    ///
    /// You are prompted for the password, or it is read from standard input.
    #[command(after_help = "Example: kv user add ann --role writer")]
    Add {
        /// Name: up to 64 letters, digits, '-', '_', '.' and '@'.
        name: String,
        /// Assign a role, such as admin, writer or reader. Can be repeated.
        #[arg(long)]
        role: Vec<String>,
        /// Set no password, so that the user can authenticate only with a token or certificate.
        #[arg(long)]
        no_password: bool,
        /// Read the password from this file.
        #[arg(long, value_name = "FILE", conflicts_with = "no_password")]
        password_file: Option<PathBuf>,
        /// Do nothing if the user already exists.
        #[arg(long)]
        if_missing: bool,
    },
    /// List users with their roles, credentials and limits.
    #[command(after_help = "Example: kv user list")]
    List,
    /// Delete a user and invalidate their logins.
    #[command(after_help = "Example: kv user remove ann")]
    Remove {
        /// User name.
        name: String,
    },
    /// Change a user's password.
    ///
    /// This invalidates every login made with the old password, including those saved by 'kv
    /// login'.
    #[command(after_help = "Example: kv user password ann")]
    Password {
        /// User name.
        name: String,
        /// Remove the password.
        #[arg(long)]
        none: bool,
        /// Read the new password from this file.
        #[arg(long, value_name = "FILE", conflicts_with = "none")]
        password_file: Option<PathBuf>,
    },
    /// Assign a role to a user.
    #[command(after_help = "Example: kv user grant ann reader")]
    Grant {
        /// User name.
        name: String,
        /// Role name.
        role: String,
    },
    /// Remove a role from a user.
    #[command(after_help = "Example: kv user revoke ann writer")]
    Revoke {
        /// User name.
        name: String,
        /// Role name.
        role: String,
    },
    /// Create an access token and print it. It cannot be shown again.
    #[command(after_help = "Example: kv user add-token ann laptop")]
    AddToken {
        /// User name.
        name: String,
        /// Token name.
        token: String,
        /// Expire the token after this duration, such as 12h or 90d. Default: never.
        #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
        ttl: Option<std::time::Duration>,
    },
    /// Revoke a token and invalidate the logins that use it.
    #[command(after_help = "Example: kv user remove-token ann laptop")]
    RemoveToken {
        /// User name.
        name: String,
        /// Token name.
        token: String,
    },
    /// Set a user's rate and connection limits.
    ///
    /// Limits apply to each node separately. Any limit that you omit is removed.
    #[command(
        after_help = "Example: kv user limit ann --requests 1000 --bytes 10MiB --connections 50"
    )]
    Limit {
        /// User name.
        name: String,
        /// Maximum requests per second.
        #[arg(long, value_name = "COUNT")]
        requests: Option<u64>,
        /// Maximum bytes per second, counting requests and responses.
        #[arg(long, value_name = "SIZE")]
        bytes: Option<ByteSize>,
        /// Maximum number of connections across all ports.
        #[arg(long, value_name = "COUNT")]
        connections: Option<u64>,
    },
}

/// A command about roles.
#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Create a role with no permissions.
    #[command(after_help = "Example: kv role add shop")]
    Add {
        /// Name: up to 64 letters, digits, '-', '_', '.' and '@'.
        name: String,
    },
    /// List roles with their permissions.
    #[command(after_help = "Example: kv role list")]
    List,
    /// Delete a role and remove it from all users.
    #[command(after_help = "Example: kv role remove shop")]
    Remove {
        /// Role name.
        name: String,
    },
    /// Grant a role a permission on a keyspace or key prefix.
    ///
    /// This replaces the role's existing permission on the same keyspace and prefix.
    #[command(after_help = "Example: kv role grant shop write default --prefix order/")]
    Grant {
        /// Role name.
        name: String,
        /// Permission to grant. Each one includes those listed before it.
        #[arg(value_name = "PERMISSION")]
        right: RightName,
        /// Keyspace name, or '*' for all keyspaces.
        #[arg(value_name = "KEYSPACE")]
        place: String,
        /// Restrict the permission to keys with this prefix.
        #[arg(long, default_value = "")]
        prefix: OsString,
    },
    /// Allow a role to take backups.
    ///
    /// This permission gives read access to all data and password hashes, but no write access.
    #[command(after_help = "Example: kv role grant-backup archivist")]
    GrantBackup {
        /// Role name.
        name: String,
    },
    /// Revoke the backup permission of a role.
    #[command(after_help = "Example: kv role revoke-backup archivist")]
    RevokeBackup {
        /// Role name.
        name: String,
    },
    /// Revoke a permission from a role.
    ///
    /// To require authentication on a cluster that allows anonymous access, run 'kv role revoke
    /// anonymous'.
    #[command(after_help = "Example: kv role revoke shop default --prefix order/")]
    Revoke {
        /// Role name.
        name: String,
        /// Keyspace on which the permission was granted.
        #[arg(value_name = "KEYSPACE", default_value = "*")]
        place: String,
        /// Key prefix on which the permission was granted.
        #[arg(long, default_value = "")]
        prefix: OsString,
    },
}

/// A right.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum RightName {
    Read,
    Write,
    Admin,
}

impl From<RightName> for Right {
    fn from(name: RightName) -> Self {
        [Self::Read, Self::Write, Self::Admin][name as usize]
    }
}
