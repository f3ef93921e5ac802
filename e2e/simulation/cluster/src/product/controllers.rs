//! Adds and removes controllers of the main site, as `docs/operations.md` says.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::coverage::Event;
use super::model::Outcome;
use super::stage::Stage;
use super::world::Site;
use crate::cluster::{CONTROLLERS, controller_name};
use crate::http::items;

const CONTROLLERS_MAX: usize = 5;

/// Adds one or two controllers, or requests their removal. Returns whether anything has changed.
pub fn change(stage: &mut Stage<'_>) -> Result<bool> {
    let (random, mut has_changed) = (stage.world.random.clone(), false);
    let adds = random.one_in(2);
    for _ in 0..random.one_to(2) {
        if adds && stage.cluster.controllers.len() < CONTROLLERS_MAX {
            stage.cluster.add_controller()?;
            has_changed = true;
            continue;
        }
        // One or two controllers do not survive a lost disk.
        stage.faults.allow_disk_loss(false);
        let number = random.pick(&stage.cluster.controllers);
        let path = format!("/v1/controllers/{}", controller_name(number));
        stage.cluster.trace.add("incident", format!("DELETE {path}"));
        let outcome =
            stage.run(|world| async move { Ok(world.request(Site::Main, "DELETE", &path, &Value::Null).await.0) })?;
        if outcome != Outcome::Refused {
            stage.leaving.insert(number);
        }
        has_changed |= matches!(outcome, Outcome::Acknowledged(_));
    }
    Ok(has_changed)
}

/// Repeats the removals until they have ended, stops those controllers, and adds others until there are three. Fails until then.
pub fn complete(stage: &mut Stage<'_>) -> Result<()> {
    let staying = stage.cluster.controllers.len() - stage.leaving.len();
    stage.world.note(Event::SingleController, staying == 1);
    for _ in staying..CONTROLLERS.len() {
        stage.cluster.add_controller()?;
    }
    for number in stage.leaving.clone() {
        let name = controller_name(number);
        let shown = stage.admin(Site::Main, "DELETE", &format!("/v1/controllers/{name}"), Value::Null)?;
        ensure!(items(&shown["removed"]).any(|removed| *removed == name), "{shown}");
        stage.cluster.kill(number, false)?;
        stage.cluster.controllers.retain(|other| *other != number);
        stage.leaving.remove(&number);
    }
    let shown = stage.get(Site::Main, "/v1/controllers")?;
    let voters = items(&shown["items"]).filter(|one| one["voter"] == true).count();
    ensure!(
        voters == stage.cluster.controllers.len() && voters == items(&shown["items"]).count(),
        "{shown}"
    );
    Ok(())
}
