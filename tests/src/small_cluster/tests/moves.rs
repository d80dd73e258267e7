//! The leader of a partition moves to another node, and nodes lose their power during the move.
//!
//! A step ends when the old or the new node has changed its disk. `DURAMEN_STRIDE=1` interrupts every
//! step for all victims, as the trials of `duramen-raft` always do for the change of voters.

use duramen_env::CrashMode;

use super::*;

#[derive(Clone, Copy, Debug)]
enum Victims {
    Old,
    New,
    All,
}

/// Returns `false` if the move has fewer steps.
fn interrupt(count: u32, victims: Victims, step: usize) -> bool {
    let (mut sim, machines) = build(1, Duration::from_millis(2), Duration::from_secs(60), 0);
    let (moving, is_moved) = (Rc::new(Cell::new(None)), Rc::new(Cell::new(false)));
    let (begun, ended) = (Rc::clone(&moving), Rc::clone(&is_moved));
    let scenario = async move {
        let (env, client) = set_up_replicas(1, count).await?;
        client.admin().set_balance_paused(true).await?;
        let producer = client.producer(TOPIC, ProducerOptions::default()).await?;
        let mut acknowledged = Records::new();
        produce(&producer, &mut acknowledged).await?;
        let held = replicas(&env).await;
        let spare = (1..=NODES).find(|node| !held.contains(node)).ok_or("no spare node")?;
        begun.set(Some((held[0], spare)));
        move_replica(&client, held[0], spare).await;
        ended.set(true);
        produce(&producer, &mut acknowledged).await?;
        assert_eq!(read_all(&client).await?, acknowledged);
        Ok::<_, SimError>(())
    };
    sim.client("client", async {
        Box::pin(scenario).await.map_err(|error| error.to_string().into())
    });
    let (old, new) = loop {
        sim.step().unwrap();
        if let Some(nodes) = moving.get() {
            break nodes;
        }
    };
    let writes = || machines[&old].disk.mutations() + machines[&new].disk.mutations();
    for _ in 0..step {
        let before = writes();
        while writes() == before {
            if is_moved.get() {
                return false;
            }
            sim.step().unwrap();
        }
    }
    // What the two nodes have just sent to each other is lost.
    sim.partition(name(old), name(new));
    let down = match victims {
        Victims::Old => vec![old],
        Victims::New => vec![new],
        Victims::All => (1..=NODES).collect(),
    };
    for node in down {
        sim.crash(name(node));
        machines[&node].disk.crash(CrashMode::KeepRandom);
        machines[&node].disk.reopen();
        sim.bounce(name(node));
    }
    sim.repair(name(old), name(new));
    if let Err(error) = sim.run() {
        panic!("{count} replicas, {victims:?} restarted after step {step}: {error}");
    }
    true
}

fn interrupt_steps(count: u32) {
    let stride = std::env::var("DURAMEN_STRIDE").ok().and_then(|it| it.parse().ok()).unwrap_or(13);
    let cases = (1..)
        .flat_map(|step| [Victims::Old, Victims::New, Victims::All].map(|victims| (victims, step)));
    let runs =
        cases.step_by(stride).take_while(|(victims, step)| interrupt(count, *victims, *step));
    let runs = runs.count();
    println!("{runs} interruptions");
    assert!(runs * stride >= 30, "only {runs} interruptions");
}

#[test]
fn move_of_the_only_replica_survives_restarts() {
    interrupt_steps(1);
}

#[test]
fn move_of_one_of_three_replicas_survives_restarts() {
    interrupt_steps(3);
}
