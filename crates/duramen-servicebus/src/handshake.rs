//! Opens a connection: SASL, if the client asks for it, and the frames `open`.

use duramen_broker::{BrokerError, Credential, Session};
use duramen_net::Remote;
use duramen_types::ErrorKind;
use fe2o3_amqp_types::performatives::{ChannelMax, MaxFrameSize, Open};
use fe2o3_amqp_types::sasl::{SaslCode, SaslInit, SaslMechanisms, SaslOutcome};
use serde_amqp::primitives::{Array, Symbol};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

use crate::error::{Condition, Failure};
use crate::format::{AMQP_HEADER, Budget, Frames, Layer, SASL_HEADER, decode, put_frame};
use crate::limits;
use crate::node::Node;

/// Returns the client's limits, and its session, which may have no identity yet.
pub(crate) async fn run(
    node: &Node,
    remote: &Remote,
    start: [u8; 8],
    frames: &mut Frames<impl AsyncRead + Unpin>,
    output: &mut (impl AsyncWrite + Unpin),
) -> Result<(Open, Session), Failure> {
    node.wait_until_ready().await?;
    let budget = &mut Budget::new(limits::CONTROL_VALUES_MAX);
    let mut out = start.to_vec();
    let session = if start == SASL_HEADER {
        let offered = ["MSSBCBS", "PLAIN", "ANONYMOUS"]
            .into_iter()
            .chain(remote.certificate.as_ref().map(|_| "EXTERNAL"));
        put_frame(
            &mut out,
            Layer::Sasl,
            0,
            &SaslMechanisms { sasl_server_mechanisms: Array(offered.map(Symbol::from).collect()) },
            &[],
        );
        flush(output, &mut out).await?;
        let session =
            log_in(node, remote, decode(&frames.next(Layer::Sasl).await?.1, budget)?).await;
        let code = match &session {
            Ok(_) => SaslCode::Ok,
            Err(error) if error.kind() == ErrorKind::Retry => SaslCode::SysTemp,
            Err(_) => SaslCode::Auth,
        };
        put_frame(&mut out, Layer::Sasl, 0, &SaslOutcome { code, additional_data: None }, &[]);
        flush(output, &mut out).await?;
        let session = session?;
        if frames.header().await? != AMQP_HEADER {
            return Err(Condition::Framing.because("expected the header of AMQP 1.0"));
        }
        out.extend(AMQP_HEADER);
        session
    } else {
        node.broker.gate().login_with_certificate(remote)?
    };
    flush(output, &mut out).await?;
    let theirs: Open = decode(&frames.next(Layer::Amqp).await?.1, budget)?;
    put_frame(&mut out, Layer::Amqp, 0, &open(node, &theirs), &[]);
    flush(output, &mut out).await?;
    Ok((theirs, session))
}

async fn log_in(node: &Node, remote: &Remote, init: SaslInit) -> Result<Session, BrokerError> {
    let response = init.initial_response.unwrap_or_default();
    let fields: Vec<_> = str::from_utf8(&response).unwrap_or_default().splitn(4, '\0').collect();
    match (init.mechanism.as_str(), fields.as_slice()) {
        ("MSSBCBS" | "ANONYMOUS" | "EXTERNAL", _) => {
            node.broker.gate().login_with_certificate(remote)
        }
        ("PLAIN", &["", "", token]) => node.log_in_with(remote, Credential::Bearer(token)).await,
        ("PLAIN", &[acts_as, user, password]) if acts_as.is_empty() || acts_as == user => {
            node.log_in_with(remote, Credential::Password(user, password)).await
        }
        _ => Err(node.broker.gate().reject_login(remote, "", "the SASL message is invalid")),
    }
}

fn open(node: &Node, theirs: &Open) -> Open {
    let properties = [("product", "Duramen"), ("version", env!("CARGO_PKG_VERSION"))];
    Open {
        container_id: format!("duramen-{}", node.broker.peers().node_id()),
        hostname: None,
        max_frame_size: MaxFrameSize(limits::FRAME_BYTES_MAX),
        channel_max: ChannelMax(theirs.channel_max.0.min(limits::LINKS_MAX - 1)),
        idle_time_out: u32::try_from(limits::IDLE_TIME.as_millis() / 2).ok(),
        outgoing_locales: None,
        incoming_locales: None,
        offered_capabilities: None,
        desired_capabilities: None,
        properties: Some(
            properties.into_iter().map(|(key, value)| (key.into(), value.into())).collect(),
        ),
    }
}

async fn flush(output: &mut (impl AsyncWrite + Unpin), out: &mut Vec<u8>) -> std::io::Result<()> {
    output.write_all(&std::mem::take(out)).await?;
    output.flush().await
}
