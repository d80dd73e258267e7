//! `duramen dev --secure`, and the commands for users, ACLs and quotas.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use duramen_tests::processes::{Outcome, Tool};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use super::dev::Dev;
use crate::program;

const SHOP: &str = "--user shop --password-file shop.password";

/// Shorter than the time for which a command retries.
const PATIENCE: Duration = Duration::from_secs(25);

/// Runs commands with the variables of the administrator.
struct Shell<'a> {
    tool: Tool,
    home: &'a Path,
    http: String,
    ca: String,
    token: String,
}

impl<'a> Shell<'a> {
    async fn start(home: &'a Path) -> Outcome<(Dev, Self)> {
        let mut dev = Dev::start(home, &["--secure", "--dir", &home.to_string_lossy()])?;
        let (node, ready) = (dev.event("node").await?, dev.event("ready").await?);
        let text = |value: &Value| value.as_str().map(str::to_owned).ok_or("a field is missing");
        assert_eq!(ready["user"], "admin");
        secret(text(&ready["password_file"])?.as_ref())?;
        let token = secret(text(&ready["token_file"])?.as_ref())?;
        let tool = Tool::new(&program(), &[text(&node["grpc"])?], home);
        Ok((dev, Self { tool, home, http: text(&node["http"])?, ca: text(&ready["ca"])?, token }))
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.tool.command(&line.split(' ').collect::<Vec<_>>());
        command.env("DURAMEN_TLS_CA", &self.ca).env("DURAMEN_TOKEN", &self.token);
        command.current_dir(self.home);
        command
    }

    /// Checks the exit code and a part of the output. Returns stdout.
    async fn expect(&self, line: &str, code: i32, part: &str) -> Outcome<String> {
        let output = tokio::time::timeout(PATIENCE, self.command(line).output()).await;
        let output = output.map_err(|_| format!("{line} does not end"))??;
        let stdout = String::from_utf8(output.stdout)?;
        let all = format!("{stdout}{}", String::from_utf8(output.stderr)?);
        assert!(output.status.code() == Some(code) && all.contains(part), "{line}: {all}");
        assert!(self.token.is_empty() || !all.contains(&self.token), "{line} shows the key");
        Ok(stdout)
    }

    async fn json(&self, line: &str) -> Outcome<Value> {
        Ok(serde_json::from_str(&self.expect(&format!("{line} --json"), 0, "").await?)?)
    }
}

fn secret(path: &Path) -> Outcome<String> {
    assert_eq!(path.metadata()?.permissions().mode() & 0o777, 0o600, "{path:?}");
    Ok(std::fs::read_to_string(path)?.trim().to_owned())
}

#[tokio::test]
async fn secure_dev_cluster_is_administered_with_commands_and_restarts() -> Outcome {
    let home = tempfile::tempdir()?;
    let (mut dev, shell) = Shell::start(home.path()).await?;
    users(&shell).await?;
    permissions(&shell).await?;
    rotation(&shell).await?;
    http(&shell).await?;
    shell.json("quota set --for shop --requests 900 --fetch-bytes 5000").await?;
    let quotas = shell.json("quota remove --for shop --fetch-bytes").await?;
    assert_eq!((&quotas[0]["requests"], &quotas[0]["fetch_bytes"]), (&json!(900), &Value::Null));
    dev.end().await?;

    let (mut dev, mut again) = Shell::start(home.path()).await?;
    assert_eq!(again.token, shell.token);
    let list = "quota list --user admin --password-file admin/password";
    assert_eq!(again.json(list).await?, quotas);
    assert_eq!(again.json("quota remove --for shop").await?, json!([]));
    again.json("user delete shop").await?;
    again.expect(&format!("user whoami {SHOP}"), 1, "password is wrong").await?;
    again.token.clear();
    again.expect("topic list", 1, "--token-file FILE").await?;
    again.ca.clear();
    again.expect("topic list", 1, "--tls-ca FILE").await?;
    dev.end().await
}

#[tokio::test]
async fn commands_explain_missing_tls_and_acls_without_effect() -> Outcome {
    let home = tempfile::tempdir()?;
    let (mut dev, mut shell) = Shell::start(home.path()).await?;
    shell.expect("acl add --for u --deny all --topic t*", 2, "--prefixed").await?;
    shell.json("acl add --for u --allow read --topic * --host 10.0.0.7").await?;
    shell.expect("acl test --for u --operation read --topic t", 1, "add --host").await?;
    shell.token.clear();
    shell.ca.clear();
    shell.expect("doctor", 1, "requires TLS").await?;
    shell.expect(&format!("health --http-listen {}", shell.http), 1, "--tls-dir").await?;
    dev.end().await
}

async fn users(shell: &Shell<'_>) -> Outcome {
    shell.expect("user create --help", 0, "DURAMEN_TOKEN").await?;
    shell.expect("server --tls", 2, "--tls-dir").await?;
    shell.expect("user create shop --json", 2, "--out").await?;
    let created = shell.json("user create shop --out shop.password").await?;
    assert!(!created.to_string().contains(&secret(&shell.home.join("shop.password"))?));
    // The failure must not replace the password in the file.
    shell.expect("user create shop --out other.password", 1, "user rotate").await?;
    shell.expect("user create other --out shop.password", 1, "shop.password exists").await?;
    assert_eq!(shell.json(&format!("user whoami {SHOP}")).await?["user"], "shop");
    shell.json("user create robot --no-password").await?;
    shell.json("user key create robot --out robot.key").await?;
    let key = shell.json("user key create robot --out old.key").await?;
    let id = key["id"].as_str().ok_or("no id")?;
    shell.expect("user list", 0, id).await?;
    shell.json(&format!("user key delete {id}")).await?;
    shell.expect("user whoami --token-file old.key", 1, "authentication failed").await.map(drop)
}

/// Each role works with only its own permission.
async fn permissions(shell: &Shell<'_>) -> Outcome {
    std::fs::write(shell.home.join("input"), "first\n")?;
    shell.expect("queue create jobs", 0, "").await?;
    let produce = format!("produce jobs --file input {SHOP}");
    let test = "acl test --for shop --operation write --topic jobs";
    shell.expect(&produce, 1, "duramen acl add --for shop --allow write").await?;
    shell.expect(test, 1, "denied").await?;
    let added = shell.json("acl add --for shop --allow write --topic jo --prefixed").await?;
    assert_eq!(shell.json("acl list --for shop").await?, added);
    assert_eq!(shell.json(test).await?["acl"], added[0]);
    shell.expect(&produce, 0, "").await?;
    shell.expect(&format!("topic describe jobs {SHOP}"), 0, "describe-configs").await?;

    shell.json("acl add --for robot --allow read --queue jobs").await?;
    let work = "queue work jobs --count 1 --token-file robot.key -- env";
    shell.expect(work, 0, "DURAMEN_QUEUE=jobs").await?;

    let grant = "acl add --for shop --allow read --topic jobs";
    shell.expect(&format!("consume jobs --offset first {SHOP}"), 1, grant).await?;
    shell.json(grant).await?;
    let remove = "acl remove --for shop --allow write --topic jo --prefixed";
    assert_eq!(shell.json(remove).await?, added);
    shell.expect(remove, 1, "no such ACL").await.map(drop)
}

/// A member of a group continues after its password file has changed.
async fn rotation(shell: &Shell<'_>) -> Outcome {
    shell.json("acl add --for shop --allow read --group g").await?;
    shell.json("acl add --for shop --allow read --topic jobs --prefixed").await?;
    let consume = format!("consume --pattern jobs.* --group g --offset first --follow {SHOP}");
    let mut member = shell.command(&consume).spawn()?;
    let mut lines = BufReader::new(member.stdout.take().ok_or("no stdout")?).lines();
    let mut next = async || tokio::time::timeout(PATIENCE, lines.next_line()).await;
    assert_eq!(next().await??.as_deref(), Some("first"));
    shell.json("user rotate shop --out shop.password").await?;
    // A new topic needs new calls, even if the nodes have not ended the old streams yet.
    shell.json("topic create jobs2 --partitions 1").await?;
    std::fs::write(shell.home.join("input"), "second\n")?;
    shell.expect("produce jobs2 --file input", 0, "").await?;
    assert_eq!(next().await??.as_deref(), Some("second"));
    Ok(member.kill().await?)
}

async fn http(shell: &Shell<'_>) -> Outcome {
    shell.json("user key create shop --out shop.key").await?;
    shell.json("acl add --for robot --allow describe --cluster").await?;
    let [denied, allowed] = ["shop.key", "robot.key"].map(|name| secret(&shell.home.join(name)));
    super::secure_http::check_routes(&shell.http, &std::fs::read(&shell.ca)?, &denied?, &allowed?)
        .await
}
