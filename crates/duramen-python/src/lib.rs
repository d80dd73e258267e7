//! The extension module of the Python SDK, which binds `duramen-client`.
//!
//! No function here blocks, and no Rust thread calls Python. An operation that may wait returns a
//! `Call`, and the package in `python/` waits for it on a socket, either blocking or with asyncio.
//! So the interpreter itself releases the GIL, handles signals and ends its threads.

mod admin;
mod appender;
mod arguments;
mod call;
mod client;
mod connect;
mod consumer;
mod descriptions;
mod error;
mod idle;
mod log;
mod outcome;
mod pipeline;
mod producer;
mod record;
mod replay;
mod runtime;
mod security;
mod session;
mod source;
mod target;
mod time_headers;
mod transaction;
mod worker;

#[pyo3::pymodule(gil_used = true)]
mod _native {
    #[pymodule_export]
    use crate::{
        admin::Admin,
        appender::Appender,
        call::{Call, Wakeups},
        client::Client,
        connect::connect,
        consumer::Consumer,
        log::take_log,
        outcome::{Outcome, Output},
        pipeline::Pipeline,
        producer::{Delivery, Producer},
        record::{Message, Record},
        security::Security,
        session::Session,
        transaction::{Transaction, TransactionalProducer},
        worker::{Attempt, Worker},
    };

    #[pymodule_init]
    fn init(_module: &pyo3::Bound<'_, pyo3::types::PyModule>) -> pyo3::PyResult<()> {
        crate::log::install();
        // Servers such as uWSGI fork without running the hooks of Python.
        Ok(duramen_env::count_forks()?)
    }
}
