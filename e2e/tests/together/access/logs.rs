//! A node's log tells the operator which clients it refuses, and which credentials it ignores.

use anyhow::{Result, ensure};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::Client;
use flotilla_e2e::cluster::{Cluster, Shape, users};
use flotilla_e2e::wait;

use super::{ANN, ASKED_WITHIN, BOB, asked, keeps_secrets, put_user};

fn start() -> Result<Cluster> {
    let mut cluster = Shape::of(1).start()?;
    cluster.nodes_mut()[0].set_environment(users(false));
    cluster.kill_and_restart(0)?;
    put_user(&cluster.http(0), ANN)?;
    put_user(&cluster.http(0), BOB)?;
    cluster.nodes_mut()[0].set_environment(users(true));
    cluster.kill_and_restart(0)?;
    Ok(cluster)
}

fn await_line(cluster: &Cluster, parts: &[&str]) -> Result<()> {
    wait::until(&format!("a line with {parts:?}"), ASKED_WITHIN, || {
        let log = cluster.nodes()[0].logged()?;
        let is_logged = log.lines().any(|line| parts.iter().all(|part| line.contains(part)));
        ensure!(is_logged, "{log}");
        Ok(Some(()))
    })
}

/// Reported for RocketMQ as apache/rocketmq#4992 and apache/rocketmq#8926.
#[test]
fn refused_clients_and_lockouts_are_logged_with_user_and_address() -> Result<()> {
    let cluster = start()?;
    let mut client = Client::stall_tolerant(cluster.remoting(0))?;
    let mut refusal = |user| {
        let request = RemotingCommand::request(codes::GET_MAX_OFFSET).with_field("topic", "orders");
        let (code, remark) = asked(&mut client, request.with_field("queueId", "0"), user)?;
        ensure!(code == response::NO_PERMISSION, "{code}: {remark}");
        Ok(remark)
    };
    refusal(None)?;
    refusal(Some(BOB))?;
    while !refusal(Some((ANN.0, "a-mistyped-secret")))?.contains("too many failed") {}
    for (user, reason) in [
        ("", "no credentials"),
        (
            BOB.0,
            "Topic:orders from 127.0.0.1, no matched policies. Required action",
        ),
        (ANN.0, "wrong password"),
        (ANN.0, "locked out"),
    ] {
        let client = format!("user={user:?} address=127.0.0.1");
        await_line(&cluster, &["refused a client", &client, reason])?;
    }
    keeps_secrets(&cluster.nodes()[0].logged()?)
}

/// Reported for etcd as etcd-io/etcd#9420.
#[test]
fn a_new_password_in_the_environment_is_reported_as_not_applied() -> Result<()> {
    let mut cluster = start()?;
    await_line(&cluster, &["the cluster has a super user"])?;
    ensure!(!cluster.nodes()[0].logged()?.contains("were not applied"));
    let changed = users(true).into_iter().map(|(name, value)| match name {
        "FLOTILLA_PASSWORD" => (name, "another".to_owned()),
        _ => (name, value),
    });
    cluster.nodes_mut()[0].set_environment(changed);
    cluster.kill(0)?;
    cluster.launch(0)?;
    await_line(
        &cluster,
        &["FLOTILLA_PASSWORD", "were not applied", "Reset a lost password"],
    )
}
