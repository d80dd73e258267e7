//! The certificates and the administrator of a secured local cluster.
//!
//! ```text
//! DIR/tls/     as from `duramen certs create`
//! DIR/admin/   password, token, and the settings of other clients
//! ```

use std::path::{Path, PathBuf};

use duramen_client::{Client, ClientError, ErrorCode};
use duramen_command::connect::connect;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::login::{Login, LoginArgs};
use duramen_command::{certificates, private_file, secret_file};
use duramen_net::tls::{CA_FILE, Subject};
use duramen_report::shell;

use super::{ClusterPlan, HOST, NodePlan};
use crate::limits;

/// Each start renews the certificates of the nodes.
const CERTIFICATE_DAYS: u16 = 365;

/// The files of a secured local cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SecureFiles {
    tls: PathBuf,
    pub(crate) ca: PathBuf,
    pub(crate) password: PathBuf,
    pub(crate) token: PathBuf,
    header: PathBuf,
    librdkafka: PathBuf,
    java: PathBuf,
}

impl SecureFiles {
    /// The name of the administrator.
    pub(crate) const USER: &str = "admin";

    /// Creates the certificates of the nodes. An existing CA is kept.
    pub(crate) fn create(context: &Context, nodes: u64, dir: &Path) -> Result<Self, CliError> {
        let (tls, admin) = (dir.join("tls"), dir.join(Self::USER));
        let node = |id| Subject::Node { id, hosts: vec![HOST.into(), "localhost".into()] };
        let nodes: Vec<_> = (1..=nodes).map(node).collect();
        certificates::create(&tls, &nodes, context.now(), CERTIFICATE_DAYS)?;
        Ok(Self {
            ca: tls.join(CA_FILE),
            tls,
            password: admin.join("password"),
            token: admin.join("token"),
            header: admin.join("header"),
            librdkafka: admin.join("librdkafka.properties"),
            java: admin.join("java.properties"),
        })
    }

    pub(super) fn node_dir(&self, id: u64) -> PathBuf {
        self.tls.join(format!("node-{id}"))
    }

    /// Logs in with a node's certificate, which works without any user.
    pub(crate) fn node_login(&self) -> Result<Login, CliError> {
        let file = |name| Some(self.node_dir(1).join(name));
        LoginArgs { tls_cert: file("node.pem"), tls_key: file("node.key"), ..self.trust() }
            .load(|_| None)
    }

    /// Logs in with the administrator's API key.
    pub(super) fn admin_login(&self) -> Result<Login, CliError> {
        LoginArgs { token_file: Some(self.token.clone()), ..self.trust() }.load(|_| None)
    }

    fn trust(&self) -> LoginArgs {
        LoginArgs { tls_ca: Some(self.ca.clone()), ..LoginArgs::default() }
    }

    /// Creates the administrator, or makes the files of an earlier start valid again.
    pub(super) async fn ensure_admin(
        &self,
        context: &Context,
        plan: &ClusterPlan,
    ) -> Result<(), CliError> {
        let admin = client(context, plan, self.node_login()?).await?.security();
        if !self.password.exists() {
            let password = secret_file::generate_password(&*context.env.random);
            private_file::write(&self.password, &format!("{password}\n"))?;
        }
        let password = secret_file::read(&self.password)?;
        if let Err(error) = admin.create_user(Self::USER, Some(&password), true).await {
            let may_exist = error.code() == Some(ErrorCode::UserExists)
                || matches!(error, ClientError::UnknownOutcome { .. });
            if !may_exist {
                return Err(error.into());
            }
            admin.set_password(Self::USER, &password).await?;
        }
        if !self.token.exists() || client(context, plan, self.admin_login()?).await.is_err() {
            let new = admin.create_key(Self::USER, false).await?;
            private_file::write(&self.token, &format!("{}\n", new.key))?;
        }
        self.write_settings(plan, &password)
    }

    fn write_settings(&self, plan: &ClusterPlan, password: &str) -> Result<(), CliError> {
        let (servers, ca, user) = (plan.kafka_servers().join(","), self.ca.display(), Self::USER);
        let common = format!(
            "bootstrap.servers={servers}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512"
        );
        let librdkafka = format!(
            "{common}\nssl.ca.location={ca}\nsasl.username={user}\nsasl.password={password}\n"
        );
        let java = format!(
            "{common}\nssl.truststore.type=PEM\nssl.truststore.location={ca}\n\
             sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
             username={user:?} password={password:?};\n"
        );
        private_file::write(&self.librdkafka, &librdkafka)?;
        private_file::write(&self.java, &java.replace('\\', r"\\"))?;
        let token = secret_file::read(&self.token)?;
        private_file::write(&self.header, &format!("Authorization: Bearer {token}\n"))
    }

    /// Returns the shell command that configures `duramen`.
    pub(crate) fn exports(&self) -> String {
        format!("export DURAMEN_TLS_CA={} DURAMEN_TOKEN_FILE={}", word(&self.ca), word(&self.token))
    }

    /// Returns commands for other clients. No secret becomes the argument of a process.
    pub(crate) fn examples(&self, node: &NodePlan) -> String {
        let NodePlan { grpc, http, kafka, .. } = node;
        let [ca, password, token, header, librdkafka, java] =
            [&self.ca, &self.password, &self.token, &self.header, &self.librdkafka, &self.java]
                .map(|path| word(path));
        [
            format!("The password of the user {} is in {password}.", Self::USER),
            format!("kcat and librdkafka:\n  kcat -F {librdkafka} -L"),
            "Java:".to_owned(),
            format!("  kafka-topics.sh --bootstrap-server {kafka} --command-config {java} --list"),
            format!("HTTP:\n  curl --cacert {ca} -H @{header} https://{http}/metrics"),
            format!("gRPC:\n  KEY=$(cat {token}) grpcurl -cacert {ca} -expand-headers \\"),
            format!(
                "    -H 'authorization: Bearer ${{KEY}}' {grpc} duramen.v1.SecurityService/WhoAmI"
            ),
        ]
        .join("\n")
    }
}

async fn client(context: &Context, plan: &ClusterPlan, login: Login) -> Result<Client, CliError> {
    connect(&Context { login, ..context.clone() }, &plan.servers(), limits::READY_TIMEOUT).await
}

fn word(path: &Path) -> String {
    shell::word(&path.to_string_lossy())
}
