//! Tests of fetch sessions.

use bytes::Bytes;
use futures::FutureExt as _;
use tokio::sync::watch;

use super::*;
use crate::format::Records;

const ID: i32 = 8;

fn slot(room: &Arc<Semaphore>) -> SessionSlot {
    SessionSlot::new(Arc::clone(room), 7)
}

fn room(partitions: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(partitions))
}

fn request(epoch: i32, partitions: impl IntoIterator<Item = i32>) -> FetchRequest {
    let partitions =
        partitions.into_iter().map(|partition| FetchPartition { partition, ..Default::default() });
    let topic =
        FetchTopic { topic: "t".into(), partitions: partitions.collect(), ..Default::default() };
    FetchRequest { session_id: ID, session_epoch: epoch, topics: vec![topic], ..Default::default() }
}

/// Returns the id of the session, the partitions that were read, and those in the response.
fn fetch_with(
    slot: &SessionSlot,
    mut request: FetchRequest,
    change: impl Fn(&mut PartitionData),
) -> Result<(i32, Vec<i32>, Vec<i32>), i16> {
    let mut session = slot.take(&request, 12)?;
    if let Some(session) = &mut session {
        request.topics = session.partitions_to_read(|_, _, _| None);
    }
    let (mut response, mut read) = (FetchResponse::default(), Vec::new());
    for FetchTopic { topic, topic_id, partitions } in request.topics {
        let mut answer = FetchableTopicResponse { topic, topic_id, partitions: Vec::new() };
        for asked in partitions {
            let mut data = PartitionData { partition_index: asked.partition, ..Default::default() };
            (data.last_stable_offset, data.log_start_offset) = (0, 0);
            change(&mut data);
            read.push(asked.partition);
            answer.partitions.push(data);
        }
        response.responses.push(answer);
    }
    if let Some(session) = session {
        slot.put_back(session, &mut response);
    }
    let told = response.responses.iter().flat_map(|it| &it.partitions);
    Ok((response.session_id, read, told.map(|it| it.partition_index).collect()))
}

fn fetch(slot: &SessionSlot, request: FetchRequest) -> Result<(i32, Vec<i32>, Vec<i32>), i16> {
    fetch_with(slot, request, |_| ())
}

#[test]
fn response_lists_a_partition_when_it_changes_and_when_it_changes_back() {
    let changes: [fn(&mut PartitionData); 4] = [
        |it| it.high_watermark = 5,
        |it| it.last_stable_offset = 5,
        |it| it.log_start_offset = 5,
        |it| it.error_code = 6,
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let slot = slot(&room(9));
        let second = |it: &mut PartitionData| {
            if it.partition_index == 1 {
                change(it);
            }
        };
        assert_eq!(fetch(&slot, request(0, 0..3)), Ok((ID, vec![0, 1, 2], vec![0, 1, 2])));
        assert_eq!(fetch(&slot, request(1, [])), Ok((ID, vec![0, 1, 2], vec![])));
        assert_eq!(fetch_with(&slot, request(2, []), second).unwrap().2, [1]);
        let is_error = number == 3;
        assert_eq!(
            fetch_with(&slot, request(3, []), second).unwrap().2.len(),
            usize::from(is_error)
        );
        assert_eq!(fetch(&slot, request(4, [])).unwrap().2, [1]);
    }
}

#[test]
fn partition_that_returned_records_is_read_last() {
    let slot = slot(&room(9));
    let first = |it: &mut PartitionData| {
        if it.partition_index == 0 {
            it.records = Records::charged(vec![Bytes::from_static(b"batch")], None);
        }
    };
    fetch_with(&slot, request(0, 0..3), first).unwrap();
    assert_eq!(fetch_with(&slot, request(1, [0]), first), Ok((ID, vec![1, 2, 0], vec![0])));
}

#[test]
fn partitions_of_sessions_are_limited_per_node() {
    let room = room(4);
    let (one, other) = (slot(&room), slot(&room));
    fetch(&one, request(0, 0..3)).unwrap();
    assert_eq!(one.fetch_bytes(), 3 * limits::FETCH_PARTITION_BYTES);
    assert_eq!(fetch(&other, request(0, 0..2)), Ok((0, vec![0, 1], vec![0, 1])));
    let mut less = request(1, [7]);
    let partitions = vec![0, 0, 2, 9];
    less.forgotten_topics_data =
        vec![ForgottenTopic { topic: "t".into(), partitions, ..Default::default() }];
    assert_eq!(fetch(&one, less), Ok((ID, vec![1, 7], vec![7])));
    assert_eq!(fetch(&other, request(0, 0..2)).unwrap().0, ID);
    assert_eq!(fetch(&other, request(1, [2])), Err(code::FETCH_SESSION_ID_NOT_FOUND));
    assert_eq!(room.available_permits(), 2);
    drop(one);
    assert_eq!(room.available_permits(), 4);
}

#[test]
fn session_cannot_outgrow_a_request_or_keep_an_invalid_name() {
    let (slot, most) = (slot(&room(1 << 20)), i32::try_from(limits::FETCH_PARTITIONS_MAX).unwrap());
    assert_eq!(fetch(&slot, request(0, 0..most)).unwrap().0, ID);
    assert_eq!(fetch(&slot, request(1, [most])), Err(code::FETCH_SESSION_ID_NOT_FOUND));
    let mut long = request(0, [0]);
    long.topics[0].topic = "x".repeat(1_000);
    assert_eq!(fetch(&slot, long), Ok((0, vec![0], vec![0])));
}

#[test]
fn request_that_does_not_continue_the_session_ends_it() {
    let room = room(9);
    let slot = slot(&room);
    for (id, epoch, version, expected) in [
        (ID, -1, 12, Ok(false)),
        (ID + 1, 1, 12, Err(code::FETCH_SESSION_ID_NOT_FOUND)),
        (ID, 2, 12, Err(code::INVALID_FETCH_SESSION_EPOCH)),
        (ID, 1, 13, Err(code::FETCH_SESSION_TOPIC_ID_ERROR)),
    ] {
        fetch(&slot, request(0, 0..3)).unwrap();
        let next = FetchRequest { session_id: id, ..request(epoch, []) };
        assert_eq!(slot.take(&next, version).map(|it| it.is_some()), expected);
        assert_eq!(room.available_permits(), 9);
    }
}

#[test]
fn empty_response_opens_no_session_but_continues_one() {
    let slot = slot(&room(9));
    let throttled = |epoch| {
        let mut response = FetchResponse::default();
        slot.put_back(slot.take(&request(epoch, 0..2), 12).unwrap().unwrap(), &mut response);
        response.session_id
    };
    assert_eq!(throttled(0), 0);
    fetch(&slot, request(0, [0])).unwrap();
    assert_eq!(throttled(1), ID);
    assert_eq!(fetch(&slot, request(2, [])), Ok((ID, vec![0, 1], vec![1])));
}

#[test]
fn last_epoch_is_followed_by_one() {
    let slot = slot(&room(9));
    fetch(&slot, request(0, [0])).unwrap();
    lock(&slot.session).as_mut().unwrap().epoch = i32::MAX;
    fetch(&slot, request(i32::MAX, [])).unwrap();
    assert_eq!(fetch(&slot, request(1, [])).unwrap().0, ID);
}

/// Returns the partitions to read if only the one in `active` has news.
fn awake(session: &mut Session, active: &watch::Sender<i32>) -> Vec<i32> {
    let topics = session.partitions_to_read(|_, asked, _| {
        let (number, mut active) = (asked.partition, active.subscribe());
        let is_quiet = *active.borrow() != number;
        let news = async move { drop(active.wait_for(|it| *it == number).await) };
        is_quiet.then(|| news.boxed())
    });
    topics.iter().flat_map(|it| &it.partitions).map(|it| it.partition).collect()
}

#[tokio::test(start_paused = true)]
async fn partition_rests_until_it_has_news_or_all_are_checked() {
    let (slot, active) = (slot(&room(999)), watch::Sender::new(-1));
    let behind = |it: &mut PartitionData| match it.partition_index {
        1 => (it.high_watermark, it.last_stable_offset) = (5, 5),
        2 => it.high_watermark = 5,
        3 => it.error_code = 6,
        _ => {}
    };
    fetch_with(&slot, request(0, 0..500), behind).unwrap();
    let mut session = slot.take(&request(1, []), 12).unwrap().unwrap();
    assert_eq!(awake(&mut session, &active), [1, 2, 3]);
    active.send_replace(499);
    assert_eq!(awake(&mut session, &active), [1, 2, 3, 499]);
    let started = tokio::time::Instant::now();
    active.send_replace(7);
    session.wait_for_news().await;
    assert!(started.elapsed().is_zero());
    assert_eq!(awake(&mut session, &active), [1, 2, 3, 7]);
    session.wait_for_news().await;
    assert_eq!(started.elapsed(), limits::FETCH_REST);
    assert_eq!(awake(&mut session, &active).len(), 500);
    assert_eq!(active.receiver_count(), 0);
    assert_eq!(awake(&mut session, &active), [1, 2, 3, 7]);
}

#[tokio::test(start_paused = true)]
async fn changed_or_forgotten_partition_leaves_no_wait_behind() {
    let (slot, active) = (slot(&room(9)), watch::Sender::new(-1));
    fetch(&slot, request(0, 0..3)).unwrap();
    let mut moved = request(2, [1]);
    moved.topics[0].partitions[0].fetch_offset = 9;
    let mut less = request(3, []);
    less.forgotten_topics_data =
        vec![ForgottenTopic { topic: "t".into(), partitions: vec![0], ..Default::default() }];
    for (next, read, waits) in [(request(1, []), 0, 3), (moved, 1, 2), (less, 1, 1)] {
        let mut session = slot.take(&next, 12).unwrap().unwrap();
        assert_eq!(awake(&mut session, &active).len(), read);
        assert_eq!(active.receiver_count(), waits);
        slot.put_back(session, &mut FetchResponse::default());
    }
}
