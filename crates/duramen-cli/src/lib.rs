//! The commands that read, write and manage a cluster, with one module for each.

mod acl;
mod certs;
mod cluster;
mod consume;
mod dlq;
mod doctor;
mod explain;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod group;
mod limits;
mod node;
mod produce;
mod profile;
mod queue;
mod quota;
mod recover;
mod schema;
mod survey;
mod top;
mod topic;
mod trace;
mod txn;
mod user;

pub use acl::AclCommand;
pub use certs::CertsCommand;
pub use cluster::ClusterCommand;
pub use consume::ConsumeArgs;
pub use dlq::DlqCommand;
pub use doctor::{DoctorArgs, Examination, examine};
pub use explain::ExplainArgs;
pub use group::GroupCommand;
pub use node::NodeCommand;
pub use produce::ProduceArgs;
pub use profile::ProfileCommand;
pub use queue::QueueCommand;
pub use quota::QuotaCommand;
pub use schema::SchemaCommand;
pub use top::TopArgs;
pub use topic::TopicCommand;
pub use trace::TraceArgs;
pub use txn::TxnCommand;
pub use user::UserCommand;

duramen_command::impl_run! {
    AclCommand => acl::run,
    CertsCommand => async |command, context| certs::run(command, &context),
    ClusterCommand => cluster::run,
    ConsumeArgs => consume::run,
    DlqCommand => dlq::run,
    DoctorArgs => doctor::run,
    ExplainArgs => explain::run,
    GroupCommand => group::run,
    NodeCommand => node::run,
    ProduceArgs => produce::run,
    ProfileCommand => async |command, context| profile::run(command, &context),
    QueueCommand => queue::run,
    QuotaCommand => quota::run,
    SchemaCommand => schema::run,
    TopArgs => top::run,
    TopicCommand => topic::run,
    TraceArgs => trace::run,
    TxnCommand => txn::run,
    UserCommand => user::run,
}
