//! The extension module of the Python SDK, which binds `duramen-client`.
//!
//! No function here blocks, and no Rust thread calls Python. An operation that may wait returns a
//! `Call`, and the package in `python/` waits for it on a socket, either blocking or with asyncio.
//! So the interpreter itself releases the GIL, handles signals and ends its threads.

mod admin;
mod arguments;
mod call;
mod client;
mod connect;
mod consumer;
mod descriptions;
mod error;
mod pipeline;
mod producer;
mod record;
mod replay;
mod runtime;
mod worker;

#[pyo3::pymodule(gil_used = true)]
mod _native {
    #[pymodule_export]
    use crate::{
        admin::Admin,
        call::{Call, Wakeups},
        client::Client,
        connect::connect,
        consumer::Consumer,
        descriptions::{Group, GroupPartition, Partition, Queue, Stored, Topic, WorkCounts},
        pipeline::Pipeline,
        producer::{Delivery, Producer},
        record::{Message, Output, Record},
        runtime::after_fork,
        worker::{Attempt, Outcome, Worker},
    };
}
