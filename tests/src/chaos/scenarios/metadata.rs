//! A scenario with topics. Acknowledged changes of topics must survive a crash of all nodes.

use duramen_client::NewTopic;

use super::fixture::Fixture;
use crate::processes::{Outcome, eventually};

/// Creates topics, deletes every second one, and kills all nodes after each response.
pub(super) async fn topics_are_not_forgotten(fixture: &mut Fixture) -> Outcome {
    let mut expected = names(fixture).await?;
    for turn in 0..2 * fixture.turns {
        let name = format!("kept-{turn}");
        let topic = NewTopic::new(name.clone()).partitions(2).replication_factor(3);
        fixture.client.admin().create_topic(topic).await?;
        expected.push(name.clone());
        fixture.kill_and_start_all().await?;
        are_there(fixture, &expected).await?;
        if turn % 2 == 1 {
            fixture.client.admin().delete_topic(&name).await?;
            expected.retain(|other| *other != name);
            fixture.kill_and_start_all().await?;
            are_there(fixture, &expected).await?;
        }
    }
    fixture.serves().await
}

/// Returns the names of all topics, sorted.
pub(super) async fn names(fixture: &Fixture) -> Outcome<Vec<String>> {
    let topics = fixture.client.admin().list_topics().await?;
    let mut names: Vec<_> = topics.into_iter().map(|topic| topic.name).collect();
    names.sort();
    Ok(names)
}

/// Waits until exactly these topics exist.
pub(super) async fn are_there(fixture: &Fixture, expected: &[String]) -> Outcome {
    let mut expected = expected.to_vec();
    expected.sort();
    eventually("the expected topics exist", async || {
        let found = names(fixture).await?;
        if found == expected { Ok(()) } else { Err(format!("{found:?}").into()) }
    })
    .await
}
