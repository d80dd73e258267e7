//! Logins, permissions, quotas and the audit log.

pub(crate) mod authorize;
pub(crate) mod gate;
pub(crate) mod login;
pub(crate) mod logins;
pub(crate) mod meter;
pub(crate) mod serving_node;
pub(crate) mod session;
pub(crate) mod signed;
pub(crate) mod turns;
pub(crate) mod work;
