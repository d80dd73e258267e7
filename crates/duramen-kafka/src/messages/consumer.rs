//! The messages between the members of a consumer group. The broker forwards them, and decodes them
//! to describe the group and to move its members to server-side assignment.

use bytes::Bytes;

use crate::format::messages;

messages! {
    ConsumerSubscription {
        topics: Vec<String>,
        user_data: Option<Bytes>,
        owned_partitions: Vec<ConsumerTopic> [1..],
        generation_id: i32 [2..] = -1,
        rack_id: Option<String> [3..],
    }

    ConsumerAssignment {
        assigned_partitions: Vec<ConsumerTopic>,
        user_data: Option<Bytes>,
    }

    ConsumerTopic {
        topic: String,
        partitions: Vec<i32>,
    }
}
