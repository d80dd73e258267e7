//! Clients that register the same schemas in different forms at random nodes. A schema must have one
//! id, which no other schema gets.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use duramen_types::FeatureLevel;
use futures::future::join;
use tokio::time::sleep;

use super::super::env;
use crate::simulation::plan::Plan;
use crate::simulation::registry::register;
use crate::simulation::rng::Rng;
use crate::simulation::world::World;

const FORMS: [&str; 3] = [
    "syntax = 'proto3'; message NAME { bool a = 1; bool b = 2; }",
    "syntax='proto3';message NAME{bool a=1;/* a comment */bool b=2;}",
    "syntax = 'proto3'; message NAME { bool b = 2; bool a = 1; }",
];

pub(super) async fn run(world: &World) {
    let rng = Rng::new(world.plan.seed, 1_400);
    if world.plan.level < FeatureLevel::FOURTEEN || rng.percent(50) {
        return;
    }
    let ids = RefCell::default();
    join(register_all(world, &rng, 470, &ids), register_all(world, &rng, 471, &ids)).await;
}

/// `ids` has the id of each schema, by its number.
async fn register_all(world: &World, rng: &Rng, client: u64, ids: &RefCell<BTreeMap<usize, u32>>) {
    let env = env(world, client);
    while !world.is_load_over() {
        sleep(Duration::from_millis(rng.of(0..=1_000))).await;
        // Both clients often race for the next new schema.
        let next = ids.borrow().len();
        let number = if rng.percent(50) { next } else { rng.place(next + 1) };
        let node = Plan::node_name(rng.of(1..=world.plan.nodes));
        let subject = format!("{client}-{number}");
        let text = rng.pick(&FORMS).replace("NAME", &format!("M{number}"));
        let Ok(id) = register(&env, &node, &subject, &text).await else { continue };
        world.note(format_args!("schema {number} has the id {id}"));
        let mut ids = ids.borrow_mut();
        if let Some((other, its)) = ids.iter().find(|it| (*it.0 == number) != (*it.1 == id)) {
            world.violated(format!("schema {number} has the id {id}, but {other} had {its}"));
        }
        if ids.insert(number, id).is_some() {
            world.count("schema_forms");
        }
    }
}
