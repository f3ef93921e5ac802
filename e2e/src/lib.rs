//! Starts real clusters, drives them with official clients, injects faults, and checks the history.
//!
//! | module | purpose |
//! |---|---|
//! | [`cluster`] | the controllers, nodes and Raft groups of one cluster |
//! | [`process`] | one process with its ports, data and log |
//! | [`released`] | fixtures and binaries of earlier releases |
//! | [`upgrade`] | the steps of a rolling upgrade under official clients |
//! | [`certificates`] | certificates for TLS between processes |
//! | [`clock`] | a shifted wall clock for a process; the current time |
//! | [`host`], [`network`] | hosts with their own addresses, and partitions between them |
//! | [`balancer`] | a TCP load balancer on loopback |
//! | [`pods`], [`container`] | processes as Kubernetes runs them: from the image, with stable names and changing addresses |
//! | [`fault`] | kills, pauses and stops processes that a [`cluster::Cluster`] started |
//! | [`disturb`] | rounds of node kills and queue moves |
//! | [`storage`] | buckets for backups: a directory, an S3 server that injects faults, and moto |
//! | [`apache`], [`links`] | Apache RocketMQ's own servers; a link to them or to a second cluster |
//! | [`differential`] | plays the same scenarios against Apache RocketMQ and Flotilla |
//! | [`damage`] | corrupts a node's files |
//! | [`filler`] | message bodies that the log cannot compress |
//! | [`client`] | a minimal remoting client that reads whole topics and offsets |
//! | [`consumer`] | a consumer group member that only records notifications |
//! | [`http`], [`admin`] | an admin API client, and shorthands for it |
//! | [`command`] | runs the `flotilla` binary |
//! | [`guide`] | runs the commands that a page of the manual shows |
//! | [`examples`] | installs and runs the projects in `docs/examples` |
//! | [`applications`] | two applications on the official Java client that feed each other |
//! | [`client_process`] | a child process with official clients: its input, output and errors |
//! | [`client_view`] | the effect of a fault on applications that use official clients |
//! | [`bulk_sends`], [`ledger`] | an official producer at full speed; the acknowledged messages that are not yet consumed |
//! | [`java`] | official Java clients, built once per version |
//! | [`calls`] | single sends, reads and lookups of the official Java client |
//! | [`checking_program`] | Java programs that check their own messages |
//! | [`grpc_clients`] | official gRPC clients in five languages, driven by commands |
//! | [`grpc_flows`] | gRPC producers and consumers under faults, and their checks |
//! | [`requests`], [`grpc_requests`] | request builders |
//! | [`packages`] | installs dependencies from package registries |
//! | [`browser`] | Chromium, driven like a user of the console |
//! | [`prometheus`] | a Prometheus server that scrapes a cluster and evaluates queries |
//! | [`load_run`] | Java producers and consumers under faults, and their history |
//! | [`history`] | the record of sent, acknowledged, received and stored messages, and its checks |
//! | [`kinds_history`] | the same for delayed, half and popped messages |
//! | [`traffic`] | concurrent sends and reads through every node, recorded as a history |
//! | [`verify`] | asserts that a history holds, and measures the pauses of traffic |
//! | [`pipeline`] | pipelined sends on one connection, and their stored order |
//! | [`moves`] | moves queues between Raft groups |
//! | [`pop`], [`pop_consumers`] | pops and acknowledgements, with the minimal client or official ones |
//! | [`transaction`] | half messages and their commit or rollback |
//! | [`settings`] | environment variables that configure a run |
//! | [`ports`], [`wait`] | allocates free ports; polls for conditions |
//! | [`background`] | a thread that runs until it is stopped |
//! | [`timing`] | upper bounds on wall-clock time, which only `make soak` enforces |
//! | [`retry`] | retries of requests that a stalled machine made a node reject |
//! | [`skip`] | reports tests that cannot run on this machine |
//! | [`raw`] | raw sockets, for bytes that no client sends |
//! | [`resources`] | memory and open files of a process |
//! | [`memory_group`] | limits the memory of a process |
//! | [`slow_disk`] | throttles the disk writes of a process |
//! | [`small_disk`] | a disk that can be filled up |
//! | [`soak`] | runs the long forms of the tests and accumulates their results |
//! | [`peers`] | benchmarks Flotilla beside Kafka and RocketMQ |
//! | [`samples`] | statistics of repeated measurements |
//! | [`progress`] | output that bypasses the test harness's capture |
//!
//! `make test` runs `tests/gate`; `make test-all` adds `tests/together` and `tests/alone`. See `CONTRIBUTING.md`.

pub mod admin;
pub mod apache;
pub mod applications;
pub mod background;
pub mod balancer;
pub mod browser;
pub mod bulk_sends;
pub mod calls;
pub mod certificates;
pub mod checking_program;
pub mod client;
pub mod client_process;
pub mod client_view;
pub mod clock;
pub mod cluster;
pub mod command;
pub mod compaction;
pub mod consumer;
pub mod container;
mod control_group;
pub mod damage;
pub mod differential;
pub mod disturb;
pub mod examples;
pub mod fault;
pub mod filler;
pub mod grpc_clients;
pub mod grpc_flows;
pub mod grpc_requests;
pub mod guide;
pub mod history;
pub mod host;
pub mod http;
pub mod java;
pub mod kinds_history;
pub mod ledger;
pub mod light_queues;
pub mod links;
pub mod load_run;
pub mod memory_group;
pub mod moves;
pub mod mqadmin;
pub mod network;
pub mod packages;
pub mod peers;
pub mod pipeline;
mod placement;
pub mod pods;
pub mod pop;
pub mod pop_consumers;
pub mod ports;
pub mod process;
pub mod progress;
pub mod prometheus;
pub mod raw;
pub mod released;
pub mod requests;
pub mod resources;
pub mod retry;
pub mod samples;
pub mod settings;
pub mod signed_clients;
pub mod skip;
pub mod slow_disk;
pub mod small_disk;
pub mod soak;
pub mod storage;
pub mod timing;
pub mod traffic;
pub mod transaction;
pub mod upgrade;
pub mod verify;
pub mod wait;
