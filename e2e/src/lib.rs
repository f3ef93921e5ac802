//! Starts real clusters, drives them with official clients, breaks them, and checks the history.
//!
//! | module | what it is |
//! |---|---|
//! | [`cluster`] | controllers and nodes that form one cluster, its Raft groups |
//! | [`process`] | one process: its ports, its data, its log |
//! | [`released`] | fixtures and binaries of earlier releases |
//! | [`upgrade`] | the steps of a rolling upgrade under official clients |
//! | [`certificates`] | certificates for processes that connect with each other |
//! | [`clock`] | a clock of its own for a process |
//! | [`host`], [`network`] | where a process runs; machines with addresses of their own, and cuts between them |
//! | [`pods`], [`container`] | processes as Kubernetes runs them: from the image, found by name, at ever new addresses |
//! | [`fault`] | kill, pause, stop: only processes that a [`cluster::Cluster`] started |
//! | [`damage`] | what bad disks do to the files of a node |
//! | [`client`] | a small remoting client of our own, to read whole topics and offsets |
//! | [`consumer`] | a member of consumer groups that consumes nothing and records what the nodes send it |
//! | [`http`], [`admin`] | the admin API as a caller sees it; short ways to ask it |
//! | [`command`] | the `flotilla` program as a shell runs it |
//! | [`client_process`] | a program with official clients as a process: its input, its lines, why it failed |
//! | [`client_view`] | what applications on official clients notice of a fault |
//! | [`java`] | official Java clients: built once a version, run as processes |
//! | [`grpc_clients`] | official gRPC clients in five languages, told what to do |
//! | [`grpc_flows`] | they send and consume while something is done to the cluster, and what they saw |
//! | [`packages`] | what those and other programs need from their registries |
//! | [`browser`] | Chromium, driven like a user of the console |
//! | [`load_run`] | those clients send and receive while something is done to the cluster, and what they saw |
//! | [`history`] | what was sent, acknowledged, received and stored, and the checks on it |
//! | [`kinds_history`] | the same for messages that wait and are popped |
//! | [`traffic`] | sends and reads through every node at once, kept for a history |
//! | [`pipeline`] | many sends under way on one connection, and the order in which they are stored |
//! | [`moves`] | queues moved between Raft groups |
//! | [`pop`], [`pop_consumers`] | messages popped and acknowledged one by one: by ourselves, by official clients |
//! | [`transaction`] | half messages, and their producers' word |
//! | [`settings`] | environment variables that change a run |
//! | [`ports`], [`wait`] | free ports; conditions to wait for |
//! | [`timing`] | upper bounds on wall-clock time, which only `make soak` enforces |
//! | [`retry`] | retries of requests that a stalled machine made a node reject |
//! | [`skip`] | reports tests that cannot run on this machine |
//! | [`raw`] | sockets without a protocol, for bytes that no client sends |
//! | [`resources`] | memory and open files of a process |
//! | [`memory_group`] | little memory for a process |
//! | [`slow_disk`] | a disk that is slow for one process |
//! | [`small_disk`] | a disk that can be filled up |
//! | [`soak`] | the long forms of the tests, and what they tried in all |
//! | [`samples`] | what is said of repeated measurements |
//! | [`progress`] | lines that show even while the test harness captures output |
//!
//! `make test` runs `tests/gate`; `make test-all` adds `tests/together` and `tests/alone`. See `CONTRIBUTING.md`.

pub mod admin;
pub mod browser;
pub mod certificates;
pub mod client;
pub mod client_process;
pub mod client_view;
pub mod clock;
pub mod cluster;
pub mod command;
pub mod consumer;
pub mod container;
mod control_group;
pub mod damage;
pub mod fault;
pub mod grpc_clients;
pub mod grpc_flows;
pub mod history;
pub mod host;
pub mod http;
pub mod java;
pub mod kinds_history;
pub mod load_run;
pub mod memory_group;
pub mod moves;
pub mod mqadmin;
pub mod network;
pub mod packages;
pub mod pipeline;
pub mod pods;
pub mod pop;
pub mod pop_consumers;
pub mod ports;
pub mod process;
pub mod progress;
pub mod raw;
pub mod released;
pub mod resources;
pub mod retry;
pub mod samples;
pub mod settings;
pub mod signed_clients;
pub mod skip;
pub mod slow_disk;
pub mod small_disk;
pub mod soak;
pub mod timing;
pub mod traffic;
pub mod transaction;
pub mod upgrade;
pub mod wait;
pub mod waits;
