//! The files of `klamm dev --secure`: a certificate authority, a certificate for the nodes,
//! passwords, and configurations for clients.

use crate::cli::scram::{self, random_bytes};
use anyhow::{Context as _, Result, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use klamm_metadata::security::STANDARD_AUTHORIZER;
use klamm_metadata::security::scram::Scram;
use klamm_net::config::properties::line;
use klamm_protocol::wire::records::metadata::MetadataRecord;
use klamm_sys::clock::Clock;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

const FOLDER: &str = "security";
const MODULES: &str = "org.apache.kafka.common.security";
const VALID_YEARS: i32 = 10;
const YEAR_MS: i64 = 31_556_952_000;

pub(super) struct Files {
    folder: PathBuf,
    admin_password: String,
    node_password: String,
}

impl Files {
    pub(super) fn exist_in(dir: &Path) -> bool {
        dir.join(FOLDER).exists()
    }

    /// Whether this entry of `dir` was made by [`open`](Self::open).
    pub(super) fn is_own_folder(dir: &Path, name: &str) -> bool {
        (name == FOLDER && dir.join(FOLDER).join("node.password").exists())
            || name.strip_suffix(".tmp") == Some(FOLDER)
    }

    /// Creates the keys and passwords unless they exist.
    pub(super) fn open(dir: &Path) -> Result<Self> {
        let failed =
            |error: io::Error| anyhow!("cannot use {}: {error}", dir.join(FOLDER).display());
        let folder = std::path::absolute(dir.join(FOLDER)).map_err(failed)?;
        if !folder.exists() {
            // The folder is complete or absent.
            let temporary = folder.with_extension("tmp");
            fs::create_dir_all(dir)
                .and_then(|()| create(&temporary))
                .and_then(|()| fs::rename(temporary, &folder))
                .map_err(failed)?;
        }
        let read = |name| {
            fs::read_to_string(folder.join(name)).map(|text| text.trim().to_owned()).map_err(failed)
        };
        Ok(Self {
            admin_password: read("admin.password")?,
            node_password: read("node.password")?,
            folder,
        })
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.folder.join(name).display().to_string()
    }

    /// Nodes log in to each other with PLAIN, which needs no metadata.
    pub(super) fn node_properties(&self) -> Vec<(&'static str, String)> {
        let password = &self.node_password;
        let login = format!(
            r#"{MODULES}.plain.PlainLoginModule required username="node" password="{password}" user_node="{password}";"#
        );
        let properties = [
            ("listener.security.protocol.map", "SASL_SSL:SASL_SSL,CONTROLLER:SASL_SSL"),
            ("ssl.keystore.location", &self.path("node.pem")),
            ("ssl.truststore.location", &self.path("ca.pem")),
            ("sasl.enabled.mechanisms", "SCRAM-SHA-512,SCRAM-SHA-256,PLAIN"),
            ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
            ("sasl.mechanism.controller.protocol", "PLAIN"),
            ("listener.name.sasl_ssl.plain.sasl.jaas.config", &login),
            ("listener.name.controller.plain.sasl.jaas.config", &login),
            ("authorizer.class.name", STANDARD_AUTHORIZER),
            ("super.users", "User:admin;User:node"),
        ];
        properties.map(|(key, value)| (key, value.to_owned())).into()
    }

    pub(super) fn users(&self) -> Result<Vec<MetadataRecord>> {
        let admin = |scram: Scram| {
            scram::parse(&format!("{}=[name=admin,password={}]", scram.name(), self.admin_password))
        };
        Scram::ALL
            .into_iter()
            .map(admin)
            .collect::<Result<_, _>>()
            .map_err(|_| anyhow!("{} is invalid", self.path("admin.password")))
    }

    /// Writes the configurations of the user `admin` for Java and for kcat.
    pub(super) fn write_clients(&self, servers: &str) -> Result<()> {
        let (password, ca) = (&self.admin_password, self.path("ca.pem"));
        let common = format!(
            "bootstrap.servers={servers}\nsecurity.protocol=SASL_SSL\nsasl.\
             mechanism=SCRAM-SHA-512\n"
        );
        let login = format!(
            r#"{MODULES}.scram.ScramLoginModule required username="admin" password="{password}";"#
        );
        // Java reads these files as Latin-1.
        let escape = |unit: u16| {
            u8::try_from(unit)
                .ok()
                .filter(u8::is_ascii)
                .map_or(format!("\\u{unit:04x}"), |byte| char::from(byte).into())
        };
        let location: String =
            line("ssl.truststore.location", &ca).encode_utf16().map(escape).collect();
        let java = format!("{common}sasl.jaas.config={login}\nssl.truststore.type=PEM\n{location}");
        let kcat = format!(
            "{common}sasl.username=admin\nsasl.password={password}\nssl.ca.location={ca}\n"
        );
        let written = write(&self.folder.join("client.properties"), &java)
            .and_then(|()| write(&self.folder.join("kcat.conf"), &kcat));
        written.with_context(|| format!("cannot write to {}", self.folder.display()))
    }
}

fn create(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let (ca, node) = certificates().map_err(io::Error::other)?;
    let password = || URL_SAFE_NO_PAD.encode(random_bytes()) + "\n";
    let files = [
        ("ca.pem", ca),
        ("node.pem", node),
        ("admin.password", password()),
        ("node.password", password()),
    ];
    files.iter().try_for_each(|(name, text)| write(&folder.join(name), text))
}

/// Only its owner can read the file.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all())
}

/// The authority's certificate, and the nodes' key and certificate. The authority's key is
/// discarded, so that trusting it is harmless.
fn certificates() -> Result<(String, String), rcgen::Error> {
    let year = 1970 + i32::try_from(Clock::new().now().wall.0 / YEAR_MS).unwrap_or(0);
    let params = |name: &str, hosts: &[&str]| {
        let mut params = CertificateParams::new(
            hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>(),
        )?;
        params.distinguished_name.push(DnType::CommonName, name);
        (params.not_before, params.not_after) =
            (rcgen::date_time_ymd(year - 1, 1, 1), rcgen::date_time_ymd(year + VALID_YEARS, 1, 1));
        Ok(params)
    };
    let mut ca = params("klamm dev CA", &[])?;
    (ca.is_ca, ca.key_usages) =
        (IsCa::Ca(BasicConstraints::Constrained(0)), vec![KeyUsagePurpose::KeyCertSign]);
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?;
    let (mut node, key) = (params("localhost", &["localhost", "127.0.0.1"])?, KeyPair::generate()?);
    node.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    node.use_authority_key_identifier_extension = true;
    Ok((ca.pem(), key.serialize_pem() + &node.signed_by(&key, &ca)?.pem()))
}
