//! RabbitMQ's management calls. A request has a method, a path and a body, and the answer is its
//! status.

use std::io;

use duramen_broker::{Broker, ManagementRequest};
use duramen_env::Env;

use super::load::Load;
use super::plan::Plan;
use super::{SimError, line_port, security};

const PORT: u16 = 15_672;

pub(super) async fn serve(plan: &Plan, env: &Env, broker: &Broker) -> io::Result<()> {
    if !plan.has(Load::Amqp) {
        return Ok(());
    }
    line_port::serve(plan, env, PORT, async |line| answer(broker, line).await).await
}

async fn answer(broker: &Broker, line: &str) -> Result<u32, SimError> {
    let (method, rest) = line.split_once(' ').ok_or("no method")?;
    let (path, body) = rest.split_once(' ').ok_or("no path")?;
    let request = ManagementRequest {
        session: security::operator(broker)?,
        method: method.to_owned(),
        path: path.to_owned(),
        query: String::new(),
        body: body.to_owned().into(),
    };
    let listener = broker.peers().amqp_listener().ok_or("no listener")?;
    let (status, _) = listener.manage(request).await;
    Ok(status.into())
}

/// Returns the status of a call.
pub(super) async fn call(env: &Env, node: &str, line: &str) -> Result<u32, SimError> {
    line_port::call(env, node, PORT, line).await
}
