//! `klamm user`: manage SCRAM users.

use super::ask::{Bootstrap, accept, ask_any, run};
use super::confirm::Confirm;
use super::output::{Output, Table, outln, printable};
use super::scram::{self, ITERATIONS_DEFAULT};
use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use clap::{Args, Subcommand};
use klamm_metadata::security::Secret;
use klamm_metadata::security::scram::Scram;
use klamm_net::client::admin::Admin;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use klamm_protocol::wire::api::describe_user_scram_credentials::{
    DescribeUserScramCredentialsRequest, UserName,
};
use std::io::{self, IsTerminal as _, Read as _};

const PASSWORD_BYTES_MAX: usize = 4096;

/// Create, list and delete SCRAM users
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm user set alice                  create the user or change its password, which is prompted for
  klamm user set alice < password.txt
  klamm user list
  klamm user delete alice

Connections that have logged in stay open until they must log in again (connections.max.reauth.ms).")]
pub(super) struct User {
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create a user or change its password, which is read from standard input
    #[command(visible_alias = "create")]
    Set {
        /// User name
        #[arg(value_parser = super::ask::user)]
        name: String,
        /// Set the password for this mechanism only [default: both SCRAM-SHA-256 and SCRAM-SHA-512]
        #[arg(short = 'm', long, value_parser = scram::mechanism)]
        mechanism: Option<Scram>,
        /// Iterations of the password hash
        #[arg(long, value_name = "COUNT", default_value_t = ITERATIONS_DEFAULT, value_parser = clap::value_parser!(i32).range(4096..=16_384))]
        iterations: i32,
    },
    /// List users and their mechanisms
    List {
        #[command(flatten)]
        output: Output,
    },
    /// Delete a user's passwords; its ACLs and quotas remain
    Delete {
        /// User name
        #[arg(value_parser = super::ask::user)]
        name: String,
        /// Delete the password for this mechanism only
        #[arg(short = 'm', long, value_parser = scram::mechanism)]
        mechanism: Option<Scram>,
        #[command(flatten)]
        confirm: Confirm,
    },
}

impl User {
    pub(super) fn run(self) -> Result<()> {
        let mut admin = self.bootstrap.admin()?;
        run(async move {
            match self.action {
                Action::Set { name, mechanism, iterations } => {
                    set(&mut admin, &name, mechanism, iterations).await
                }
                Action::List { output } => list(&mut admin, output).await,
                Action::Delete { name, mechanism, confirm } => {
                    delete(&mut admin, &name, mechanism, confirm).await
                }
            }
        })
    }
}

/// One line, without the byte order mark and line ending that an editor adds.
fn read_password() -> Result<Secret> {
    let failed = |error: io::Error| anyhow!("cannot read the password: {error}");
    let mut text = String::new();
    if io::stdin().is_terminal() {
        let terminal = console::Term::stderr();
        let prompt = |prompt| {
            terminal.write_str(prompt).and_then(|()| terminal.read_secure_line()).map_err(failed)
        };
        text = prompt("password: ")?;
        if prompt("again: ")? != text {
            bail!("the passwords differ");
        }
    } else {
        io::stdin()
            .take(2 * PASSWORD_BYTES_MAX as u64)
            .read_to_string(&mut text)
            .map_err(failed)?;
    }
    let password = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    if password.is_empty()
        || password.len() > PASSWORD_BYTES_MAX
        || password.contains(['\n', '\r', '\0'])
    {
        bail!(
            "expected a password on standard input: one line of UTF-8, with 1 to \
             {PASSWORD_BYTES_MAX} bytes"
        );
    }
    Ok(Secret::new(password))
}

async fn set(admin: &mut Admin, name: &str, only: Option<Scram>, iterations: i32) -> Result<()> {
    let password = read_password()?;
    // A request may name a user only once.
    for scram in
        mechanisms(admin).into_iter().filter(|scram| only.is_none_or(|only| only == *scram))
    {
        let salt = Bytes::copy_from_slice(&scram::random_bytes());
        let salted_password =
            Bytes::copy_from_slice(scram.salt_password(&password, &salt, iterations).expose());
        let upsertion = ScramCredentialUpsertion {
            name: name.to_owned(),
            mechanism: scram.code(),
            iterations,
            salt,
            salted_password,
        };
        alter(
            admin,
            name,
            AlterUserScramCredentialsRequest { upsertions: vec![upsertion], deletions: Vec::new() },
        )
        .await?;
        outln!("set the {} password of {}", scram.name(), printable(name));
    }
    Ok(())
}

async fn delete(
    admin: &mut Admin,
    name: &str,
    only: Option<Scram>,
    confirm: Confirm,
) -> Result<()> {
    let mut found = describe(admin, Some(name)).await?;
    found.retain(|(_, scram, _)| only.is_none_or(|only| only == *scram));
    if found.is_empty() {
        bail!(
            "user `{}` does not exist, or has no password for this mechanism; run `klamm user \
             list` to see the users",
            printable(name)
        );
    }
    if !confirm.approve(&[format!(
        "{}: this deletes {} password(s)",
        printable(name),
        found.len()
    )])? {
        return Ok(());
    }
    for scram in mechanisms(admin)
        .into_iter()
        .filter(|scram| found.iter().any(|(_, known, _)| known == scram))
    {
        let deletion = ScramCredentialDeletion { name: name.to_owned(), mechanism: scram.code() };
        alter(
            admin,
            name,
            AlterUserScramCredentialsRequest { deletions: vec![deletion], upsertions: Vec::new() },
        )
        .await?;
        outln!("deleted the {} password of {}", scram.name(), printable(name));
    }
    Ok(())
}

/// The mechanism of this command's own login comes last, because a change of that password ends its
/// connection.
fn mechanisms(admin: &Admin) -> [Scram; 2] {
    let is_sha256 =
        admin.connector().scram_login().is_some_and(|(_, scram)| scram == Scram::Sha256);
    if is_sha256 { [Scram::Sha512, Scram::Sha256] } else { Scram::ALL }
}

async fn alter(
    admin: &mut Admin,
    name: &str,
    request: AlterUserScramCredentialsRequest,
) -> Result<()> {
    let response = ask_any(admin, request).await?;
    let what = format!("cannot change the user `{}`", printable(name));
    response
        .results
        .iter()
        .try_for_each(|result| accept(&what, result.error_code, result.error_message.as_deref()))
}

/// The name, mechanism and iterations of each password.
async fn describe(admin: &mut Admin, name: Option<&str>) -> Result<Vec<(String, Scram, i32)>> {
    let users = name.map(|name| vec![UserName { name: name.to_owned() }]);
    let response = ask_any(admin, DescribeUserScramCredentialsRequest { users }).await?;
    accept("cannot list users", response.error_code, response.error_message.as_deref())?;
    let mut found = Vec::new();
    for user in
        response.results.iter().filter(|user| user.error_code != ErrorCode::RESOURCE_NOT_FOUND)
    {
        accept("cannot list users", user.error_code, user.error_message.as_deref())?;
        found.extend(user.credential_infos.iter().filter_map(|info| {
            Some((user.user.clone(), Scram::of_code(info.mechanism)?, info.iterations))
        }));
    }
    found.shared_sort();
    Ok(found)
}

async fn list(admin: &mut Admin, output: Output) -> Result<()> {
    let rows = describe(admin, None)
        .await?
        .into_iter()
        .map(|(name, scram, iterations)| [name.into(), scram.name().into(), iterations.into()]);
    output.list(
        &Table::new(["USER", "MECHANISM", "ITERATIONS"], rows),
        "no SCRAM users yet; create one with `klamm user set NAME`",
    );
    Ok(())
}
